//! Plans from made-up measurements.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::*;
use crate::capacity::footprint::{Growth, Memory, Sample};
use crate::model::{Inputs, Model};

/// 1,000 writes of 1,000 bytes to a store of 1 MB.
fn growth(revision: i64, store_bytes: i64) -> Growth {
    let sample = |written_bytes, revision, store_bytes| Sample {
        written_bytes,
        revision,
        store_bytes,
    };
    let (mut growth, before) = (Growth::default(), sample(0, 0, 1_000_000));
    growth.add(before, sample(1_000_000, revision, store_bytes), 1000);
    growth
}

fn sizing(product: Option<Product>) -> Sizing {
    let memory = Some(Memory {
        resident_bytes: 50_000_000,
        store_bytes: 0,
    });
    Sizing {
        shape: Shape {
            product,
            members: Some(3),
            cores: Some(2),
            ..Shape::default()
        },
        demand: Demand {
            operations_per_second: 1000.0,
            given: true,
            keys: 1e5,
            live_bytes: 1e8,
            writes_per_second: 1000.0,
            write_bytes: 1000.0,
            history_seconds: 600.0,
            cluster: None,
        },
        highest: 6000.0,
        limit: None,
        footprint: Footprint {
            growth: growth(1000, 2_500_000),
            memory,
            ..Footprint::default()
        },
        copy_speed: Ok(1e8),
        outage: None,
    }
}

#[test]
fn answers_follow_from_the_measurements() {
    let values = |product| {
        let answers = sizing(Some(product)).answers().into_iter();
        Vec::from_iter(answers.map(|(_, answer)| answer.value))
    };
    let mib = |all: &[f64]| Vec::from_iter(all.iter().map(|mib| Some(mib * MIB)));
    let etcd = values(Product::Etcd);
    assert_eq!(etcd[0], Some(1.05e9));
    // 2,338 MB of memory, and 4,096 MiB plus 394 MB of disk.
    assert_eq!(etcd[1..4], mib(&[2048.0, 2560.0, 5120.0]));
    assert_eq!(etcd[4..], [Some(10.5), None, Some(4000.0), Some(0.75)]);
    // 441 MB of memory, and 7,104 MiB plus 141 MB of disk.
    assert_eq!(values(Product::Stoa)[2..4], mib(&[512.0, 8192.0]));
}

#[test]
fn a_measurement_can_raise_the_memory_but_is_not_needed_for_it() {
    let memory = |resident_bytes: Option<u64>| {
        let mut plan = sizing(None);
        plan.footprint.memory = resident_bytes.map(|resident_bytes| Memory {
            resident_bytes,
            store_bytes: 2_000_000_000,
        });
        plan.value("memory_bytes").unwrap() / MIB
    };
    assert_eq!(
        [None, Some(1), Some(500_000_000)].map(memory),
        [512.0, 512.0, 1536.0]
    );
}

#[test]
fn members_below_the_estimate_are_named() {
    let lacks = |nodes| {
        let mut plan = sizing(None);
        plan.shape.memory_limit_bytes = Some(2 << 30);
        plan.demand = Demand::of_question(&Model::of_nodes(nodes), Duration::from_secs(600));
        plan.lacks()
    };
    let expected = [None, Some("memory"), Some("CPU and memory")];
    assert_eq!([5000, 6000, 10_000].map(lacks), expected);
}

#[test]
fn other_writers_and_compactions_are_not_taken_for_growth() {
    assert_eq!(growth(2000, 4_000_000).factor(), None);
    assert_eq!(growth(1000, 500_000).factor(), None);
}

#[test]
fn a_capped_search_shows_no_lack_of_headroom() {
    let mut sizing = Sizing {
        highest: 1200.0,
        ..sizing(None)
    };
    assert_eq!(sizing.headroom().unwrap().value, Some(-0.25));
    assert!(sizing.shortfall().is_some());
    sizing.limit = Some(Doubt::Generator);
    assert!(sizing.headroom().unwrap_err().contains("too early"));
    assert_eq!(sizing.shortfall(), None);
}

#[test]
fn a_kubernetes_cluster_keeps_an_hour_of_events() {
    let (model, mut demand) = (Model::of_nodes(5000), sizing(None).demand);
    demand.operations_per_second = model.operations_per_second();
    assert_eq!(demand.of_cluster(&model).keys as u64, 190_000 + 50 * 3600);
}

/// `STOA_RECORD=1` rewrites the table.
#[test]
fn sizing_table_of_the_manual_is_the_models() {
    let mut rows = String::new();
    for pod_bytes in [4000, 15_000] {
        for nodes in [1000, 2000, 5000, 10_000, 30_000] {
            let model = Inputs {
                pod_bytes,
                ..Inputs::default()
            }
            .apply(Model::of_nodes(nodes));
            let demand = Demand::of_question(&model, Duration::from_secs(600));
            let plan = Sizing::unmeasured(Shape::default(), demand);
            let value = |key| plan.value(key).unwrap();
            let [memory, quota, disk] =
                ["memory_bytes", "quota_bytes", "disk_bytes"].map(|key| value(key) / 1024.0 / MIB);
            let speeds = [
                "disk_reads_per_second",
                "disk_read_mb_per_second",
                "disk_write_mb_per_second",
            ];
            let [reads, read, written] = speeds.map(|key| number::count(value(key).round() as u64));
            let [pod, nodes, writes] = [
                pod_bytes.into(),
                nodes as u64,
                model.writes_per_second() as u64,
            ]
            .map(number::count);
            let cores = value("cores");
            rows += &format!(
                "| {pod} | {nodes} | {writes} | {memory} | {cores} | {quota} | {disk} | {reads} | \
                 {read} | {written} |\n"
            );
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/install.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, table) = page
        .split_once("writes, MB/s |\n|---|---|---|---|---|---|---|---|---|---|\n")
        .unwrap();
    let table = &table[..=table.find("\n\n").unwrap()];
    match std::env::var("STOA_RECORD").as_deref() {
        Ok("1") => std::fs::write(path, page.replace(table, &rows)).unwrap(),
        _ => assert_eq!(table, rows),
    }
}
