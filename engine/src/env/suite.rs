//! Conformance tests that every [`Disk`] implementation runs against an empty disk.

use std::io::{self, ErrorKind};

use super::{Disk, OpenMode};
use crate::env::DirectBuf;
use crate::limits::BLOCK_BYTES;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Runs all checks on an empty disk.
///
/// # Panics
/// If the disk breaks the contract of [`super::disk`].
pub async fn run(disk: Disk) {
    let checks = async {
        files(&disk).await?;
        handles(&disk).await?;
        modes(&disk).await?;
        names(&disk).await?;
        directories(&disk).await?;
        assert!(disk.free_bytes("").await? > 0, "no free space");
        io::Result::Ok(())
    };
    checks.await.expect("the disk does what is asked of it");
}

fn kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// Allocates `blocks` blocks, checks that they are zeroed and fills them with `fill`.
fn block(blocks: usize, fill: u8) -> DirectBuf {
    let mut buf = DirectBuf::zeroed(blocks * BLOCK_BYTES);
    assert_eq!(buf.as_ref(), vec![0; blocks * BLOCK_BYTES], "a new buffer");
    buf.as_mut().fill(fill);
    buf
}

async fn files(disk: &Disk) -> io::Result<()> {
    let file = disk.open("a", OpenMode::CREATE).await?;
    assert_eq!(file.len().await?, 0);
    assert!(file.read(0, 10).await?.is_empty());
    file.write(0, block(2, 1)).await?;
    file.write(BLOCK, block(1, 2)).await?;
    file.write(3 * BLOCK, block(1, 3)).await?;
    file.sync().await?;
    assert_eq!(file.len().await?, 4 * BLOCK);
    let all = file.read(0, 4 * BLOCK_BYTES).await?;
    for (at, fill) in [1u8, 2, 0, 3].into_iter().enumerate() {
        let part = &all[at * BLOCK_BYTES..(at + 1) * BLOCK_BYTES];
        assert_eq!(part, [fill; BLOCK_BYTES], "block {at}");
    }
    let across = file.read(BLOCK - 3, 7).await?;
    assert_eq!(across[..], [1, 1, 1, 2, 2, 2, 2], "an unaligned read");
    assert_eq!(file.read(BLOCK + 1001, 1).await?[..], [2]);
    let wide = file.read(BLOCK - 1, 2 * BLOCK_BYTES + 2).await?;
    let ends = (wide.len(), wide[0], wide[wide.len() - 1]);
    assert_eq!(ends, (2 * BLOCK_BYTES + 2, 1, 3));
    let short = file.read(4 * BLOCK - 5, 100).await?;
    assert_eq!(short[..], [3; 5], "a read across the end");
    assert!(file.read(4 * BLOCK, 10).await?.is_empty());
    assert!(file.read(40 * BLOCK + 1, 10).await?.is_empty());
    assert!(file.read(7, 0).await?.is_empty());
    Ok(())
}

/// Checks grown buffers and cloned handles. Uses the file that [`files`] created.
async fn handles(disk: &Disk) -> io::Result<()> {
    let file = disk.open("a", OpenMode::WRITE).await?;
    let mut grown = DirectBuf::empty(3 * BLOCK_BYTES);
    grown.grow(BLOCK_BYTES);
    assert_eq!(grown.as_ref(), [0; BLOCK_BYTES], "a grown buffer");
    grown.as_mut().fill(9);
    file.write(4 * BLOCK, grown).await?;
    assert_eq!(file.len().await?, 5 * BLOCK);
    assert_eq!(file.read(5 * BLOCK - 1, 9).await?[..], [9]);

    let other = file.clone();
    let (left, right) = futures::join!(
        file.write(0, block(1, 7)),
        other.write(2 * BLOCK, block(1, 8))
    );
    left.and(right)?;
    drop(file);
    assert_eq!(other.read(2 * BLOCK, 1).await?[..], [8], "by a clone");
    Ok(())
}

async fn modes(disk: &Disk) -> io::Result<()> {
    let again = disk.open("a", OpenMode::CREATE).await;
    assert_eq!(kind(again), Some(ErrorKind::AlreadyExists), "created twice");
    for mode in [OpenMode::READ, OpenMode::WRITE] {
        let missing = disk.open("missing", mode).await;
        assert_eq!(kind(missing), Some(ErrorKind::NotFound));
    }
    let reader = disk.open("a", OpenMode::READ).await?;
    assert_eq!(reader.read(0, 1).await?[..], [7]);
    let written = reader.write(0, block(1, 1)).await;
    assert!(written.is_err(), "wrote through a reader");

    let durable = OpenMode {
        durable_writes: true,
        ..OpenMode::WRITE
    };
    let file = disk.open("a", durable).await?;
    file.write(0, block(1, 5)).await?;
    assert_eq!(reader.read(0, 1).await?[..], [5], "a stale read");
    let both = OpenMode {
        create_new: true,
        ..durable
    };
    let file = disk.open("durable", both).await?;
    file.write(0, block(1, 6)).await?;
    assert_eq!(file.len().await?, BLOCK);
    Ok(())
}

async fn names(disk: &Disk) -> io::Result<()> {
    let handle = disk.open("a", OpenMode::READ).await?;
    disk.rename("a", "b").await?;
    let gone = disk.open("a", OpenMode::READ).await;
    assert_eq!(kind(gone), Some(ErrorKind::NotFound));
    assert_eq!(handle.read(0, 1).await?[..], [5], "after the rename");
    disk.rename("b", "durable").await?;
    let file = disk.open("durable", OpenMode::READ).await?;
    assert_eq!(
        file.read(0, 1).await?[..],
        [5],
        "the rename did not replace"
    );
    assert_eq!(disk.list("").await?, ["durable"]);
    disk.remove("durable").await?;
    let again = disk.remove("durable").await;
    assert_eq!(kind(again), Some(ErrorKind::NotFound));
    let renamed = disk.rename("durable", "x").await;
    assert_eq!(kind(renamed), Some(ErrorKind::NotFound));
    assert!(disk.list("").await?.is_empty());
    disk.sync_dir("").await
}

async fn directories(disk: &Disk) -> io::Result<()> {
    assert_eq!(kind(disk.list("x").await), Some(ErrorKind::NotFound));
    let orphan = disk.open("x/y/f", OpenMode::CREATE).await;
    assert_eq!(kind(orphan), Some(ErrorKind::NotFound));
    disk.make_dir("x/y").await?;
    disk.make_dir("x/y").await?;
    for name in ["x/y/c", "x/y/a", "x/b"] {
        disk.open(name, OpenMode::CREATE).await?;
    }
    assert_eq!(disk.list("x").await?, ["b", "y"]);
    assert_eq!(disk.list("x/y").await?, ["a", "c"]);
    disk.rename("x/b", "x/y/b").await?;
    assert_eq!(disk.list("x/y").await?, ["a", "b", "c"]);
    disk.sync_dir("x/y").await?;
    disk.sync_dir("x").await
}
