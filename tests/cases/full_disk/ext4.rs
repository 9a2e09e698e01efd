//! A full disk on a real file system: a loop-mounted ext4 image.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::client::{Client, pb, run};
use testkit::process::done;
use testkit::target::{Kind, Target};

use super::NO_SPACE;

/// A small file system in a file, unmounted when dropped.
struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    fn new(home: &Path, mib: u32) -> SmallDisk {
        let (image, dir) = (home.join("disk.img"), home.join("disk"));
        std::fs::create_dir(&dir).unwrap();
        let file = std::fs::File::create(&image).unwrap();
        file.set_len(u64::from(mib) << 20).unwrap();
        done(
            Command::new("mkfs.ext4")
                .args(["-q", "-m", "0"])
                .arg(&image),
        )
        .unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]).arg(&image).arg(&dir);
        done(&mut mount).expect("mounting a file system needs root");
        SmallDisk { dir }
    }

    /// Allocates all free space except `spare_mib`.
    fn fill(&self, spare_mib: u64) {
        let ballast = std::fs::File::create(self.dir.join("ballast")).unwrap();
        let fd = std::os::fd::AsRawFd::as_raw_fd(&ballast);
        let mut len = 0;
        for piece in [16 << 20, 1 << 20, 64 << 10, 4096] {
            // SAFETY: fallocate takes a descriptor that is open and two numbers.
            while unsafe { libc::fallocate(fd, 0, len, piece) } == 0 {
                len += piece;
            }
        }
        let keep = u64::try_from(len).unwrap().saturating_sub(spare_mib << 20);
        ballast.set_len(keep).unwrap();
    }

    fn make_room(&self) {
        std::fs::remove_file(self.dir.join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.dir).status();
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_full_disk_refuses_writes_and_loses_nothing() {
    let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    let disk = SmallDisk::new(target.home(), 320);
    let data = disk.dir.join("data");
    target.set_extra(&["--cores", "1", "--data-dir", data.to_str().unwrap()]);
    target.restart().unwrap();
    let mut written: Vec<(String, i64)> = Vec::new();
    let large = Bytes::from(vec![b'x'; 256 << 10]);
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("first", large.clone()).await.unwrap();
        disk.fill(4);
        let refused = loop {
            let key = format!("large/{}", written.len());
            match client.put_pair(key.clone(), large.clone()).await {
                Ok(answer) => written.push((key, answer.header.unwrap().revision)),
                Err(error) => break error,
            }
            assert!(written.len() < 4000, "a gigabyte on a disk of 320 MiB");
        };
        assert_eq!(refused.message, NO_SPACE);
        assert_eq!(refused.code, 8);
        check_large(&client, &written, &large).await;
        disk.make_room();
        // The same process accepts writes again once it has rechecked the disk and the alarm is
        // disarmed.
        let end = Instant::now() + testkit::limit::WAIT_TIMEOUT;
        loop {
            let alarms = client.alarm(&pb::AlarmRequest::default()).await.unwrap();
            for up in alarms.alarms {
                let disarm = pb::AlarmRequest {
                    action: 2,
                    member_id: up.member_id,
                    alarm: up.alarm,
                };
                client.alarm(&disarm).await.unwrap();
            }
            match client.put_pair("room", "again").await {
                Ok(_) => break,
                Err(error) => assert!(Instant::now() < end, "room, but {error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        check_large(&client, &written, &large).await;
    });
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        check_large(&client, &written, &large).await;
        assert_eq!(client.get("room", "").await.unwrap().count, 1);
    });
    target.kill();
}

async fn check_large(client: &Client, written: &[(String, i64)], large: &Bytes) {
    for (key, revision) in written {
        let answer = client.get(key.as_str(), "").await.unwrap();
        let kv = answer
            .kvs
            .first()
            .unwrap_or_else(|| panic!("{key} is lost"));
        assert!(kv.mod_revision == *revision && kv.value == *large, "{key}");
    }
    let all = client.get("large/", "large0").await.unwrap();
    assert_eq!(
        all.count,
        written.len() as i64,
        "nothing but what was acknowledged"
    );
}
