//! Tests of log rotation.
#![allow(clippy::unwrap_used)]

use super::*;

const MEGABYTE: &[u8] = &[b'x'; 1 << 20];

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap().flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn full_file_rotates_to_timestamped_name() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.log");
    fs::write(&path, "before\n").unwrap();
    let rotation = Rotation {
        maxsize: 1,
        ..Rotation::default()
    };
    let mut file = RotatedFile::open(&path, rotation).unwrap();
    file.write_all(MEGABYTE).unwrap();
    file.write_all(b"after\n").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"after\n");
    let rotated = rotated(&path);
    let sizes: Vec<u64> = rotated
        .iter()
        .map(|path| fs::metadata(path).unwrap().len())
        .collect();
    assert_eq!(sizes.iter().sum::<u64>(), 7 + (1 << 20), "{rotated:?}");
    assert!(names(dir.path())[0].starts_with("etcd-20"), "{rotated:?}");
    // A deleted log file is recreated at the next rotation.
    fs::remove_file(&path).unwrap();
    file.write_all(MEGABYTE).unwrap();
    file.write_all(b"again\n").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"again\n");
}

#[test]
fn backups_are_compressed_and_pruned() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.log");
    for minute in 0..5 {
        let name = format!("etcd-2026-12-22T12-0{minute}-33.123.log");
        fs::write(dir.path().join(name), MEGABYTE).unwrap();
    }
    // Unrelated files, which must be left alone.
    for other in ["etcd-old.log", "etcd-2026-12-22T12-00-33.123.txt", "x.log"] {
        fs::write(dir.path().join(other), "").unwrap();
    }
    let rotation = Rotation {
        maxbackups: 2,
        compress: true,
        ..Rotation::default()
    };
    prune_and_compress(&path, rotation);
    prune_and_compress(&path, rotation);
    let wanted = [
        "etcd-2026-12-22T12-00-33.123.txt",
        "etcd-2026-12-22T12-03-33.123.log.gz",
        "etcd-2026-12-22T12-04-33.123.log.gz",
        "etcd-old.log",
        "x.log",
    ];
    assert_eq!(names(dir.path()), wanted);
    let packed = File::open(dir.path().join(wanted[1])).unwrap();
    let mut unpacked = Vec::new();
    io::copy(&mut flate2::read::GzDecoder::new(packed), &mut unpacked).unwrap();
    assert_eq!(unpacked, MEGABYTE);
}

#[test]
fn rapid_rotations_keep_all_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.log");
    let rotation = Rotation {
        maxsize: 1,
        ..Rotation::default()
    };
    let mut file = RotatedFile::open(&path, rotation).unwrap();
    for _ in 0..20 {
        // Mark the file as full after each line, so that every write rotates.
        file.write_all(b"full\n").unwrap();
        file.bytes = bytes_max(rotation);
    }
    assert_eq!(rotated(&path).len(), 19);
}
