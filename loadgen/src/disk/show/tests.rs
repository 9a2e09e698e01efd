//! Tests of the `disk` report's content.
#![allow(clippy::unwrap_used)]

use runtime::executor::Runtime;
use serde_json::json;

use super::report;
use crate::disk::judged::Judged;
use crate::disk::world;
use crate::report::{Part, Plot, Run, Tone};
use tuning::device::Kind;

fn two() -> Vec<Judged> {
    let mut spinning = world::disk(Kind::Scsi, 8_300, 24_000);
    spinning.device.rotational = Some(true);
    spinning.dir = "/hdd".into();
    vec![
        Judged::new(world::disk(Kind::Nvme, 60, 200)),
        Judged::new(spinning),
    ]
}

#[test]
fn the_report_names_the_runtime() {
    for disks in [&two()[..1], &two()[..]] {
        let report = report(disks, Runtime::Epoll, false);
        let text = report.text(&Run::now(false), false);
        assert!(
            text.lines()
                .any(|line| line.starts_with("WAL runtime") && line.ends_with("epoll"))
        );
        assert_eq!(report.json["runtime"], "epoll");
    }
}

#[test]
fn report_of_two_disks_opens_with_both_verdicts_and_their_syncs() {
    let report = report(&two(), Runtime::Uring, false);
    let (tone, words) = report.verdict.unwrap();
    assert_eq!(tone, Tone::Bad);
    assert!(
        words.contains("/disk: fit for 50,000 Kubernetes nodes"),
        "{words}"
    );
    assert!(words.contains("/hdd: unfit"), "{words}");
    let [
        Part::Verdict(Tone::Good, fast),
        Part::Verdict(Tone::Bad, slow),
        Part::Table(syncs),
        Part::Plot(Plot::Percentiles { series, .. }),
        ..,
    ] = &report.parts[..]
    else {
        panic!("{:?}", &report.parts[..3]);
    };
    assert!(fast.starts_with("/disk: fit") && slow.starts_with("/hdd: unfit"));
    assert!(slow.contains("On Stoa alone, it carries"), "{slow}");
    assert_eq!(
        syncs.rows[2],
        ["write and fdatasync, p99", "200 µs", "24 ms"]
    );
    for dir in ["/disk", "/hdd"] {
        assert!(series.iter().any(|(name, _)| name.starts_with(dir)));
    }
    for part in &report.parts {
        if let Part::Table(table) = part {
            let columns = table.columns.len();
            assert!(
                table.rows.iter().all(|row| row.len() == columns),
                "{}",
                table.title
            );
        }
    }
}

#[test]
fn directories_on_one_device_are_pointed_out() {
    let text = |devices: [Option<&str>; 2]| {
        let mut disks = two();
        for (disk, name) in disks.iter_mut().zip(devices) {
            disk.results.device.name = name.map(str::to_owned);
        }
        report(&disks, Runtime::Uring, false).text(&Run::now(false), false)
    };
    let shared = text([Some("sda"), Some("sda")]);
    assert!(
        shared.contains("/disk and /hdd are on the same device, sda."),
        "{shared}"
    );
    for apart in [[Some("sda"), Some("sdb")], [None, None]] {
        assert!(!text(apart).contains("same device"), "{apart:?}");
    }
}

#[test]
fn the_json_has_the_documented_keys() {
    let report = report(&two(), Runtime::Uring, true);
    let disk = &report.json["disks"][1];
    assert_eq!(disk["dir"], "/hdd");
    assert_eq!(disk["verdict"], "unfit");
    assert_eq!(report.json["interrupted"], json!(true));
    let measured = &disk["measurements"][0];
    assert_eq!(measured["pattern"], "overwrite-fdatasync");
    assert_eq!(measured["block_bytes"], 4096);
    for key in ["depth", "logs", "per_second"] {
        assert!(measured[key].is_number(), "{key}: {measured}");
    }
    let latency = &measured["latency_us"];
    let p50 = latency["p50"].as_f64().unwrap();
    assert!((8_290.0..8_310.0).contains(&p50), "{latency}");
    for key in ["p99", "p999", "max"] {
        assert!(latency[key].is_number(), "{key}: {latency}");
    }
    // The variant with background load is not listed here.
    let quiet = disk["measurements"].as_array().unwrap();
    let etcd = quiet
        .iter()
        .filter(|m| m["pattern"] == "etcd" && m["depth"] == 1);
    assert_eq!(etcd.count(), 1);
    assert_eq!(disk["profile"]["name"], "spinning");
}
