//! Tests the `engine::env::disk` contract on a real file system and on tmpfs.
#![allow(clippy::unwrap_used)]

use engine::env::DirectBuf;
use std::time::Duration;

use super::*;
use crate::local::Executor;

fn run<T>(future: impl Future<Output = T>) -> T {
    Executor::new(Duration::ZERO).unwrap().block_on(future)
}

/// Test directories in the system temp directory, the current directory and a tmpfs, where
/// available.
fn roots() -> Vec<tempfile::TempDir> {
    let places = [
        std::env::temp_dir(),
        std::env::current_dir().unwrap(),
        "/dev/shm".into(),
    ];
    places
        .iter()
        .filter_map(|place| tempfile::tempdir_in(place).ok())
        .collect()
}

fn on_every_disk<F: Future<Output = ()>>(body: impl Fn(DirectDisk) -> F) {
    assert!(!roots().is_empty());
    for executor in crate::executor::Executor::of_each_backend() {
        for root in roots() {
            executor.block_on(async { body(DirectDisk::open(root.path()).await.unwrap()).await });
        }
        // Repeat with run-time selection of the durable write method.
        for root in roots() {
            let open = async {
                DirectDisk::open(root.path())
                    .await
                    .unwrap()
                    .with_adaptive_sync()
            };
            executor.block_on(async { body(open.await).await });
        }
    }
}

fn filled(len: usize, seed: u64) -> DirectBuf {
    let mut buf = DirectBuf::zeroed(len);
    assert!(buf.iter().all(|b| *b == 0), "a new buffer is zeroed");
    for (i, b) in buf.as_mut().iter_mut().enumerate() {
        *b = pattern(seed + i as u64);
    }
    buf
}

fn pattern(at: u64) -> u8 {
    (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
}

#[test]
fn unaligned_reads_return_written_data() {
    on_every_disk(|disk| async move {
        let file = disk.open("data", OpenMode::CREATE).await.unwrap();
        file.write(0, filled(16384, 0)).await.unwrap();
        file.write(16384, filled(4096, 16384)).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 20480);
        let spans = [
            (0, 20480),
            (1, 1),
            (511, 2),
            (4095, 4098),
            (20000, 480),
            (20000, 9999),
        ];
        for (at, len) in spans {
            let got = file.read(at, len).await.unwrap();
            assert_eq!(got.len(), len.min(20480 - at as usize), "{at} {len}");
            assert!(
                got.iter().zip(at..).all(|(b, at)| *b == pattern(at)),
                "{at} {len}"
            );
        }
        assert!(file.read(20480, 10).await.unwrap().is_empty());
        assert!(file.read(1 << 40, 10).await.unwrap().is_empty());
    });
}

#[test]
fn unaligned_file_length_is_read_exactly() {
    on_every_disk(|disk| async move {
        let bytes: Vec<u8> = (0..5001).map(pattern).collect();
        fs::write(disk.root.join("odd"), &bytes).unwrap();
        let file = disk.open("odd", OpenMode::READ).await.unwrap();
        assert_eq!(file.read(0, 9000).await.unwrap(), bytes);
        assert_eq!(file.read(4999, 4096).await.unwrap(), bytes[4999..]);
        assert!(file.read(5001, 1).await.unwrap().is_empty());
        assert!(file.read(5100, 1).await.unwrap().is_empty());
    });
}

#[test]
fn durable_writes_are_readable() {
    on_every_disk(|disk| async move {
        let mode = OpenMode {
            durable_writes: true,
            ..OpenMode::CREATE
        };
        let file = disk.open("wal", mode).await.unwrap();
        // Enough writes to exercise both durable write methods.
        for i in 0..80u64 {
            file.write(i * 4096, filled(4096, i * 4096)).await.unwrap();
        }
        drop(file);
        let file = disk.open("wal", OpenMode::READ).await.unwrap();
        let got = file.read(0, 80 * 4096).await.unwrap();
        assert!(got.iter().zip(0..).all(|(b, at)| *b == pattern(at)));
    });
}

#[test]
fn create_list_rename_and_remove() {
    on_every_disk(|disk| async move {
        disk.make_dir("a/b").await.unwrap();
        disk.make_dir("a/b").await.unwrap();
        for name in ["a/2", "a/10", "a/1"] {
            disk.open(name, OpenMode::CREATE).await.unwrap();
        }
        assert_eq!(disk.list("a").await.unwrap(), ["1", "10", "2", "b"]);
        let again = disk.open("a/1", OpenMode::CREATE).await.err().unwrap();
        assert_eq!(again.kind(), ErrorKind::AlreadyExists);
        disk.rename("a/1", "a/2").await.unwrap();
        disk.remove("a/10").await.unwrap();
        disk.sync_dir("a").await.unwrap();
        assert_eq!(disk.list("a").await.unwrap(), ["2", "b"]);
        assert_eq!(disk.list("").await.unwrap(), ["a"], "no trace of the probe");
        assert!(disk.free_bytes("").await.unwrap() > 0);
        assert!(disk.same_filesystem("", "not/there/yet").await.unwrap());
    });
}

/// tmpfs reports half of the host's memory as free, regardless of this process's limit.
#[test]
fn tmpfs_free_space_respects_memory_limit() {
    let Ok(root) = tempfile::tempdir_in("/dev/shm") else {
        return;
    };
    run(async {
        let disk = DirectDisk::open(root.path()).await.unwrap();
        assert!(disk.free_bytes("").await.unwrap() > 4096);
        let disk = disk.with_memory_limit(|| 8192);
        std::fs::write(root.path().join("file"), [1; 4096]).unwrap();
        assert_eq!(disk.free_bytes("").await.unwrap(), 4096);
    });
}

#[test]
fn missing_and_escaping_paths_are_rejected() {
    on_every_disk(|disk| async move {
        let missing = disk.open("gone/file", OpenMode::READ).await.err().unwrap();
        assert_eq!(missing.kind(), ErrorKind::NotFound);
        assert!(missing.to_string().contains("gone/file"), "{missing}");
        assert_eq!(
            disk.list("gone").await.unwrap_err().kind(),
            ErrorKind::NotFound
        );
        assert_eq!(
            disk.remove("gone").await.unwrap_err().kind(),
            ErrorKind::NotFound
        );
        for path in ["../x", "/etc/passwd", "a/../../x"] {
            let outside = disk.open(path, OpenMode::READ).await.err().unwrap();
            assert_eq!(outside.kind(), ErrorKind::InvalidInput, "{path}");
        }
    });
}

#[test]
fn write_to_read_only_file_reports_path_and_offset() {
    on_every_disk(|disk| async move {
        disk.open("r", OpenMode::CREATE).await.unwrap();
        let file = disk.open("r", OpenMode::READ).await.unwrap();
        let error = file
            .write(8192, DirectBuf::zeroed(4096))
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("r: writing at offset 8192"), "{error}");
        // The failure is permanent and shared by clones.
        let error = file.clone().sync().await.unwrap_err().to_string();
        assert_eq!(error, "r: an earlier write or sync failed");
        assert!(file.read(0, 1).await.unwrap().is_empty(), "reading goes on");
    });
}

#[test]
fn concurrent_writes_all_complete() {
    // Exceeds both the submission queue size and the epoll backend's worker count.
    on_every_disk(|disk| async move {
        let file = disk.open("many", OpenMode::CREATE).await.unwrap();
        let writes = (0..600u64).map(|i| file.write(i * 4096, filled(4096, i * 4096)));
        for written in futures::future::join_all(writes).await {
            written.unwrap();
        }
        let got = file.read(0, 600 * 4096).await.unwrap();
        assert_eq!(got.len(), 600 * 4096);
        assert!(got.iter().zip(0..).all(|(b, at)| *b == pattern(at)));
    });
}

#[test]
fn chunked_write_is_complete() {
    on_every_disk(|disk| async move {
        let file = disk.open("large", OpenMode::CREATE).await.unwrap();
        let len = 3 * super::BACKGROUND_WRITE_BYTES + 4096;
        file.write(4096, filled(len, 4096)).await.unwrap();
        let got = file.read(4096, len).await.unwrap();
        assert_eq!(got.len(), len);
        assert!(got.iter().zip(4096..).all(|(b, at)| *b == pattern(at)));
    });
}

#[test]
fn closing_file_releases_descriptor() {
    on_every_disk(|disk| async move {
        disk.open("f", OpenMode::CREATE).await.unwrap();
        let path = disk.place("f").unwrap();
        let is_open = || {
            let mut all = fs::read_dir("/proc/self/fd").unwrap().flatten();
            all.any(|fd| fs::read_link(fd.path()).is_ok_and(|target| target == path))
        };
        let file = disk.open("f", OpenMode::READ).await.unwrap();
        drop(file.clone());
        assert!(is_open());
        drop(file);
        // It is closed in the background.
        let begun = std::time::Instant::now();
        while is_open() {
            assert!(begun.elapsed() < Duration::from_secs(180), "still open");
            crate::timer::Sleep::new(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn passes_engine_disk_suite() {
    on_every_disk(|disk| engine::env::suite::run(disk.shared()));
}

#[test]
fn open_retries_on_descriptor_exhaustion() {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
    run(async {
        let tries = Arc::new(AtomicU32::new(0));
        let tried = tries.clone();
        let opened = blocking("pages/1".to_owned(), move || {
            match tried.fetch_add(1, SeqCst) {
                0 => Err(io::Error::from_raw_os_error(libc::EMFILE)),
                1 => Err(io::Error::from_raw_os_error(libc::ENFILE)),
                2 => Err(io::Error::from_raw_os_error(libc::ENOMEM)),
                3 => Ok(7),
                _ => Err(io::Error::from_raw_os_error(libc::EIO)),
            }
        });
        assert_eq!(opened.await.unwrap(), 7);
        assert_eq!(tries.load(SeqCst), 4);
        let failed = blocking("pages/1".to_owned(), move || -> io::Result<()> {
            Err(io::Error::from_raw_os_error(libc::EIO))
        });
        assert!(
            failed
                .await
                .unwrap_err()
                .to_string()
                .starts_with("pages/1: ")
        );
    });
}
