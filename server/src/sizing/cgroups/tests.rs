//! Tests of which limits are found, on made-up cgroup file systems.
#![allow(clippy::unwrap_used)]

use super::*;

/// Both hierarchies, whose mounts have the cgroup `root`.
struct Host(tempfile::TempDir, Vec<Mount>);

fn host(root: &str, files: &[(&str, &str)]) -> Host {
    let dir = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let at = dir.path().display();
    let mountinfo = format!(
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
         30 22 0:26 /hidden {at}/v1 rw - cgroup cgroup rw,memory\n\
         31 22 0:27 {root} {at}/v\\0402 rw shared:4 - cgroup2 cgroup2 rw\n\
         32 30 0:26 {root} {at}/v1 rw - cgroup cgroup rw,cpu,memory\n\
         33 22 0:28 / {at}/pids rw - cgroup cgroup rw,pids\n"
    );
    fs::create_dir_all(dir.path().join("proc/self")).unwrap();
    fs::write(dir.path().join("proc/self/mountinfo"), mountinfo).unwrap();
    let found = mounts(dir.path());
    Host(dir, found)
}

impl Host {
    fn limits(&self, groups: &str) -> Vec<Limit> {
        assert!(self.0.path().exists());
        limits_of(&parsed(groups), &self.1, 1 << 30).unwrap()
    }

    fn lowest(&self, groups: &str) -> Option<u64> {
        self.limits(groups).iter().map(|it| it.bytes).min()
    }
}

#[test]
fn limits_of_ancestors_apply() {
    let host = host(
        "/",
        &[
            ("v 2/system.slice/memory.max", "4000\n"),
            ("v 2/system.slice/stoa.service/memory.max", "max\n"),
            ("v 2/system.slice/plain/cgroup.procs", ""),
            ("v1/a/memory.limit_in_bytes", "9223372036854771712\n"),
            ("v1/memory.limit_in_bytes", "5000\n"),
        ],
    );
    assert_eq!(host.lowest("0::/system.slice/stoa.service\n"), Some(4000));
    assert_eq!(host.lowest("0::/system.slice/plain\n"), Some(4000));
    assert_eq!(host.lowest("4:cpu:/x\n3:memory:/a\n"), Some(5000));
    assert_eq!(
        host.lowest("3:memory,cpu:/a\n0::/system.slice/stoa.service\n"),
        Some(4000)
    );
    assert_eq!(host.lowest("0::/other.slice\n"), None);
}

#[test]
fn memory_high_is_a_limit() {
    let host = host(
        "/",
        &[
            ("v 2/a/memory.high", "2000\n"),
            ("v 2/a/b/memory.max", "3000\n"),
            ("v 2/a/b/memory.high", "max\n"),
        ],
    );
    assert_eq!(host.lowest("0::/a/b\n"), Some(2000));
}

#[test]
fn container_sees_its_own_limit_and_those_within_it() {
    let files = [
        ("v 2/memory.max", "3000\n"),
        ("v 2/stoa/memory.max", "2000\n"),
    ];
    let container = host("/docker/abc", &files);
    assert_eq!(container.lowest("0::/docker/abc\n"), Some(3000));
    assert_eq!(container.lowest("0::/docker/abc/stoa\n"), Some(2000));
    assert_eq!(container.lowest("0::/docker/other\n"), None);
    assert_eq!(host("/../..", &files).lowest("0::/\n"), Some(3000));
}

#[test]
fn limit_above_the_container_is_seen_in_version_1() {
    let host = host(
        "/pod/abc",
        &[
            ("v1/memory.limit_in_bytes", "9223372036854771712\n"),
            ("v1/memory.stat", "rss 1\nhierarchical_memory_limit 7000\n"),
        ],
    );
    assert_eq!(host.lowest("3:memory:/pod/abc\n"), Some(7000));
    assert!(host.limits("3:memory:/pod/abc\n")[0].is_hidden);
}

#[test]
fn limit_that_cannot_be_read_now_does_not_count_as_none() {
    let host = host("/", &[("v 2/a/memory.max/is a directory", "")]);
    assert!(limits_of(&parsed("0::/a\n"), &host.1, 1 << 30).is_err());
}

#[test]
fn cached_files_are_not_held() {
    let host = host(
        "/",
        &[
            ("v1/a/memory.limit_in_bytes", "9000\n"),
            (
                "v1/a/memory.stat",
                "rss 1\ntotal_cache 5000\ntotal_rss_huge 2\ntotal_rss 300\ntotal_shmem 20\n",
            ),
            ("v 2/a/memory.max", "9000\n"),
            (
                "v 2/a/memory.stat",
                "anon_thp 2\nanon 300\nfile 5000\nsock 4\nshmem 20\nslab_reclaimable 70\n",
            ),
        ],
    );
    assert_eq!(host.limits("3:memory:/a/b\n")[0].held_bytes().unwrap(), 320);
    assert_eq!(host.limits("0::/a/b\n")[0].held_bytes().unwrap(), 324);
}
