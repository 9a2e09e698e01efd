//! Faults of one part of a member that otherwise runs: its disk, a core or a connection hangs.
//! [`Cluster::resume_hosts`] ends them.

use std::time::Duration;

use engine::ids::{CoreId, MemberId};
use engine::node::cores::message::PeerMessage;

use super::Cluster;
use super::settings::SMALL_QUEUE_BYTES;
use crate::sim::links;
use crate::sim::member::{CORES_MAX, Member};
use crate::sim::network::Connection;
use crate::sim::tasks::{self, spawn_on};

/// Heartbeats that the server's backup thread sends for a leader whose core 0 is stuck.
const BACKUP_HEARTBEATS: u32 = 100;

impl Cluster {
    /// Hangs a random part of a random member, often after ending the earlier hangs.
    pub(super) fn hang_any_part(&self) -> Result<(), String> {
        if !self.fate.borrow_mut().one_in(3) {
            self.resume_hosts();
        }
        let leader = self.sole_leader();
        let leader = leader.filter(|_| self.fate.borrow_mut().one_in(2));
        let member = leader.unwrap_or_else(|| self.any_member());
        let kind = self.fate.borrow_mut().below(5);
        match (kind, self.any_other(member)) {
            (0, _) => {
                self.hang_disk(member);
                self.fill_lane(self.any_shard())?;
            }
            (1, _) => self.stop_core(member, self.any_core(member)),
            (2, Some(other)) => self.stall_any_connection(member, other),
            (3, Some(other)) => self.refuse_connections(member, other, self.any_core(other)),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn hang_disk(&self, member: &Member) {
        self.summary.borrow_mut().hangs += 1;
        member.disk_hangs.set(true);
    }

    /// Sends the leader more for `shard` than a small lane can queue, in several batches.
    pub(super) fn fill_lane(&self, shard: u16) -> Result<(), String> {
        let Some(leader) = self.sole_leader() else {
            return Ok(());
        };
        for _ in 0..6 {
            self.send(leader, self.put_to(shard, SMALL_QUEUE_BYTES / 2));
            self.pass(Duration::from_millis(5) + self.commit_time())?;
        }
        Ok(())
    }

    pub(super) fn stop_core(&self, member: &Member, core: usize) {
        let Some(cores) = member.cores.borrow().clone() else {
            return;
        };
        self.summary.borrow_mut().hangs += 1;
        self.executor.stop_core(member.life.get(), core);
        let context = cores[0].context().clone();
        let pulse @ (term, _) = context.status.pulse();
        if core > 0 || term == 0 {
            return;
        }
        let others = self.members().map(|it| it.id).filter(|id| *id != member.id);
        let others: Vec<MemberId> = others.collect();
        // The backup thread is none of the cores.
        drop(spawn_on(member.life.get(), CORES_MAX, async move {
            for _ in 0..BACKUP_HEARTBEATS {
                tasks::sleep(context.timing.heartbeat()).await;
                if context.status.pulse() != pulse {
                    return;
                }
                for other in &others {
                    context.peers.send(*other, PeerMessage::heartbeat(term));
                }
            }
        }));
    }

    pub(super) fn stall_any_connection(&self, one: &Member, other: &Member) {
        let core = self.any_core(other);
        let is_urgent = self.fate.borrow_mut().one_in(3);
        self.stall_connection(one, other, core, is_urgent);
    }

    pub(super) fn stall_connections_of(&self, member: &Member, core: usize, is_urgent: bool) {
        for other in self.members().filter(|other| other.id != member.id) {
            self.stall_connection(member, other, core, is_urgent);
        }
    }

    pub(super) fn stall_connection(
        &self,
        one: &Member,
        other: &Member,
        core: usize,
        is_urgent: bool,
    ) {
        self.summary.borrow_mut().hangs += 1;
        let connection = Connection::new(one.id, other.id, CoreId(core as u16), is_urgent);
        self.net.stalled.borrow_mut().entry(connection).or_default();
    }

    /// Resets the connections between `core` of two members, which then cannot open new ones.
    pub(super) fn refuse_connections(&self, one: &Member, other: &Member, core: usize) {
        let both =
            [false, true].map(|it| Connection::new(one.id, other.id, CoreId(core as u16), it));
        self.net.refused.borrow_mut().extend(both);
        links::redial(&self.net, one.id, other.id);
        links::redial(&self.net, other.id, one.id);
    }

    pub(super) fn any_core(&self, member: &Member) -> usize {
        self.fate.borrow_mut().index(member.core_count().max(1))
    }

    pub(super) fn any_shard(&self) -> u16 {
        self.fate.borrow_mut().below(self.shards().into()) as u16
    }
}
