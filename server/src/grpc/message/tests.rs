//! Tests of framing, of decoding across arbitrary chunk boundaries, and of reply layout.
#![allow(clippy::unwrap_used)]

use super::*;

fn framed(messages: &[&[u8]]) -> Bytes {
    let mut out = BytesMut::new();
    for m in messages {
        put_prefix(&mut out, m.len());
        out.put_slice(m);
    }
    out.freeze()
}

fn decode_all(decoder: &mut Decoder, wire: &Bytes, cut: usize) -> Vec<Bytes> {
    let mut out = Vec::new();
    for chunk in wire.chunks(cut) {
        let mut chunk = chunk;
        while let Some(message) = decoder.push(&mut chunk).unwrap() {
            out.push(message);
        }
        assert!(chunk.is_empty());
    }
    out
}

#[test]
fn decoding_survives_any_fragmentation() {
    let long = vec![9u8; 70_000];
    let messages: [&[u8]; 5] = [b"", b"a", b"hello", &long, b""];
    let wire = framed(&messages);
    for cut in [1, 2, 3, 4, 5, 6, 7, 100, 16_384, wire.len()] {
        let mut decoder = Decoder::new(100_000);
        assert_eq!(decode_all(&mut decoder, &wire, cut), messages, "cut {cut}");
        assert!(decoder.at_boundary());
    }
}

#[test]
fn oversized_message_is_rejected_at_prefix() {
    let mut head: &[u8] = &[0, 0, 0x20, 0, 1];
    let status = Decoder::new(2 << 20).push(&mut head).unwrap_err();
    assert_eq!(status.code, Code::ResourceExhausted);
    assert_eq!(
        status.message,
        "grpc: received message larger than max (2097153 vs. 2097152)"
    );
}

#[test]
fn length_prefix_does_not_allocate() {
    let mut decoder = Decoder::new(2 << 20);
    let mut chunk: &[u8] = &[0, 0, 0x20, 0, 0, 7];
    assert_eq!(decoder.push(&mut chunk).unwrap(), None);
    assert!((1..1 << 10).contains(&decoder.held()));
    assert!(!decoder.at_boundary());
}

#[test]
fn a_compressed_message_is_refused() {
    let mut wire: &[u8] = &[1, 0, 0, 0, 1, 7];
    assert_eq!(
        Decoder::new(10).push(&mut wire).unwrap_err().code,
        Code::Internal
    );
}

#[test]
fn reply_pieces_share_one_prefix() {
    let pieces = [
        Bytes::from_static(b"ab"),
        Bytes::new(),
        Bytes::from_static(b"cde"),
    ];
    let reply = Reply::from_pieces(pieces);
    assert_eq!(reply.message(), "abcde");
    let pieces = reply.into_pieces();
    assert_eq!(pieces.len(), 10);
    let whole: Vec<u8> = pieces.iter().flatten().copied().collect();
    assert_eq!(whole, b"\0\0\0\0\x05abcde");
}

#[test]
fn an_encoded_reply_is_prefix_and_message() {
    let message = proto::etcdserverpb::LeaseGrantRequest { ttl: 5, id: 0 };
    let reply = Reply::encode(&message);
    assert_eq!(reply.message(), message.encode_to_vec());
    assert_eq!(reply.len(), PREFIX_BYTES + 2);
}

#[test]
fn mutated_frames_never_panic_or_overallocate() {
    let wire = framed(&[b"", b"a", &[7; 300], b"hello"]);
    let mut random = testkit::random::Random(3);
    for _ in 0..20_000 {
        let broken = Bytes::from(random.mutate(&wire));
        let mut decoder = Decoder::new(1000);
        let cut = 1 + random.index(broken.len());
        'frames: for chunk in broken.chunks(cut) {
            let mut chunk = chunk;
            while !chunk.is_empty() {
                match decoder.push(&mut chunk) {
                    Ok(Some(message)) => assert!(message.len() <= 1000),
                    Ok(None) => assert!(decoder.held() <= 2 * broken.len()),
                    Err(_) => break 'frames,
                }
            }
        }
    }
}

/// The length prefix is untrusted, so allocation must follow the bytes received.
#[test]
fn allocation_follows_received_bytes() {
    let mut decoder = Decoder::new(2 << 20);
    let mut begun = vec![0];
    begun.extend((2u32 << 20).to_be_bytes());
    begun.push(1);
    assert!(decoder.push(&mut &begun[..]).unwrap().is_none());
    assert!(decoder.held() < 100, "{}", decoder.held());
    let mut came = 1;
    while came < 2 << 20 {
        let piece = vec![1; 16 << 10];
        let mut rest = &piece[..piece.len().min((2 << 20) - came)];
        came += rest.len();
        let done = decoder.push(&mut rest).unwrap();
        assert_eq!(done.is_some(), came == 2 << 20);
        assert!(
            decoder.held() <= 2 * came + 100,
            "{} of {came}",
            decoder.held()
        );
    }
}

fn compressed(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn gzip_round_trip() {
    for len in [1, 100, 70_000, DEFLATE_BYTES_MAX] {
        let message = vec![b'm'; len];
        let (first, rest) = message.split_at(len / 2);
        let pieces = [first, rest].map(Bytes::copy_from_slice);
        let reply = deflate(Reply::from_pieces(pieces));
        let wire: Vec<u8> = reply.into_pieces().iter().flatten().copied().collect();
        assert_eq!(wire[0], 1);
        let said = u32::from_be_bytes(wire[1..PREFIX_BYTES].try_into().unwrap());
        assert_eq!(said as usize, wire.len() - PREFIX_BYTES);
        assert_eq!(inflate(&wire[PREFIX_BYTES..], len).unwrap(), message);
    }
    // Empty and oversized messages stay uncompressed.
    for len in [0, DEFLATE_BYTES_MAX + 1] {
        let reply = deflate(Reply::from_pieces([Bytes::from(vec![b'm'; len])]));
        assert_eq!(reply.len(), PREFIX_BYTES + len);
        assert_eq!(reply.message(), vec![b'm'; len]);
    }
    // Concatenated gzip members decode as one message.
    let two = [compressed(b"a"), compressed(b"b")].concat();
    assert_eq!(inflate(&two, 2).unwrap(), "ab");
}

#[test]
fn decompression_is_size_limited() {
    let bomb = compressed(&vec![0; 100 << 20]);
    assert!(bomb.len() < 200_000);
    let status = inflate(&bomb, 1000).unwrap_err();
    let text = "grpc: received message after decompression larger than max 1000";
    assert_eq!(
        (status.code, &*status.message),
        (Code::ResourceExhausted, text)
    );
    assert_eq!(inflate(&compressed(&[0; 1000]), 1000).unwrap().len(), 1000);
}

#[test]
fn invalid_gzip_is_reported() {
    let good = compressed(b"a message");
    let mut sum = good.clone();
    sum[good.len() - 5] ^= 1;
    let cases: [(&[u8], &str); 4] = [
        (b"", "grpc: failed to decompress the message: EOF"),
        (
            b"plain",
            "grpc: failed to decompress the message: gzip: invalid header",
        ),
        (
            &good[..good.len() - 3],
            "grpc: failed to read decompressed data: ",
        ),
        (&sum, "grpc: failed to read decompressed data: "),
    ];
    for (bytes, text) in cases {
        let status = inflate(bytes, 1000).unwrap_err();
        assert_eq!(status.code, Code::Internal);
        assert!(status.message.starts_with(text), "{}", status.message);
    }
}
