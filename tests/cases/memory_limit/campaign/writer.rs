//! The campaign's steady writes, and the check that none that was acknowledged is lost.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use testkit::client::Client;

use crate::memory_limit::cluster::{At, Cluster};
use crate::memory_limit::keys::Keys;
use crate::memory_limit::member::Member;

/// Each is written once and never deleted.
const KEPT: Keys = Keys::new(b'a', 16, 8);
/// Overwritten along with each of those, to give watchers something to read.
const BUSY: Keys = Keys::new(b'b', 60, 2500);

/// The revision of each acknowledged write, by its number.
pub type Acknowledged = BTreeMap<u64, i64>;

#[derive(Default)]
pub struct Writer {
    next: AtomicU64,
    acknowledged: Mutex<Acknowledged>,
}

impl Writer {
    pub async fn write(&self, member: &Member) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let mut request = KEPT.puts(number..number + 1);
        request.success.extend(BUSY.puts(0..20).success);
        let call = async |it: &Client| it.txn(&request).await;
        if let Ok(response) = member.attempt("a write", &call).await {
            let revision = response.header.unwrap().revision;
            self.acknowledged.lock().unwrap().insert(number, revision);
        }
    }

    pub fn acknowledged(&self) -> Acknowledged {
        self.acknowledged.lock().unwrap().clone()
    }
}

pub async fn assert_kept(cluster: &Cluster, acknowledged: &Acknowledged) {
    for at in cluster.running() {
        let list = async |it: &Client| it.range(&KEPT.all()).await;
        let found = cluster.must(At::Member(at), "a list", list).await.kvs;
        let found: BTreeMap<_, _> = found
            .into_iter()
            .map(|it| (it.key, it.mod_revision))
            .collect();
        let member = &cluster.members[at];
        for (number, revision) in acknowledged {
            let kept = found.get(&KEPT.key(*number));
            assert_eq!(kept, Some(revision), "write {number} is lost\n{member}");
        }
    }
}
