//! An apiserver's compactor. In each round the one that wins a transaction compacts at the
//! revision of the round before.

use super::api;
use super::cluster::Cluster;
use super::connection::Connection;

pub struct Compactor {
    pub apiserver: usize,
    /// The version of the compaction key, as last seen.
    pub version: i64,
    /// The store's revision in the last round.
    pub revision: i64,
}

impl Compactor {
    /// Returns `Some` if this apiserver compacted.
    pub async fn round(&mut self, cluster: &Cluster, connection: &Connection) -> Option<()> {
        let key = cluster.args.key(crate::guard::COMPACT_KEY);
        let claim = api::claim_compaction(key.into(), self.version, self.revision);
        let answer = cluster.counted(connection.txn(&claim)).await?;
        let revision = std::mem::replace(&mut self.revision, api::revision(answer.header.as_ref()));
        if !answer.succeeded {
            self.version = api::present(answer).map_or(0, |kv| kv.version);
            return None;
        }
        self.version += 1;
        let is_compacted = cluster.counted(connection.compact(revision, false)).await?;
        is_compacted.then(|| cluster.record().measured.apiservers[self.apiserver].compactions += 1)
    }
}
