//! What strikes the cluster in a round of the campaign. Each event removes the keys that it adds,
//! or uses the same ones every time.

use futures::future::{join, join_all};
use testkit::client::Client;
use testkit::random::Random;

use super::writer::{Writer, assert_kept};
use crate::memory_limit::cluster::{At, Cluster};
use crate::memory_limit::keys::{Keys, LARGE, WIDE};
use crate::memory_limit::restore::restored;
use crate::memory_limit::steps;

#[derive(Clone, Copy, Debug)]
pub enum Event {
    LeaderRestart,
    CatchUpByLog,
    CatchUpByCheckpoint,
    LargeLease,
    LongHistory,
    FullIndex,
    Restore,
    Crowd,
}

impl Event {
    pub const ALL: [Self; 8] = [
        Self::LeaderRestart,
        Self::CatchUpByLog,
        Self::CatchUpByCheckpoint,
        Self::LargeLease,
        Self::LongHistory,
        Self::FullIndex,
        Self::Restore,
        Self::Crowd,
    ];

    pub const QUICK: [Self; 5] = [
        Self::Crowd,
        Self::LeaderRestart,
        Self::CatchUpByCheckpoint,
        Self::LargeLease,
        Self::Restore,
    ];

    pub async fn strike(self, cluster: &mut Cluster, writer: &Writer, random: &mut Random) {
        let chosen = random.index(cluster.members.len());
        match self {
            Self::LeaderRestart => {
                steps::write(cluster, LARGE, 0..LARGE.count_in(random.between(1, 24))).await;
                let leader = cluster.leader().await;
                cluster.restart(leader);
            }
            Self::CatchUpByLog => {
                cluster.kill(chosen);
                steps::write(cluster, LARGE, 0..LARGE.count_in(random.between(1, 4))).await;
                catch_up_under_writes(cluster, chosen).await;
            }
            Self::CatchUpByCheckpoint => {
                cluster.kill(chosen);
                steps::outrun(cluster, chosen).await;
                catch_up_under_writes(cluster, chosen).await;
            }
            Self::LargeLease => {
                let keys = Keys {
                    shared_bytes: random.pick(&[0, 980]),
                    ..Keys::new(b'l', 1000, 1)
                };
                let keys = steps::leased(cluster, keys, random.between(1, 1 << 60) as i64).await;
                steps::write(cluster, keys, 0..random.between(10_000, 30_000)).await;
                steps::revoke(cluster, keys).await;
            }
            Self::LongHistory => {
                for _ in 0..random.between(100, 300) {
                    steps::write(cluster, Keys::new(b'h', 60, 200), 0..200).await;
                }
            }
            Self::FullIndex => {
                let keys = steps::fill(cluster, WIDE).await;
                // A member that has fallen behind serves only once it has caught up.
                let has_all = steps::count(cluster, At::Member(chosen), WIDE).await >= keys;
                if random.one_in(2) && has_all {
                    cluster.restart(chosen);
                }
                // The refused batch may have been written by an attempt that timed out.
                steps::free(cluster, WIDE, 0..keys + 1000).await;
            }
            Self::Crowd => crowd(cluster).await,
            Self::Restore => restore(cluster, writer, chosen).await,
        }
    }
}

/// A thousand calls at once, on a hundred connections, while the leadership moves.
async fn crowd(cluster: &Cluster) {
    let next = (cluster.leader().await + 1) % cluster.members.len();
    let connections = (0..100).zip(cluster.members.iter().cycle());
    let calls = connections.map(async |(number, member)| {
        let (puts, page) = (LARGE.puts(number..number + 4), LARGE.page(number, 8));
        let call = async |client: &Client| {
            let pairs = (0..5).map(|_| join(client.txn(&puts), client.range(&page)));
            for (written, read) in join_all(pairs).await {
                assert_eq!((written?.responses.len(), read?.kvs.len()), (4, 8));
            }
            Ok(())
        };
        // The member has checked and counted a refusal.
        let _ = member.attempt("a crowd's calls", &call).await;
    });
    join(join_all(calls), steps::make_leader(cluster, next)).await;
}

async fn catch_up_under_writes(cluster: &mut Cluster, at: usize) {
    cluster.restart(at);
    steps::write(cluster, LARGE, 0..LARGE.count_in(8)).await;
    steps::until_caught_up(cluster, at).await;
}

/// Restores a member's snapshot into a small member beside the cluster.
async fn restore(cluster: &Cluster, writer: &Writer, from: usize) {
    let acknowledged = writer.acknowledged();
    steps::until_caught_up(cluster, from).await;
    let copy = restored(cluster, from).await;
    assert_kept(&copy, &acknowledged).await;
    steps::write(&copy, LARGE, 0..1).await;
}
