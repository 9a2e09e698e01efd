//! Starts and crashes nodes, and injects cluster faults.

use std::rc::Rc;

use engine::env::MemoryDisk;
use engine::error::Error;
use engine::format::identity::Identity;
use engine::group::types::{Peer, majority};
use engine::ids::{MemberId, ShardId, StoreId};
use engine::node::startup::BootError;

use super::settings::delay_syncs;
use super::{Cluster, ClusterPlan, healing, logged_members, slips};
use crate::sim::boot::boot;
use crate::sim::links;
use crate::sim::member::Member;
use crate::sim::node::{self, SimCore};
use crate::sim::tasks::spawn_in;

impl Cluster {
    pub(super) fn start_all(&self) {
        let dead = self.members().filter(|it| it.life.get() == 0);
        dead.for_each(|member| self.start(member));
    }

    pub(super) fn start(&self, member: &Member) {
        assert_eq!(member.life.get(), 0, "two processes would share a disk");
        self.lives.set(self.lives.get() + 1);
        let life = self.lives.get();
        member.life.set(life);
        let (id, net) = (member.id, self.net.clone());
        let mut options = node::options(&self.shape);
        (options.cores, options.lanes) = member.executors.get();
        options.identity = Identity::new(7, id.0).with_store(StoreId(life as u32));
        let all = member.named.borrow().clone();
        let all = all.unwrap_or_else(|| self.members().map(|other| other.id).collect());
        let others = all.into_iter().filter(|other| *other != id);
        // Each member publishes its own client URLs.
        options.others = others.map(|other| (other, named(other))).collect();
        options.peer = Peer {
            client_urls: vec![id.to_string()],
            level: member.level.get(),
            ..named(id)
        };
        let joins = member.joins.get() || healing::is_due_to_rejoin(member);
        options.learners.extend(joins.then_some(id));
        let book = self.book.clone();
        if let Some(bytes) = member.volume_bytes.get() {
            member.disk.borrow().set_capacity(bytes);
        }
        options.joins_existing = joins;
        options.is_reduced = self.forces.take();
        options.limits.kept_log_bytes = self.kept_log_bytes.get();
        options.limits.checks = self.checks.get();
        options.limits.checkpoints_leases = self.checkpoints_leases.get();
        let settings = self.settings.get();
        settings.apply(&mut options);
        delay_syncs(member);
        drop(spawn_in(life, async move {
            let limits = settings.server_limits();
            let started = boot(&net, options, settings.window, settings.quota_bytes, limits).await;
            let member = net.member(id).expect("it is a member");
            let cores = match started {
                Ok(cores) => cores,
                Err(_) if member.slip.undo.borrow().is_some() => {
                    return member.slip.is_refused.set(true);
                }
                // The operator makes room and starts it again.
                Err(error)
                    if ["space", "memory"]
                        .iter()
                        .any(|it| error.to_string().contains(it)) =>
                {
                    return member.has_failed.set(true);
                }
                Err(BootError::Outdated(_)) => return member.is_outdated.set(true),
                Err(_) if member.disk_fails.get() => return member.has_failed.set(true),
                Err(_) if member.is_rotten.get() => {
                    return match healing::find_quorum(&net, id).await {
                        true => member.has_found_quorum.set(true),
                        false => member.has_failed.set(true),
                    };
                }
                Err(error) => {
                    return book.check(Err(format!("node {id} did not start: {error}")));
                }
            };
            book.check(slips::check_start(member, &cores));
            match cores[0].cluster.catch_up().await {
                Ok(()) if member.slip.went_back.get() => {
                    book.check(Err(format!(
                        "node {id} serves on an older copy of its files"
                    )));
                }
                Ok(()) => {
                    member.serves.set(true);
                    member.is_wiped.set(false);
                }
                Err(_) if member.disk_fails.get() => member.has_failed.set(true),
                Err(Error::Identity(_)) if member.slip.forgot_joining.get() => {}
                Err(error) => book.check(Err(format!("node {id} stopped: {error}"))),
            }
        }));
    }

    /// Kills the process. With `power`, the disk also loses its unsynced writes.
    pub(super) fn crash(&self, member: &Member, power: bool) {
        self.summary.borrow_mut().crashes += 1;
        self.end(member, power);
    }

    /// As [`Cluster::crash`] but not counted, for a node that stopped by itself.
    pub(super) fn end(&self, member: &Member, power: bool) {
        self.executor.kill(member.life.replace(0));
        self.collect_counts(member);
        member.forget_process();
        if !power {
            // Its host closes the connections.
            self.members()
                .for_each(|other| links::redial(&self.net, other.id, member.id));
        }
        let disk = member.disk.borrow();
        if power || member.needs_power_cycle.get() {
            disk.crash();
        } else {
            while disk.step() {}
        }
    }

    /// Adds the counters of a member's process to the summary, before they end with it.
    pub(super) fn collect_counts(&self, member: &Member) {
        let mut summary = self.summary.borrow_mut();
        for core in member.cores.borrow().iter().flat_map(|cores| cores.iter()) {
            summary.voids += core.context().counts.voided.get();
            summary.recycled += core.lane().map_or(0, |lane| lane.stats().recycled);
            summary.compared += core.context().counts.checks.agreed.get();
            summary.multi_part += core.context().counts.multi_part.get();
        }
    }

    /// The fault budget: a member's data may be damaged only while all others have theirs, and are
    /// a quorum without it, whatever becomes of a membership change that has begun.
    pub(super) fn can_lose(&self, member: &Member) -> bool {
        let mut others = self.members().filter(|it| it.id != member.id).peekable();
        self.changing.borrow().is_none()
            && others.peek().is_some()
            && others.all(is_whole)
            && self.members().all(|it| self.has_voter_to_spare(it))
    }

    /// Whether every voter set that a running member knows of has a quorum without any one voter.
    /// Voters that have left do not count: a restart can make a member forget their removal.
    fn has_voter_to_spare(&self, member: &Member) -> bool {
        member.cores.borrow().as_ref().is_none_or(|cores| {
            let members = logged_members(cores);
            members.voters.iter().all(|voters| {
                let there = self.members().filter(|it| voters.contains(&it.id));
                there.count() > majority(voters.len())
            })
        })
    }

    /// Starts a stopped member on an empty disk.
    pub(super) fn replace_disk(&self, member: &Member, seed: u64) {
        member.joins.set(true);
        self.start_on(member, MemoryDisk::new(seed));
    }

    /// The same with the flags that the member has.
    pub(super) fn start_on(&self, member: &Member, empty: MemoryDisk) {
        let running = self.members().filter_map(|it| self.net.running(it.id));
        let shards = Vec::from_iter(running).into_iter().flat_map(|cores| {
            let shards = cores.iter().flat_map(|core| core.owned());
            Vec::from_iter(shards.map(|it| (it.id, it.group.committed_index())))
        });
        self.net.votes.borrow_mut().forget(member.id, shards);
        member.is_wiped.set(true);
        member.is_rotten.set(false);
        member.named.take();
        member.slip.went_back.set(false);
        member.slip.forgot_joining.set(false);
        member.slip.undo.take();
        member.slip.owed.take();
        member
            .slip
            .former
            .replace(member.disk.replace(empty).contents());
        self.summary.borrow_mut().wiped += 1;
        self.start(member);
    }

    pub(super) fn fault(&self, plan: &ClusterPlan) {
        let mut fate = self.fate.borrow_mut();
        let members: Vec<&Member> = self.members().collect();
        let one = &members[fate.below(members.len() as u64) as usize];
        // Faults of the leader matter most.
        let leader = self.net.choose(true).filter(|_| fate.one_in(3));
        let leads = |it: &&&Member| {
            leader
                .as_ref()
                .is_some_and(|(life, _)| *life == it.life.get())
        };
        let one = members.iter().find(leads).unwrap_or(one);
        let other = &members[fate.below(members.len() as u64) as usize];
        match fate.below(14) {
            0..4 if !plan.crashes => self.start_all(),
            4..7 if !plan.partitions => self.start_all(),
            10..13 if !plan.loses_disks => self.start_all(),
            kind @ 10..13 if (kind == 10 || plan.reconfigures) && self.can_lose(one) => {
                if one.life.get() != 0 {
                    self.crash(one, true);
                }
                self.replace_disk(one, fate.bits());
            }
            0..3 if one.life.get() != 0 => self.crash(one, fate.one_in(2)),
            3 => {
                // Power loss on every node.
                let alive = members.iter().filter(|member| member.life.get() != 0);
                alive.for_each(|member| self.crash(member, true));
                self.start_all();
            }
            4 | 5 => {
                self.summary.borrow_mut().cuts += 1;
                let all = members.iter().map(|member| member.id);
                let mut cut = self.net.cut.borrow_mut();
                cut.extend(all.flat_map(|to| [(one.id, to), (to, one.id)]));
            }
            6 => {
                self.summary.borrow_mut().cuts += 1;
                self.net.cut.borrow_mut().insert((one.id, other.id));
            }
            7 | 8 => self.net.cut.borrow_mut().clear(),
            _ => self.start_all(),
        }
    }

    /// Lets one log of a member fall behind its others, or lets all catch up.
    pub(super) fn starve_log(&self) {
        let member = self.any_member().id;
        let mut fate = self.fate.borrow_mut();
        let shard = ShardId(fate.below(self.shape.shards.unwrap_or(1).into()) as u16);
        let mut starved = self.net.starved.borrow_mut();
        if fate.one_in(4) {
            starved.clear();
        }
        // With more than one for each log, a cluster of three would commit nothing.
        starved.retain(|(_, other)| *other != shard);
        starved.insert((member, shard));
        self.summary.borrow_mut().starved += 1;
    }

    /// Restarts the members that have copied another's checkpoint.
    pub(super) fn start_replaced(&self) {
        for member in &self.net.members {
            if member.stopped().contains(&Error::Replaced) {
                let is_installing =
                    |cores: &Rc<Vec<SimCore>>| cores[0].context().counts.is_installing.get();
                assert!(member.cores.borrow().as_ref().is_some_and(is_installing));
                self.end(member, false);
                self.summary.borrow_mut().replaced += 1;
                self.start(member);
            }
        }
    }
}

pub(super) fn named(id: MemberId) -> Peer {
    Peer {
        name: id.to_string(),
        peer_urls: vec![id.to_string()],
        client_urls: Vec::new(),
        level: 0,
    }
}

/// Whether a member is running and has all the data that the others rely on.
pub(super) fn is_whole(member: &Member) -> bool {
    let cores = member.cores.borrow();
    let is_whole = |cores: &Rc<Vec<SimCore>>| cores[0].context().status.is_recovered();
    !member.is_wiped.get() && !member.is_rotten.get() && cores.as_ref().is_some_and(is_whole)
}
