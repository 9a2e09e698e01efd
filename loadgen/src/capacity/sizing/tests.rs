//! Plans from made-up measurements.
#![allow(clippy::unwrap_used)]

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
    let values = |product| sizing(Some(product)).answers().map(|answer| answer.value);
    let [store, quota, memory, disk, rest @ ..] = values(Product::Etcd);
    assert_eq!([store, quota], [Some(1.05e9), Some(2048.0 * MIB)]);
    assert_eq!([memory, disk], [Some(2337.6e6), Some(4096.0 * MIB + 394e6)]);
    assert_eq!(rest, [Some(10.5), None, Some(4000.0), Some(0.75)]);
    let [_, _, memory, disk, ..] = values(Product::Stoa);
    assert_eq!(
        [memory, disk],
        [Some(440.8e6), Some(7104.0 * MIB + 140.8e6)]
    );
}

#[test]
fn an_unknown_server_gets_no_memory_or_disk_size() {
    let [store, _, memory, disk, ..] = sizing(None).answers();
    assert_eq!(
        [store.basis, memory.basis, disk.basis],
        ["estimated", "unknown", "unknown"]
    );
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
            let mut plan = sizing(Some(Product::Stoa));
            plan.demand.operations_per_second = model.operations_per_second();
            (plan.demand, plan.footprint.growth) =
                (plan.demand.of_cluster(&model), Growth::default());
            let [_, quota, memory, disk, ..] = plan
                .answers()
                .map(|it| it.value.unwrap_or_default() / 1024.0 / MIB);
            let [pod, nodes, writes] = [
                pod_bytes.into(),
                nodes as u64,
                model.writes_per_second() as u64,
            ]
            .map(number::count);
            let (objects, memory, disk) = (
                plan.demand.live_bytes / 1024.0 / MIB,
                (2.0 * memory).ceil() / 2.0,
                disk.ceil(),
            );
            rows += &format!(
                "| {pod} | {nodes} | {objects:.1} | {writes} | {memory} | {quota} | {disk} |\n"
            );
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/install.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, table) = page
        .split_once("disk, GiB |\n|---|---|---|---|---|---|---|\n")
        .unwrap();
    let table = &table[..=table.find("\n\n").unwrap()];
    match std::env::var("STOA_RECORD").as_deref() {
        Ok("1") => std::fs::write(path, page.replace(table, &rows)).unwrap(),
        _ => assert_eq!(table, rows),
    }
}
