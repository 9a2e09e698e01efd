//! The target for `stoa salvage`, whose input is a whole store of one shard.
//!
//! The input is a list of pieces: a tag byte, a length u16 and that many bytes. A piece is one of
//! the [`FILES`], or else a frame of the log, which gets its checksums here.

use engine::env::{DirectBuf, MemoryDisk};
use engine::format::frame::{self, FrameHead, FramePosition};
use engine::format::kv_wire::KvFields;
use engine::format::segment::{HEADER_BYTES, Header};
use engine::format::superblock::Superblock;
use engine::ids::{GroupId, LaneId};
use engine::limits::BLOCK_BYTES;
use engine::node::salvage::Preference;
use engine::node::startup::BootError;

use crate::disk::sealed_document;

const FILES: [&str; 5] = [
    "SUPERBLOCK",
    "checkpoint/MANIFEST",
    "checkpoint/00000000000000000001-00000.index",
    "pages/0/0000000001.pages",
    "wal/lane-00001/00000000000000000001.seg",
];

pub fn salvage(mut bytes: &[u8]) {
    let (mut files, mut frames) = (FILES.map(|path| (path.to_owned(), Vec::new())), Vec::new());
    while let Some(([tag, low, high], rest)) = bytes.split_first_chunk() {
        let len = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let mut piece = rest[..len].to_vec();
        match files.get_mut(usize::from(*tag)) {
            Some((_, file)) => {
                piece.resize(len.next_multiple_of(BLOCK_BYTES), 0);
                *file = if *tag < 2 {
                    sealed_document(&piece)
                } else {
                    piece
                };
            }
            None => frames.push(piece),
        }
        bytes = &rest[len..];
    }
    let log = (
        "wal/lane-00000/00000000000000000001.seg".to_owned(),
        segment(&files[0].1, &frames),
    );
    let disk = MemoryDisk::with_files(&[&files[..], &[log]].concat());
    let preference = [Preference::Whole, Preference::Newest][frames.len() % 2];
    let salvaged = disk.run(async {
        let Ok(Some(found)) = engine::node::salvage::salvage(&disk, preference, |_| ()).await
        else {
            return;
        };
        let mut last = None;
        let read = found
            .records
            .for_each(BLOCK_BYTES, async |head, bytes: &[u8]| {
                assert!(last.replace(head.revision) < Some(head.revision));
                assert!(head.revision.main <= found.report.revision);
                assert!(KvFields::read(bytes).is_some_and(|it| !it.key.is_empty()));
                Ok::<_, BootError>(())
            });
        // Only a batch with two versions of one revision can fail here.
        let _ = read.await;
    });
    assert!(salvaged.is_some(), "it waits only for the disk");
}

/// One write of `frames`. Each begins with a byte for its kind, term and index.
fn segment(superblock: &[u8], frames: &[Vec<u8>]) -> Vec<u8> {
    let superblock = Superblock::decode("", superblock).ok();
    let mut header = Header {
        identity: superblock.map(|it| it.identity()).unwrap_or_default(),
        lane: LaneId(0),
        number: 1,
        era: 1,
        first_lsn: 1,
        chain: 0,
        bytes: 0,
    };
    let sizes = frames
        .iter()
        .map(|it| frame::size(it.len()) + frame::HEAD_BYTES);
    let room = engine::format::sector::blocks_for(sizes.sum::<usize>() + 1);
    header.bytes = (HEADER_BYTES + room) as u64;
    let (mut file, mut write) = (vec![0; HEADER_BYTES], DirectBuf::empty(room));
    let seed = header.write(&mut file);
    let (mut position, mut at) = (
        FramePosition {
            lsn: 1,
            chain: 0,
            segment: 1,
            seed,
        },
        0,
    );
    for ([kind, term, index], payload) in frames.iter().filter_map(|it| it.split_first_chunk()) {
        let (term, index) = (u64::from(*term), u64::from(*index));
        let head = FrameHead {
            group: GroupId(0),
            kind: *kind,
            term,
            index,
        };
        let head = frame::encode_head(head, position, &[payload]);
        frame::append(&mut write, frame::start(at), &head, &[payload]);
        at = frame::start(at) + frame::size(payload.len());
        (position.lsn, position.chain) = (position.lsn + 1, frame::crc_of(&head));
    }
    if at > 0 {
        frame::finish_write(&mut write, 0, 1, HEADER_BYTES as u64);
    }
    file.extend(write.as_ref());
    file.resize(HEADER_BYTES + room, 0);
    file
}
