//! The protocol rules, each of which can be disabled.

/// A rule that the revision order depends on. Numbers refer to `docs/design.md`; the unnumbered
/// rules belong to the election (`docs/striped-log.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// 3: a revision exists only when all its parts do.
    WholeTransactions,
    /// 4: a write is acknowledged only when all earlier revisions are settled too.
    SettledAnswers,
    /// 5: a quorum confirms the leader before it serves a read.
    ConfirmedReads,
    /// 6: a leader assigns revisions only after its fence is committed in every log.
    Fences,
    /// 7: revisions not settled at the end of an epoch are void.
    PartsOfOneEpoch,
    /// 8: a change without a revision depends only on settled state.
    SettledMeta,
    /// 9: at most one leader per term.
    OneLeaderATerm,
    /// 10: a checkpoint records its epoch.
    CheckpointKeepsEpoch,
    /// 10: a member that installs a checkpoint keeps its entries that follow it.
    InstallKeepsLog,
    /// 10: it drops them if its log conflicts with the checkpoint.
    InstallDropsConflicts,
    /// 10: it keeps its term and vote.
    InstallKeepsVote,
    /// 12: a member that lost its data counts toward a quorum only after catching up.
    LostMemory,
    /// 12: installing a checkpoint does not end the catch-up.
    CatchUpAfterInstall,
    /// 12: the catch-up includes entries that are committed but not yet settled.
    CatchUpInEveryLog,
    /// The winner of an election completes its logs from its voters.
    CompleteLogs,
    /// A leader commits only when a quorum holds an entry of its own term.
    OwnTerm,
}

/// All rules, with at most one disabled.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    pub without: Option<Rule>,
}

impl Rules {
    pub fn keeps(self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}
