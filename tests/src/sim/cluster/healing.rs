//! Damages the files of a minority, and does for a damaged member what the server does before its
//! cores start (`server/src/healing.rs`). From then on the member is the engine's.

use std::rc::Rc;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::error::Error;
use engine::format::superblock;
use engine::ids::MemberId;
use engine::node::cluster::markers::{JOINING, WENT_BACK_ADVICE};
use server::fatal::UNAVAILABLE_AFTER;

use super::Cluster;
use crate::sim::coverage::Rare;
use crate::sim::member::Member;
use crate::sim::network::Network;
use crate::sim::tasks::{now, sleep, spawn_in, timeout};

/// As in the server: how long a peer tries to confirm its member list, and the pause after that.
const CONFIRMATION_MAX: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Damages a random member, running or not, unless the sound ones would be no majority.
    pub(super) fn damage_any(&self) {
        let member = self.any_member();
        if !self.can_heal(member) {
            return;
        }
        self.book.reach_if(
            self.members()
                .any(|it| it.id != member.id && it.is_wiped.get()),
            Rare::DamagedBesideHealing,
        );
        self.book
            .reach_if(self.sole_leader().is_none(), Rare::DamagedWithoutLeader);
        let kind = self.fate.borrow_mut().below(4);
        if kind > 0 && member.life.get() != 0 {
            self.crash(member, false);
        }
        match kind {
            0..3 => self.flip_bit(member),
            _ => self.remove_file(member),
        }
        member.is_rotten.set(true);
        self.summary.borrow_mut().flipped += 1;
        if member.life.get() == 0 {
            self.start(member);
        }
    }

    /// Whether `member` has a whole store, and the sound members are a majority without it.
    pub(super) fn can_heal(&self, member: &Member) -> bool {
        let unsound = self
            .members()
            .filter(|it| it.id == member.id || !is_sound(it));
        2 * unsound.count() < self.members().count() && has_store(member) && !is_joining(member)
    }

    /// Pages are left alone: a read finds that damage, and peers repair it.
    fn flip_bit(&self, member: &Member) {
        let (disk, mut fate) = (member.disk.borrow().clone(), self.fate.borrow_mut());
        let mut files = disk.contents();
        files.retain(|(path, bytes)| {
            !path.starts_with("pages/") && bytes.iter().any(|byte| *byte != 0)
        });
        let (path, bytes) = &files[fate.index(files.len())];
        // Most of a file is padding, so aim at a byte that is not zero.
        let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        disk.flip_bit(path, fate.pick(&used) as u64, fate.below(8) as u8);
    }

    /// Segments are left to the slips: after a crash, the witness may lack the last one.
    fn remove_file(&self, member: &Member) {
        let disk = member.disk.borrow().clone();
        let mut files = disk.sizes();
        files.retain(|(path, _)| !path.starts_with("wal/"));
        let (path, _) = &files[self.fate.borrow_mut().index(files.len())];
        let dir = path.rsplit_once('/').map_or("", |it| it.0);
        // An injected failure may leave the file where it is.
        let _ = disk.run(async { disk.remove(path).await.and(disk.sync_dir(dir).await) });
    }

    /// Starts the members again that have stopped for damage in their own log, and goes on with
    /// those that have found a quorum.
    pub(super) fn heal_damaged(&self) {
        for member in self.members().filter(|it| it.is_rotten.get()) {
            let is_own = |it: &Error| match it {
                Error::Damaged(what) => what.starts_with("wal/") || what.contains(WENT_BACK_ADVICE),
                _ => false,
            };
            if member.stopped().iter().any(is_own) {
                self.end(member, false);
                self.start(member);
            } else if member.has_found_quorum.take() {
                self.end(member, false);
                member.joins.set(false);
                self.book.reach_if(true, Rare::Healed);
                self.book
                    .reach_if(member.slip.went_back.get(), Rare::WentBack);
                let empty = MemoryDisk::new(self.fate.borrow_mut().bits());
                self.start_on(member, empty);
            }
        }
    }

    /// Restarts the damaged members that still run, so that later phases meet no hidden damage.
    pub(super) fn reveal_damage(&self) {
        for member in self
            .members()
            .filter(|it| it.is_rotten.get() && it.life.get() != 0)
        {
            self.end(member, false);
            self.start(member);
        }
    }
}

/// Whether a start joins the cluster for want of a store, though its flags found one.
pub(super) fn is_due_to_rejoin(member: &Member) -> bool {
    member.is_wiped.get() && !has_store(member)
}

/// Waits until a peer's member list is confirmed by a leader, which `own` cannot help to do.
pub(super) async fn find_quorum(net: &Rc<Network>, own: MemberId) -> bool {
    let began = now();
    while now() < began + UNAVAILABLE_AFTER {
        for peer in net.members.iter().filter(|it| it.id != own) {
            let is_cut = net.cut.borrow().contains(&(peer.id, own));
            let Some(cores) = net.running(peer.id).filter(|_| !is_cut) else {
                continue;
            };
            let asked = async move {
                let listed = timeout(CONFIRMATION_MAX, cores[0].cluster.linearizable_members());
                matches!(listed.await, Ok(Ok(members)) if members.peers.contains_key(&own))
            };
            let answer = timeout(2 * CONFIRMATION_MAX, spawn_in(peer.life.get(), asked));
            if matches!(answer.await, Ok(Ok(true))) {
                return true;
            }
        }
        sleep(RETRY).await;
    }
    false
}

fn has_file(member: &Member, name: &str) -> bool {
    member.disk.borrow().sizes().iter().any(|it| it.0 == name)
}

fn has_store(member: &Member) -> bool {
    has_file(member, superblock::NAME)
}

fn is_joining(member: &Member) -> bool {
    has_file(member, JOINING)
}

/// Whether a member has all the data that the others rely on, even if it is down.
fn is_sound(member: &Member) -> bool {
    !member.is_rotten.get() && !member.is_wiped.get() && has_store(member) && !is_joining(member)
}
