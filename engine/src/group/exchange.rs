//! Log replication: sends and handles the messages between the replicas of a group.

use std::collections::BTreeMap;

use raft::{Ack, Offered, Window};

use super::propose::Durable;
use super::{ENTRIES_SENT, Group, GroupError, LogMessage};
use crate::env::Env;
use crate::error::Error;
use crate::group::types::{Entry, LogId};

impl<E: Env> Group<E> {
    /// After winning an election, requests the entries that this node needs before it can lead.
    pub(super) fn fetch(&self) {
        let wanted = {
            let replica = self.state.replica.borrow();
            replica
                .fetches()
                .map(|(from, end)| (from, replica.term(), end))
        };
        if let Some((from, term, end)) = wanted {
            self.send(from, LogMessage::Fetch { term, end });
        }
    }

    /// Handles a message from this group's replica on member `from`.
    pub fn receive(&self, from: u64, message: LogMessage) {
        let mut replica = self.state.replica.borrow_mut();
        match message {
            LogMessage::Fetch { term, end } => replica.serve(term, from, end),
            LogMessage::Apart { term, after, retry } => replica.apart(from, term, after, retry),
            LogMessage::Has { term, had } => {
                if replica.acknowledged(from, term, had) {
                    drop(replica);
                    return self.committed();
                }
            }
            LogMessage::Entries {
                term,
                window,
                entries,
            } => {
                drop(replica);
                return self.offered(from, term, window, entries);
            }
        }
        drop(replica);
        self.replicate();
    }

    fn offered(&self, from: u64, term: u64, window: Window, mut entries: Vec<Entry>) {
        // Backpressure: drop new entries until the apply backlog shrinks. They are not
        // acknowledged, so the sender retransmits them. The commit index is still processed.
        let is_full = self.is_apply_backlog_full();
        if is_full {
            entries.clear();
        }
        let terms: Vec<u64> = entries.iter().map(|entry| entry.id.term).collect();
        let offered = self
            .state
            .replica
            .borrow_mut()
            .offer(from, term, window, &terms);
        let (keep, known) = match offered {
            Ok(Offered::Taken { keep, known }) => (keep, known),
            Ok(Offered::Apart(retry)) => {
                let after = window.after.len;
                return self.send(from, LogMessage::Apart { term, after, retry });
            }
            Ok(Offered::Ignored) => return,
            Err(diverged) => {
                let what = format!(
                    "group {}: entry {} of member {from:x} is not the one that is committed here; \
                     one of the two logs is damaged",
                    self.id, diverged.index
                );
                return self.state.owner.fail(Error::Damaged(what));
            }
        };
        match self.take(keep, entries.split_off(known)) {
            // Nothing to write, but the matched prefix or the commit index may have advanced.
            Ok(None) if is_full => {}
            Ok(None) => self.acknowledge(),
            Ok(Some(last)) => {
                let group = self.clone();
                E::spawn(async move { group.wait_durable(last).await });
            }
            Err(error) => return self.fail(&error),
        }
        self.apply();
        self.begin();
    }

    /// Whether unapplied entries exceed their memory limit while some of them are committed.
    fn is_apply_backlog_full(&self) -> bool {
        let (applied, most) = (self.state.applied.get(), self.state.unapplied_bytes_max);
        applied < self.state.replica.borrow().committed()
            && self.log.cached_bytes() as u64 > most
            && self.log.bytes_from(applied) as u64 > most
    }

    /// Appends entries received from another member, first truncating the log to `keep` entries if
    /// given. Returns the pending write of the last one.
    fn take(&self, keep: Option<u64>, entries: Vec<Entry>) -> Result<Option<Durable>, GroupError> {
        if let Some(keep) = keep {
            self.forget_members(keep);
            let last = self.state.replica.borrow().log().at(keep);
            let last = last.filter(|at| at.len > 0).map(|at| LogId {
                term: at.term,
                index: at.len - 1,
            });
            let truncated = self.log.truncate_after(last);
            truncated.map_err(|error| GroupError::Log(self.id, error))?;
        }
        let mut last = None;
        for entry in entries {
            let end = entry.id.end();
            let written = self.append_to_log(entry)?;
            last = Some(Durable { end, written });
        }
        Ok(last)
    }

    /// Reverts to the committed membership if truncating to `keep` entries drops the entry that the
    /// membership was loaded from at startup.
    fn forget_members(&self, keep: u64) {
        let state = &self.state;
        let from = state.members_from.get();
        if from > 0 && keep <= from {
            state.members_from.set(0);
            let committed = state.members_committed.borrow().clone();
            state.owner.members_committed(&committed);
            *state.members.borrow_mut() = committed;
        }
    }

    /// Reports to the member that is sending entries how many are durable on this node.
    pub(super) fn acknowledge(&self) {
        let (to, message) = {
            let replica = self.state.replica.borrow();
            let Some(to) = replica.sender() else { return };
            let had = Ack {
                len: replica.acknowledges(),
                committed: replica.committed(),
                counts: self.state.owner.counts(),
            };
            let term = replica.term();
            (to, LogMessage::Has { term, had })
        };
        self.send(to, message);
    }

    /// Sends other members the entries that they are missing.
    pub fn replicate(&self) {
        let receivers = self.state.replica.borrow().receivers();
        receivers.into_iter().for_each(|to| self.replicate_to(to));
    }

    fn replicate_to(&self, to: u64) {
        while !self.state.reads_for.borrow().contains(&to) {
            let (term, window) = {
                let mut replica = self.state.replica.borrow_mut();
                match replica.window(to, ENTRIES_SENT) {
                    Ok(Some(window)) => (replica.term(), window),
                    Ok(None) => return,
                    Err(raft::Purged) => {
                        drop(replica);
                        return self.state.owner.needs_checkpoint(to);
                    }
                }
            };
            let range = window.after.len..window.end;
            let cached: Option<Vec<Entry>> =
                range.clone().map(|index| self.log.cached(index)).collect();
            if let Some(entries) = cached {
                self.send(
                    to,
                    LogMessage::Entries {
                        term,
                        window,
                        entries,
                    },
                );
                continue;
            }
            self.state.reads_for.borrow_mut().insert(to);
            let group = self.clone();
            E::spawn(async move {
                let read = group.log.read(range.clone()).await;
                group.state.reads_for.borrow_mut().remove(&to);
                match read {
                    // A short read means a concurrent purge. A later attempt detects the gap.
                    Ok(entries) if entries.len() as u64 == range.end - range.start => {
                        group.send(
                            to,
                            LogMessage::Entries {
                                term,
                                window,
                                entries,
                            },
                        );
                    }
                    Ok(_) => return,
                    Err(error) => return group.fail(&GroupError::Log(group.id, error)),
                }
                group.replicate_to(to);
            });
        }
    }

    /// Retransmits messages that may have been lost. Must be called periodically.
    pub fn remind(&self) {
        {
            let mut replica = self.state.replica.borrow_mut();
            for to in replica.receivers() {
                if !self.state.owner.is_congested(to) {
                    replica.remind(to);
                }
            }
        }
        self.announce();
        self.fetch();
        self.replicate();
    }

    /// Resets the progress of a member that lost its disk, and with it acknowledged entries.
    /// Returns the number of committed entries, which it must have again before it counts.
    pub fn forget(&self, member: u64) -> u64 {
        self.state.replica.borrow_mut().forget(member);
        self.replicate();
        self.state.replica.borrow().committed()
    }

    /// Number of stored entries by member, including this one, `own_id`. Empty unless it leads.
    pub fn replicated(&self, own_id: u64) -> BTreeMap<u64, u64> {
        let replica = self.state.replica.borrow();
        let all = replica
            .replicated()
            .chain([(own_id, replica.log().end().len)]);
        all.filter(|_| replica.leads()).collect()
    }

    /// Number of committed entries that are durable on this node.
    pub fn durably_committed(&self) -> u64 {
        self.state.replica.borrow().durably_committed()
    }
}
