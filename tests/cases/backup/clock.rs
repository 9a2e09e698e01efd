//! Moments as people write them, and a backup whose clock is wrong.

use std::fs;
use std::process::Command;

use tests::snapshots::said;

use testkit::wait;

use super::tool::{Backup, assert_warns, put, server, state, summary, unix_time};

#[test]
fn moments_are_read_unless_they_are_ambiguous() {
    let backup = Backup::prepare(String::new());
    fs::create_dir(&backup.dir).unwrap();
    fs::write(
        backup
            .dir
            .join("00000001-t1-r1-2020-01-01T00.00.00.000Z.db"),
        "",
    )
    .unwrap();
    let answer = |time: &str| {
        let mut restore = backup.command("restore");
        restore.args(["--time", time]);
        said(restore).unwrap_err().to_string()
    };
    let whole = [
        "2030-01-31 14:05:00 UTC",
        "2030-01-31 14:05 gmt",
        "2030-01-31T14:05Z",
        " 2030-01-31t14:05:00z\r",
        "2030-01-31 15:05:00+01",
        "2030-01-31T15:05:00+0100",
        "2030-01-31 10:35:00 -03:30",
        "2030-01-31 15:05:00 +0100 CET",
        "2030-01-31 14:05:00 +0000 UTC",
        "20300131T140500Z",
        "@1896098700",
        "Thu, 31 Jan 2030 14:05:00 GMT",
        "Thu Jan 31 14:05:00 UTC 2030",
        "Thu Jan 31 02:05:00 PM UTC 2030",
        "Thu 31 Jan 14:05:00 UTC 2030",
        "Thu Jan 31 15:05:00 2030 +0100",
        "Thu 2030-01-31 14:05:00 UTC",
    ];
    let parts = [
        "2030-01-31T14.05.00.250Z",
        "2030-01-31T14:05:00,250999999+00:00",
        "@1896098700.25",
    ];
    for (times, millis) in [(&whole[..], "000"), (&parts, "250")] {
        for said in times.iter().map(|it| answer(it)) {
            assert!(
                said.contains(&format!("2030-01-31T14:05:00.{millis}Z is not in")),
                "{said}"
            );
        }
    }
    for time in [
        "2030-01-31 14:05",
        "2030-01-31",
        "2030-01-31 14:05 CST",
        "2030-01-31 14:05 UTC+1",
        "2030-01-31 02:05 +0000 PM",
        "01/02/2030 14:05 UTC",
        "2030-02-30T14:05Z",
        "Fri, 31 Jan 2030 14:05:00 GMT",
        "@1896098700000",
        "@-1",
    ] {
        assert!(answer(time).contains("with its zone"), "{time}");
    }
}

/// Waits until the backup has `revision` and has looked twice more. Returns the first look's time.
fn seen(backup: &Backup, revision: i64) -> f64 {
    wait::until(|| backup.metric("archived_revision") == revision as f64);
    let next_look = |_| {
        let last = backup.metric("archived_timestamp_seconds");
        wait::until(|| backup.metric("archived_timestamp_seconds") != last);
        backup.metric("archived_timestamp_seconds")
    };
    [0, 1].map(next_look)[0]
}

#[test]
#[ignore = "tests/run compat"]
fn moment_is_right_or_refused_after_the_clock_is_set() {
    let source = server();
    let mut backup = Backup::prepare(source.endpoint());
    backup.set_clock(3600.0);
    backup.spawn(&[]);
    let early = seen(&backup, put(&source, "key", "early").revision);
    backup.kill();
    backup.set_clock(0.0);
    backup.spawn(&[]);
    let first = put(&source, "key", "first");
    let time = seen(&backup, first.revision);
    let mut date = Command::new("date");
    date.args(["-Ins", "-d", &format!("@{time:.3}")]);
    let flags = format!("--time {}", said(date).unwrap());
    let second = put(&source, "key", "second");
    assert_eq!(state(&backup.restored(&flags)), first);
    assert!(summary(&backup, &flags).contains("that was the state at 2"));
    backup.refuses(&format!("--time @{early:.3}"), 10, "is ambiguous");

    backup.set_clock(7200.0);
    seen(&backup, second.revision);
    assert_warns(&backup, &flags, "clock has been set by +7");

    // Now the clock shows that moment once more.
    wait::until(|| {
        backup.set_clock(time - 2.0 - unix_time());
        backup.metric("archived_timestamp_seconds") < time
    });
    wait::until(|| backup.metric("archived_timestamp_seconds") > time);
    backup.refuses(&flags, 10, "--revision 3, or --timeline 1 --revision 4");
    said(backup.command("verify")).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn wrong_clock_neither_hastens_nor_prevents_expiry() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    put(&source, "key", "value");
    for years in [1, 2] {
        backup.kill();
        backup.set_clock(years as f64 * 365.0 * 86400.0);
        backup.spawn(&[]);
        wait::until(|| backup.process().log_text().contains("saved a snapshot"));
        assert_eq!(backup.files("db").len(), 1 + years);
    }
    let from_the_future = backup.files("db").pop().unwrap();
    backup.set_clock(0.0);
    backup.spawn(&["--interval=1s", "--retention=1s"]);
    wait::until(|| !from_the_future.exists());
    assert_eq!(state(&backup.restored("")), state(&source));
}
