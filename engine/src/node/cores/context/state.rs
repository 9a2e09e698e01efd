//! The replicated state that has no revision: leases, alarms, users and the last compaction. Core 0
//! keeps it, and applies changes only once they are committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::auth::Accounts;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::lease::Table;
use crate::node::cores::shared::alarms::{self, ALARM_CORRUPT, ALARM_NO_SPACE, JUMP_DUE};

/// Store-wide state. One per node, on core 0.
pub struct NodeState {
    pub leases: Table,
    /// Active alarms as `(member, kind)`.
    pub alarms: BTreeSet<(u64, u8)>,
    /// Revision of the last committed compaction, or -1.
    pub compacted: i64,
    /// Users and roles.
    pub accounts: Arc<Accounts>,
    /// Number of logins so far.
    pub logins: u64,
}

impl NodeState {
    /// Creates empty state. Lease TTLs below `ttl_min_s` are raised to it.
    pub fn new(ttl_min_s: i64) -> Self {
        Self {
            leases: Table::new(ttl_min_s),
            alarms: BTreeSet::new(),
            compacted: -1,
            accounts: Arc::default(),
            logins: 0,
        }
    }

    /// The alarms that clients see and clear.
    pub fn visible_alarms(&self) -> impl Iterator<Item = (u64, u8)> {
        self.alarms
            .iter()
            .copied()
            .filter(|(_, kind)| matches!(*kind, ALARM_NO_SPACE | ALARM_CORRUPT))
    }

    /// Applies a committed meta. Idempotent under replay.
    pub fn commit(&mut self, meta: Meta, now_ns: u64) {
        match meta {
            Meta::Grant { id, ttl_s } => {
                if let Err(error) = self.leases.grant(LeaseId(id), ttl_s, now_ns) {
                    tracing::info!(
                        target: "debug", lease = id, %error, "ignoring replayed lease grant"
                    );
                }
            }
            Meta::Revoke { id } => {
                if let Err(error) = self.leases.revoke(LeaseId(id)) {
                    tracing::info!(
                        target: "debug", lease = id, %error, "ignoring replayed lease revoke"
                    );
                }
            }
            Meta::LeaseCheckpoint { id, left_s } => {
                self.leases.checkpoint(LeaseId(id), left_s, Some(now_ns));
            }
            Meta::Compact { revision } => self.compacted = self.compacted.max(revision),
            Meta::Jump { revision } => {
                self.compacted = self.compacted.max(revision);
                self.alarms.remove(&JUMP_DUE);
            }
            Meta::Alarm {
                member,
                kind,
                on: true,
            } => {
                self.alarms.insert((member, kind));
            }
            Meta::Alarm {
                member,
                kind,
                on: false,
            } => {
                self.alarms.remove(&(member, kind));
            }
            // Applied by the caller, because all cores must see the result immediately.
            Meta::Auth(_) => {}
        }
    }

    /// Encodes the state for a checkpoint: compaction revision, alarms, users and roles, lease
    /// table.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&self.compacted.to_le_bytes());
        out.extend_from_slice(&(self.alarms.len() as u64).to_le_bytes());
        for (member, kind) in &self.alarms {
            out.extend_from_slice(&member.to_le_bytes());
            out.extend_from_slice(&u64::from(*kind).to_le_bytes());
        }
        let accounts = self.accounts.encode(self.logins);
        out.extend_from_slice(&(accounts.len() as u64).to_le_bytes());
        out.extend_from_slice(&accounts);
        out.extend_from_slice(&self.leases.encode());
        out
    }

    /// Decodes the output of [`NodeState::encode`].
    ///
    /// # Errors
    /// The input is truncated or malformed.
    pub fn decode(bytes: &[u8], ttl_min_s: i64) -> Result<Self, Error> {
        let broken = |what: String| Error::Damaged(format!("node state in the manifest: {what}"));
        let mut at = 0;
        let mut next = || {
            let word = bytes.get(at..at + 8).and_then(|word| word.try_into().ok());
            at += 8;
            let cut = || broken(format!("truncated at byte {at}"));
            word.map(u64::from_le_bytes).ok_or_else(cut)
        };
        let compacted = next()? as i64;
        let mut alarms = BTreeSet::new();
        for _ in 0..next()? {
            let (member, kind) = (next()?, next()?);
            let kind = match u8::try_from(kind) {
                Ok(kind) if alarms::is_known(kind) => kind,
                _ => return Err(broken(format!("unknown alarm type {kind}"))),
            };
            if !alarms.insert((member, kind)) {
                return Err(broken(format!(
                    "duplicate alarm {kind} of member {member:x}"
                )));
            }
        }
        let accounts_end = usize::try_from(next()?)
            .ok()
            .and_then(|len| at.checked_add(len));
        let saved = accounts_end.and_then(|end| bytes.get(at..end));
        let (accounts, logins) = saved
            .and_then(Accounts::decode)
            .ok_or_else(|| broken("invalid users and roles".to_owned()))?;
        let rest = accounts_end.and_then(|end| bytes.get(end..));
        let leases = Table::decode(rest.unwrap_or_default(), ttl_min_s)?;
        Ok(Self {
            leases,
            alarms,
            compacted,

            accounts: Arc::new(accounts),
            logins,
        })
    }
}

#[cfg(test)]
mod tests;
