//! Encodes and decodes the examples of RFC 7541, appendix C, and tests malformed input.
#![allow(clippy::unwrap_used)]

use super::integer::Stop;
use super::*;

const MAX: usize = 1 << 16;

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(16)).collect();
    digits.chunks(2).map(|d| (d[0] * 16 + d[1]) as u8).collect()
}

/// Decodes a complete block into a list limited to `max` bytes.
fn whole(
    decoder: &mut Decoder,
    block: &[u8],
    list: &mut List,
    max: usize,
) -> Result<(), Malformed> {
    decoder.begin(list, max);
    decoder.read(block, true, list)
}

fn decode(decoder: &mut Decoder, block: &[u8]) -> Result<Vec<(String, String)>, Malformed> {
    let mut list = List::default();
    whole(decoder, block, &mut list, MAX)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let fields = list.fields().iter();
    Ok(fields.map(|f| (text(f.name), text(f.value))).collect())
}

fn pairs(fields: &[(&str, &str)]) -> Vec<(String, String)> {
    let own = |(n, v): &(&str, &str)| ((*n).to_owned(), (*v).to_owned());
    fields.iter().map(own).collect()
}

/// Three requests on one connection: appendix C.3 without Huffman coding, C.4 with it.
#[test]
fn rfc_7541_request_examples() {
    let first = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "www.example.com"),
    ];
    let second = [&first[..], &[("cache-control", "no-cache")]].concat();
    let third = [
        (":method", "GET"),
        (":scheme", "https"),
        (":path", "/index.html"),
        (":authority", "www.example.com"),
        ("custom-key", "custom-value"),
    ];
    let plain = [
        "828684410f7777772e6578616d706c652e636f6d",
        "828684be58086e6f2d6361636865",
        "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
    ];
    let coded = [
        "828684418cf1e3c2e5f23a6ba0ab90f4ff",
        "828684be5886a8eb10649cbf",
        "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
    ];
    for blocks in [plain, coded] {
        let mut decoder = Decoder::default();
        for (block, want) in blocks.iter().zip([&first[..], &second, &third]) {
            assert_eq!(decode(&mut decoder, &hex(block)).unwrap(), pairs(want));
        }
    }
    // The encoder finds the same shortest form.
    let mut encoder = Encoder::default();
    for (block, want) in coded.iter().zip([&first[..], &second, &third]) {
        let mut out = Vec::new();
        encoder.begin(&mut out);
        for (name, value) in want {
            encoder.common(Field::new(name.as_bytes(), value.as_bytes()), &mut out);
        }
        assert_eq!(out, hex(block));
    }
}

#[test]
fn prefixed_integers_round_trip() {
    for bits in 4..=7 {
        for value in [
            0,
            1,
            14,
            15,
            16,
            30,
            31,
            126,
            127,
            128,
            254,
            1337,
            70_000,
            1 << 20,
        ] {
            let mut out = Vec::new();
            integer::write(&mut out, 0, bits, value);
            let mut input = &out[..];
            assert_eq!(integer::read(&mut input, bits), Ok(value));
            assert!(input.is_empty());
        }
    }
    // Appendix C.1.2.
    let mut out = Vec::new();
    integer::write(&mut out, 0, 5, 1337);
    assert_eq!(out, [31, 154, 10]);
    let mut endless: &[u8] = &[0x7f, 0x80, 0x80, 0x80, 0x80, 0x80, 0x00];
    assert_eq!(integer::read(&mut endless, 7), Err(Stop::Malformed));
    let mut huge: &[u8] = &[0x7f, 0xff, 0xff, 0xff, 0x7f];
    assert_eq!(integer::read(&mut huge, 7), Err(Stop::Malformed));
    assert_eq!(integer::read(&mut &[0xffu8, 0x80][..], 7), Err(Stop::Short));
}

#[test]
fn huffman_round_trips_and_rejects_bad_padding() {
    let all: Vec<u8> = (0..=255).collect();
    for text in [&b""[..], b"a", b"no-cache", b"/etcdserverpb.KV/Range", &all] {
        for extra in 0..8 {
            let text = [text, &vec![b'0'; extra]].concat();
            let mut coded = Vec::new();
            huffman::encode(&text, &mut coded);
            assert_eq!(coded.len(), huffman::encoded_len(&text));
            let mut out = Vec::new();
            huffman::decode(&coded, &mut out).unwrap();
            assert_eq!(out, text);
        }
    }
    // Zero padding, a full byte of padding, and EOS.
    for broken in [&[0x18u8][..], &[0x1f, 0xff], &[0xff, 0xff, 0xff, 0xff]] {
        assert_eq!(
            huffman::decode(broken, &mut Vec::new()),
            Err(Malformed),
            "{broken:?}"
        );
    }
}

#[test]
fn table_eviction_keeps_peers_in_sync() {
    let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
    for max in [4096, 100, 0, 60, 4096] {
        encoder.set_table_max(max);
        for n in 0..300u32 {
            let value = format!("value-{}", n * n % 97);
            let mut out = Vec::new();
            encoder.begin(&mut out);
            encoder.common(Field::new(b"x-number", value.as_bytes()), &mut out);
            encoder.unique(Field::new(b"x-once", b"1"), &mut out);
            let want = pairs(&[("x-number", &value), ("x-once", "1")]);
            assert_eq!(decode(&mut decoder, &out).unwrap(), want, "{max} {n}");
        }
    }
}

#[test]
fn oversized_list_keeps_table_in_sync() {
    let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
    let mut out = Vec::new();
    for n in 0..10 {
        let name = format!("x-{n}");
        encoder.common(Field::new(name.as_bytes(), &[b'v'; 100]), &mut out);
    }
    let mut list = List::default();
    whole(&mut decoder, &out, &mut list, 500).unwrap();
    assert!(list.fields().is_too_large());
    assert_eq!(list.fields().iter().count(), 3);
    let mut out = Vec::new();
    encoder.common(Field::new(b"x-9", &[b'v'; 100]), &mut out);
    assert_eq!(out.len(), 1, "it stands in the table");
    whole(&mut decoder, &out, &mut list, 500).unwrap();
    assert!(!list.fields().is_too_large());
    assert_eq!(list.fields().get(b"x-9").unwrap().len(), 100);
}

#[test]
fn malformed_blocks_are_rejected() {
    for block in [
        "80",         // index 0
        "be",         // an index beyond the tables
        "7f8001",     // a name beyond the tables
        "410f777777", // a text that is cut
        "8220",       // a new bound behind a field
        "3fe21f",     // a bound above the one announced
        "41",         // nothing after the name
    ] {
        let result = decode(&mut Decoder::default(), &hex(block));
        assert_eq!(result, Err(Malformed), "{block}");
    }
}

#[test]
fn malformed_header_lists_are_detected() {
    let well_formed = |fields: &[(&str, &str)]| {
        let (mut encoder, mut out) = (Encoder::default(), Vec::new());
        for (name, value) in fields {
            encoder.unique(Field::new(name.as_bytes(), value.as_bytes()), &mut out);
        }
        let mut list = List::default();
        whole(&mut Decoder::default(), &out, &mut list, MAX).unwrap();
        list.fields().is_well_formed()
    };
    assert!(well_formed(&[
        (":method", "POST"),
        ("te", "trailers"),
        ("x", "any \u{e9}")
    ]));
    assert!(
        !well_formed(&[("x", "1"), (":method", "POST")]),
        "pseudo-headers come first"
    );
    assert!(!well_formed(&[("Content-Type", "x")]), "capitals");
    assert!(!well_formed(&[("connection", "close")]));
    assert!(!well_formed(&[("te", "gzip")]));
    assert!(!well_formed(&[("x", "a\r\nb: c")]));
    assert!(!well_formed(&[("", "x")]));
    assert!(!well_formed(&[("a b", "x")]));
}

#[test]
fn mutated_blocks_never_panic_and_stay_within_the_bound() {
    let good = hex("828684418cf1e3c2e5f23a6ba0ab90f4ff5886a8eb10649cbf408825a849e95ba97d7f");
    let mut random = testkit::random::Random(7);
    let mut read = 0;
    for _ in 0..100_000 {
        let mut block = good.clone();
        for _ in 0..=random.index(4) {
            let at = random.index(block.len());
            match random.index(3) {
                0 => block[at] = random.index(256) as u8,
                1 => block[at] ^= 1 << random.index(8),
                _ => block.truncate(at + 1),
            }
        }
        let mut list = List::default();
        let mut decoder = Decoder::default();
        read += usize::from(whole(&mut decoder, &block, &mut list, 200).is_ok());
        assert!(list.bytes.len() <= 200 + block.len() * 2);
    }
    assert!(read > 1000, "{read}: too wild to test anything");
}

/// Decodes a block in `cut`-byte fragments. Returns the list and the peak number of bytes buffered.
fn in_pieces(decoder: &mut Decoder, block: &[u8], cut: usize, max: usize) -> (List, usize) {
    let mut list = List::default();
    decoder.begin(&mut list, max);
    let mut held = 0;
    for (at, piece) in block.chunks(cut).enumerate() {
        let last = (at + 1) * cut >= block.len();
        decoder.read(piece, last, &mut list).unwrap();
        held = held.max(decoder.held() + list.held());
    }
    (list, held)
}

#[test]
fn fragmented_block_decodes_identically() {
    let (mut encoder, mut out) = (Encoder::default(), Vec::new());
    for n in 0..20 {
        let name = format!("x-{n}");
        encoder.common(Field::new(name.as_bytes(), &[b'v'; 200]), &mut out);
        encoder.unique(Field::new(b"x-once", b"(once)"), &mut out);
        encoder.common(Field::new(b"x-0", &[b'v'; 200]), &mut out);
    }
    let mut list = List::default();
    whole(&mut Decoder::default(), &out, &mut list, MAX).unwrap();
    for cut in 1..300 {
        let (pieces, _) = in_pieces(&mut Decoder::default(), &out, cut, MAX);
        assert!(pieces.fields().iter().eq(list.fields().iter()), "{cut}");
    }
    let mut decoder = Decoder::default();
    decoder.begin(&mut list, MAX);
    let cut = decoder.read(&[0x00, 5, b'a'], true, &mut list);
    assert_eq!(cut, Err(Malformed), "its last piece is not whole");
}

#[test]
fn oversized_field_is_skipped_and_table_stays_in_sync() {
    let long = vec![b'('; 300_000];
    // No Huffman coding: it would make these strings longer.
    for (name, value) in [(&b"x"[..], &long[..]), (&long, b"1"), (&long, &long)] {
        for keep in [false, true] {
            let (mut encoder, mut out) = (Encoder::default(), Vec::new());
            encoder.common(Field::new(b"x-before", b"1"), &mut out);
            let first = if keep { 0x40 } else { 0x00 };
            out.push(first);
            integer::write(&mut out, 0x00, 7, name.len());
            out.extend_from_slice(name);
            integer::write(&mut out, 0x00, 7, value.len());
            out.extend_from_slice(value);
            // Indexing a field larger than the table empties the table.
            let after: &[u8] = if keep { b"\x40\x01y\x012" } else { b"\xbe" };
            out.extend_from_slice(after);
            for cut in [1000, 16_384] {
                let mut decoder = Decoder::default();
                let (list, held) = in_pieces(&mut decoder, &out, cut, 64 << 10);
                assert!(list.fields().is_too_large());
                assert!(held < 3 * (64 << 10), "{held}");
                let want = if keep { ("y", "2") } else { ("x-before", "1") };
                let next = decode(&mut decoder, &[0xbe]).unwrap();
                assert_eq!(next, pairs(&[want]));
                assert_eq!(decode(&mut decoder, &[0xbf]), Err(Malformed));
            }
        }
    }
}

#[test]
fn oversized_list_work_is_linear_in_input() {
    let mut decoder = Decoder::default();
    let (mut encoder, mut out) = (Encoder::default(), Vec::new());
    let name = vec![b'x'; 3900];
    encoder.common(Field::new(&name, b"1"), &mut out);
    // References to a field of almost 4 KB, and new fields that have its name.
    out.extend_from_slice(&[0xbe; 10_000]);
    out.extend((0..10_000).flat_map(|_| [0x7e, 0x00]));
    let mut list = List::default();
    whole(&mut decoder, &out, &mut list, 1 << 16).unwrap();
    assert!(list.fields().is_too_large());
    let bound = (1 << 16) + 2 * out.len() + name.len() * 2;
    assert!(decoder.work() <= bound, "{} of {bound}", decoder.work());
}

#[test]
fn a_forbidden_field_stays_forbidden_when_it_comes_from_the_table() {
    let (mut decoder, mut list) = (Decoder::default(), List::default());
    let mut is_well_formed = |block: &[u8]| {
        decoder.begin(&mut list, 1000);
        decoder.read(block, true, &mut list).unwrap();
        list.fields().is_well_formed()
    };
    let (newest, with_its_name) = (b"\xbe", b"\x7e\x08trailers");
    for (stored, is_name_allowed) in [
        (&b"\x40\x01A\x01v"[..], false),
        (b"\x40\x07upgrade\x01v", false),
        // The static table's `transfer-encoding`.
        (b"\x79\x01v", false),
        (b"\x40\x01a\x01\n", true),
        (b"\x40\x02te\x01v", true),
    ] {
        assert!(!is_well_formed(stored) && !is_well_formed(newest));
        assert_eq!(is_well_formed(with_its_name), is_name_allowed);
        assert_eq!(is_well_formed(newest), is_name_allowed);
    }
}
