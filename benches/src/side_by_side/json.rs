//! Every sample of a run, as JSON.
//!
//! Samples are in `disks[].loads[].rounds[]`, medians and ratios in `figures`, and server starts in
//! `lives`. Several layouts make servers such as `stoa-2x16` (executors x shards). The first one's
//! ratios are `ratio`, to etcd, and `ratio_to_B`; the others' are `ratio_of_A_to_B`.

use serde_json::{Value, json};
use tuning::device::Device;

use super::results::{ETCD, Measured, Round, STOA};
use super::run::{Ended, Plan, Side};
use super::workload::{Disk, Figure};

pub fn of(plan: &Plan, ended: &Ended) -> Value {
    let side = |side: &Side| json!({ "name": side.name, "version": side.version });
    let disk = |(disk, _): &(Disk, _)| {
        let loads: Vec<Value> = ended
            .results
            .on(*disk)
            .map(|m| load_json(plan, m))
            .collect();
        json!({ "disk": disk.name(), "loads": loads })
    };
    json!({
        "sides": plan.sides.iter().map(side).collect::<Vec<_>>(),
        "nodes": plan.settings.nodes,
        "round_trip_ms": plan.settings.distance.map(|it| it.millis()),
        "tls": plan.settings.tls,
        "etcd_gomaxprocs": plan.settings.go_max_procs,
        "device": Device::behind(&plan.settings.dir).ok(),
        "rounds": plan.settings.rounds,
        "duration_seconds": plan.settings.duration.as_secs_f64(),
        "warm_up_seconds": plan.settings.warm_up.as_secs_f64(),
        "seed": plan.settings.seed,
        "throttle_writes_per_second": plan.settings.throttle,
        "busy_cores": plan.settings.busy_cores,
        "is_whole": ended.early.is_none(),
        "disks": plan.disks.iter().map(disk).collect::<Vec<_>>(),
        "lives": ended.lives,
    })
}

fn load_json(plan: &Plan, measured: Measured<'_>) -> Value {
    let sides = || plan.sides.iter().map(|side| &side.name).enumerate();
    let round = |(number, round): (usize, &Round)| {
        let mut told = json!({ "round": number + 1 });
        for (side, name) in sides() {
            told[name] = json!(round.get(&side));
        }
        told
    };
    let figure = |figure: Figure| {
        let mut told = json!({ "figure": figure.key() });
        for (side, name) in sides() {
            told[name] = json!(measured.side(side, figure));
        }
        for &pair in &plan.ratios {
            let (of, to) = (&plan.sides[pair.0].name, &plan.sides[pair.1].name);
            let key = match pair {
                (STOA, ETCD) if plan.has_etcd => "ratio".to_owned(),
                (STOA, _) => format!("ratio_to_{to}"),
                _ => format!("ratio_of_{of}_to_{to}"),
            };
            told[key] = json!(measured.ratio(figure, pair));
        }
        told
    };
    let workload = measured.workload;
    json!({
        "load": workload.name,
        "workload": workload.operation.name(),
        "offered_per_second": workload.rate(),
        "clients": workload.clients,
        "connections": workload.conns_to(plan.settings.nodes),
        "rounds": measured.rounds.iter().enumerate().map(round).collect::<Vec<_>>(),
        "figures": Figure::ALL.map(figure),
    })
}
