//! Mutated files from a peer are rejected, or rewritten exactly as the intact ones are.
#![allow(clippy::unwrap_used)]

use testkit::mutate;

use super::*;
use crate::format::page::{PageDraft, Record};
use crate::ids::ShardId;

const PATH: &str = "a file";

fn sender() -> Identity {
    Identity::new(0xc1, 0xe2)
}

fn receiver() -> Identity {
    Identity::new(0xc1, 0xe3)
}

/// Feeds `bytes` in small parts. Returns what was written before any error.
fn rewritten(mut rewriter: impl Rewriter, bytes: &[u8]) -> Vec<u8> {
    let (mut from, mut to) = (Vec::new(), Vec::new());
    for part in bytes.chunks(61) {
        from.extend_from_slice(part);
        if rewriter.sign(&mut from, &mut to).is_err() {
            break;
        }
    }
    to
}

fn writes_only_intact_records<R: Rewriter>(good: &[u8], rewriter: impl Fn() -> R) {
    let whole = rewritten(rewriter(), good);
    assert_eq!(whole.len(), good.len());
    mutate::feed(17, 5_000, &[good], |bytes| {
        let written = rewritten(rewriter(), bytes);
        let (records, padding) = written.split_at(written.len().min(whole.len()));
        assert!(whole.starts_with(records) && padding.iter().all(|byte| *byte == 0));
    });
}

#[test]
fn index_copy_writes_only_intact_records() {
    let head = IndexHead {
        version: 2,
        identity: sender(),
        shard: ShardId(3),
        generation: 4,
        settled: 5,
    };
    let mut good = head.encode().to_vec();
    let mut previous = u32_at(&good, 60);
    let footer = Footer::default().encode();
    let chunks = [
        (ChunkKind::Entries, &b"keys"[..]),
        (ChunkKind::Footer, &footer),
    ];
    for (number, (kind, payload)) in (0..).zip(chunks) {
        let chunk = ChunkHead {
            kind,
            number,
            entries: u32::from(kind == ChunkKind::Entries),
            payload_len: payload.len() as u32,
            previous,
        };
        previous = chunk.encode(payload, &mut good);
        good.extend_from_slice(payload);
    }
    writes_only_intact_records(&good, || IndexRewriter::new(head, receiver(), PATH));
}

#[test]
fn page_copy_writes_only_intact_pages() {
    let place = |block| PageLocation {
        identity: sender(),
        shard: ShardId(3),
        file: 7,
        block,
    };
    let record = Record {
        key: b"key",
        main: 5,
        sub: 0,
        create_revision: 5,
        version: 1,
        lease: 0,
        value: &[1; 3000],
    };
    let page = |block| PageDraft::new(&[record]).finish(&place(block));
    let good = [page(0).image(), page(1).image()].map(|image| image.to_vec());
    writes_only_intact_records(&good.concat(), || PageRewriter {
        place: place(0),
        owner: receiver(),
        path: PATH.to_owned(),
    });
}
