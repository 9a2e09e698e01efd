//! Coverage counts of simulated clusters.

use crate::sim::coverage::Coverage;

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterSummary {
    /// A hash of the execution, for determinism checks.
    pub trace: u64,
    pub coverage: Coverage,
    pub crashes: u64,
    pub cuts: u64,
    /// Logs of single members that were kept from advancing.
    pub starved: u64,
    /// Disks that were lost.
    pub wiped: u64,
    /// Process pauses and disk stalls.
    pub pauses: u64,
    /// Single disks, cores and connections that hung.
    pub hangs: u64,
    /// Hangs throughout which the healthy members had to serve.
    pub outlasted: u64,
    /// Leases renewed between two transfers, after an expiry had begun.
    pub renewed: u64,
    /// Backlogs of entries that a busy leader committed while clients read.
    pub backlogs: u64,
    /// Survivors that were forced to form a new cluster.
    pub forced: u64,
    /// Clocks that jumped.
    pub jumps: u64,
    /// Members that exited because their disk failed.
    pub failed: u64,
    /// Members that had to copy another's checkpoint.
    pub replaced: u64,
    /// Hosts that got another number of cores, and WAL segments that were recycled.
    pub resized: u64,
    pub recycled: u64,
    /// Changes of voters that were held up across a failing leadership transfer.
    pub stalled: u64,
    /// Members added, promoted and removed.
    pub joined: u64,
    pub promoted: u64,
    pub left: u64,
    /// Cluster level changes, and members that were too old for the level.
    pub levels: u64,
    pub outdated: u64,
    /// Leadership transfers that were requested.
    pub transfers: u64,
    /// Terms in which a leader assigned revisions.
    pub leaders: u64,
    /// Disks that were filled, and files that were damaged.
    pub filled: u64,
    pub flipped: u64,
    /// Operators' slips with a member's files.
    pub slips: u64,
    /// Revisions dropped as void, counted on each node that had them.
    pub voids: u64,
    pub multi_part: u64,
    /// Hash checks that passed.
    pub compared: u64,
    /// Client requests that reached a node.
    pub requests: u64,
    pub answers: u64,
    pub revision: i64,
}

impl ClusterSummary {
    /// Number of crashes, partitions, pauses and stalled or failed disks.
    pub fn faults(&self) -> u64 {
        self.crashes + self.cuts + self.pauses + self.failed
    }
}

/// Sums the statistics of many runs, and lists what none of them has reached.
pub fn summarize(runs: &[ClusterSummary]) -> String {
    type Count = fn(&ClusterSummary) -> u64;
    let counts: &[(&str, Count)] = &[
        ("crashes", |run| run.crashes),
        ("cuts", |run| run.cuts),
        ("logs starved", |run| run.starved),
        ("disks lost", |run| run.wiped),
        ("disks failed", |run| run.failed),
        ("disks filled", |run| run.filled),
        ("files damaged", |run| run.flipped),
        ("slips", |run| run.slips),
        ("pauses", |run| run.pauses),
        ("hangs", |run| run.hangs),
        ("hangs outlasted", |run| run.outlasted),
        ("renewals between transfers", |run| run.renewed),
        ("backlogs", |run| run.backlogs),
        ("survivors forced", |run| run.forced),
        ("clocks jumped", |run| run.jumps),
        ("checkpoints copied", |run| run.replaced),
        ("hosts resized", |run| run.resized),
        ("segments recycled", |run| run.recycled),
        ("changes stalled", |run| run.stalled),
        ("joined", |run| run.joined),
        ("promoted", |run| run.promoted),
        ("left", |run| run.left),
        ("other levels", |run| run.levels),
        ("outdated", |run| run.outdated),
        ("transfers", |run| run.transfers),
        ("leaders", |run| run.leaders),
        ("void revisions", |run| run.voids),
        ("multi-part revisions", |run| run.multi_part),
        ("hash checks", |run| run.compared),
        ("requests", |run| run.requests),
        ("answers", |run| run.answers),
    ];
    let total =
        |(name, count): &(&str, Count)| format!("{} {name}", runs.iter().map(count).sum::<u64>());
    let totals: Vec<String> = counts.iter().map(total).collect();
    let coverage = Vec::from_iter(runs.iter().map(|run| run.coverage));
    let mut never = Vec::from_iter(
        Coverage::unanswered(&coverage)
            .iter()
            .map(|it| format!("{it:?}")),
    );
    let absent = counts
        .iter()
        .filter(|(_, count)| runs.iter().all(|run| count(run) == 0));
    never.extend(absent.map(|(name, _)| (*name).to_owned()));
    let mut reached = String::new();
    for (state, count) in Coverage::states(&coverage) {
        match count {
            0 => never.push(state.to_owned()),
            _ => reached += &format!("{count:>6} runs: {state}\n"),
        }
    }
    let fewest = |count: Count| runs.iter().map(count).min().unwrap_or(0);
    format!(
        "{} runs, each with at least {} requests and {} faults: {}\n\
         {reached}never reached: {never:?}",
        runs.len(),
        fewest(|run| run.requests),
        fewest(ClusterSummary::faults),
        totals.join(", ")
    )
}
