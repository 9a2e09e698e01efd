//! Checkpoint transfers, exported under the names that etcd uses for Raft snapshots.

use engine::ids::MemberId;
use engine::node::cores::transfers::{Tally, Transfers, bounds_ns};

use super::page::Page;

/// A member re-executes itself to install a checkpoint, before anyone can scrape the success. It
/// passes its counts on in this environment variable.
const VARIABLE: &str = "STOA_CHECKPOINTS_RECEIVED";

/// A peer, and the failures, successes and duration of its [`Tally`].
type Row = (u64, u64, [u64; 11], u64);

/// The name and value of the variable from which [`inherited`] restores `received`.
pub fn variable(received: &Transfers) -> (&'static str, String) {
    let row = |(peer, it): (&MemberId, &Tally)| (peer.0, it.failures, it.successes, it.took_ns);
    let rows: Vec<Row> = received.0.iter().map(row).collect();
    (VARIABLE, serde_json::to_string(&rows).unwrap_or_default())
}

/// The checkpoints that this process received before it re-executed itself.
pub fn inherited() -> Transfers {
    let text = std::env::var(VARIABLE).unwrap_or_default();
    let rows: Vec<Row> = serde_json::from_str(&text).unwrap_or_default();
    let mut received = Transfers::default();
    for (peer, failures, successes, took_ns) in rows {
        let tally = Tally {
            running_ns: None,
            failures,
            successes,
            took_ns,
        };
        received.0.insert(MemberId(peer), tally);
    }
    received
}

/// Renders one direction. As in etcd, a peer appears with its first transfer.
pub(super) fn render(direction: &str, label: &str, transfers: &Transfers, page: &mut Page) {
    type Pick = fn(&Tally) -> u64;
    let plain: [(&str, &str, &str, Pick); 3] = [
        ("success", "counter", "Completed", |it| {
            it.successes.iter().sum()
        }),
        ("failures", "counter", "Failed", |it| it.failures),
        ("inflights_total", "gauge", "Running", |it| {
            u64::from(it.running_ns.is_some())
        }),
    ];
    for (what, kind, state, pick) in plain {
        let name = format!("etcd_network_snapshot_{direction}_{what}");
        let help = format!(
            "{state} checkpoint transfers {} a member.",
            label.to_lowercase()
        );
        page.head(&name, &help, kind);
        for (peer, tally) in &transfers.0 {
            page.sample(&name, &[(label, &format!("{peer:x}"))], pick(tally));
        }
    }
    let name = format!("etcd_network_snapshot_{direction}_total_duration_seconds");
    let help = format!("Seconds to {direction} a whole checkpoint.");
    page.head(&name, &help, "histogram");
    for (peer, it) in &transfers.0 {
        let peer = format!("{peer:x}");
        let labels = [(label, peer.as_str())];
        page.buckets_of(&name, &labels, &bounds_ns(), &it.successes, it.took_ns);
    }
}
