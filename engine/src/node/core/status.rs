//! Node status: identity, group 0's Raft state and storage sizes.

use crate::env::Env;
use crate::error::Error;
use crate::group::types::Peer;
use crate::node::coordinator::state::{ALARM_CORRUPT, ALARM_NO_SPACE};
use crate::node::core::Core;
use crate::node::message::{ListAlarms, ReadGroupStatus};

/// This node's identity and join options.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// The cluster's id.
    pub cluster: u64,
    /// This member's id.
    pub member: u64,
    /// This member's name and URLs.
    pub peer: Peer,
    /// As [`NodeOptions::joins_existing`](crate::node::startup::NodeOptions::joins_existing).
    pub joins_existing: bool,
    /// As [`NodeOptions::is_reduced`](crate::node::startup::NodeOptions::is_reduced).
    pub is_reduced: bool,
}

/// etcd's `StatusResponse`, without versions.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The settled revision.
    pub revision: i64,
    /// Bytes on disk or about to be written.
    pub db_size: i64,
    /// The part of `db_size` that is live data.
    pub db_size_in_use: i64,
    /// Leader of group 0, 0 for none.
    pub leader: u64,
    /// Combined progress of the logs. As in etcd, it never decreases and is never below the
    /// revision. Cluster restore tools rely on this.
    pub raft_index: u64,
    /// Term of group 0.
    pub raft_term: u64,
    /// Like `raft_index`, but for applied entries.
    pub raft_applied_index: u64,
    /// Active alarms and other errors, formatted as in etcd.
    pub errors: Vec<String>,
    /// The quota in bytes, or 0 for unlimited.
    pub quota: u64,
}

impl Status {
    /// The quota as reported to clients. Unlimited is -1 as in etcd, whose alerts divide by it.
    pub fn reported_quota(&self) -> i64 {
        match self.quota {
            0 => -1,
            bytes => i64::try_from(bytes).unwrap_or(i64::MAX),
        }
    }
}

impl<E: Env> Core<E> {
    /// Returns this node's status.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn status(&self) -> Result<Status, Error> {
        let (db_size, db_size_in_use) = self.context.order.bytes();
        let group = self.ask_node(ReadGroupStatus).await?;
        // A leader may have been elected since core 0 replied.
        let leader = match group.leader {
            0 => self.context.order.leader(),
            leader => leader,
        };
        let mut errors = Vec::new();
        if leader == 0 {
            errors.push(Error::NoLeader.to_string());
        }
        for (member, kind) in self.alarms().await? {
            let name = match kind {
                ALARM_NO_SPACE => "NOSPACE".to_owned(),
                ALARM_CORRUPT => "CORRUPT".to_owned(),
                other => other.to_string(),
            };
            // Matches protobuf's text format, which omits zero fields.
            let of = if member == 0 {
                String::new()
            } else {
                format!("memberID:{member} ")
            };
            errors.push(format!("{of}alarm:{name}"));
        }
        let revision = self.revision();
        // Each shard has its own log of batched entries, so only the revision counts all changes.
        let changes = u64::try_from(revision).unwrap_or(0);
        Ok(Status {
            revision,
            db_size,
            db_size_in_use,
            leader,
            raft_index: changes + group.committed,
            raft_term: group.term,
            raft_applied_index: changes + group.applied,
            errors,
            quota: self.limits.quota_bytes,
        })
    }

    /// Returns the active alarms as `(member, etcd alarm type)`.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn alarms(&self) -> Result<Vec<(u64, u8)>, Error> {
        self.ask_node(ListAlarms).await
    }

    /// This node's identity.
    pub fn about(&self) -> &About {
        &self.about
    }

    /// Term of group 0, for response headers.
    pub fn term(&self) -> u64 {
        self.context.order.term()
    }
}
