//! The rare states and the RPCs that runs have reached. A long run lists the others, since its
//! passing says nothing about them.

use server::rpc::Method;

macro_rules! rare {
    ($($state:ident $text:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub enum Rare {
            $(#[doc = $text] $state,)*
        }

        const STATES: &[&str] = &[$($text,)*];
    };
}

rare! {
    TwoLeaders "two members assign revisions",
    RefusedCandidate "a candidate is refused a vote",
    JointTakeover "a takeover with joint voters",
    StruckTakeover "a fault during a takeover",
    EarlyElection "an election before the timeout",
    BehindForMemory "a member falls behind for memory",
    BehindForSpace "a member falls behind for space",
    BehindForLog "a serving member needs a checkpoint",
    BehindForSlowness "a member falls behind without an obstacle",
    HungDisk "a member falls behind because its disk hangs",
    HungCore "a member knows that a core hangs",
    Healed "a damaged member heals",
    DamagedWithoutLeader "a member is damaged while there is no leader",
    DamagedBesideHealing "a member is damaged while another heals",
    SlipRefused "a member refuses to start after a slip",
    WentBack "a member that went back rejoins",
    HolderStopped "the last holder of acknowledged writes stops",
    PutRefusedForMemory "a put is refused for memory",
    QuorumOutOfMemory "the quorum needs a member that cannot catch up",
    ReserveReleased "the disk reserve is released",
    MemoryFreed "deletes end an alarm for memory",
    VolumeFreed "deletes end an alarm for a full volume",
    QuotaFreed "deletes end an alarm for the quota",
    LockWonByRetry "a retry wins a lock",
    LockWonWhileBehind "a lock is won through a member that is behind",
    WatchResumed "a watch is resumed",
    WatchCompacted "a compaction ends a watch",
    TokenRenewed "a token has to be renewed",
    AccessWithdrawn "a user is refused after losing access",
    WritesQueued "writes wait for the window",
    QueuedWithoutLeader "writes queue on a member without a leader",
    WriteRecovered "a write is answered from the log",
    WriteResent "a void write is sent again",
    GrewOld "a cluster grows old",
    ReturnedToCalm "an old cluster returns to calm after each disturbance",
}

const _: () = assert!(STATES.len() <= 64 && Method::ALL.len() <= 64);

/// A bit for each state, and for each method that a member has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    states: u64,
    methods: u64,
}

impl Coverage {
    pub fn with_state(self, state: Rare) -> Self {
        Self {
            states: self.states | 1 << state as u32,
            ..self
        }
    }

    pub fn with_method(self, method: Method) -> Self {
        Self {
            methods: self.methods | 1 << method as u32,
            ..self
        }
    }

    /// Each state, and how many of `runs` have reached it.
    pub fn states(runs: &[Self]) -> impl Iterator<Item = (&'static str, usize)> {
        let count = |bit: usize| runs.iter().filter(|run| run.states & 1 << bit != 0).count();
        STATES
            .iter()
            .enumerate()
            .map(move |(bit, text)| (*text, count(bit)))
    }

    /// The methods that none of `runs` got an answer to.
    pub fn unanswered(runs: &[Self]) -> Vec<Method> {
        let answered = runs.iter().fold(0, |all, run| all | run.methods);
        Method::ALL
            .iter()
            .copied()
            .filter(|it| answered & 1 << *it as u32 == 0)
            .collect()
    }
}
