//! Moves members between the previous release and this one without checking the cluster's state,
//! as a careless operator would. A member that is too old must report that before accepting any
//! data; it is then restarted as this release.

use engine::error::Error;
use engine::level::{LEVEL, OLDEST};
use engine::request::ChangeMembers;

use super::Cluster;
use crate::sim::tasks::spawn_in;

impl Cluster {
    /// Restarts one member at the target release, which sometimes flips. A downgrade is requested
    /// first, but its result is ignored.
    pub(super) fn change_releases(&self) {
        let mut fate = self.fate.borrow_mut();
        if fate.one_in(4) {
            let (wanted, change) = match self.wanted.get() {
                OLDEST => (LEVEL, 0),
                _ => (OLDEST, OLDEST),
            };
            self.wanted.set(wanted);
            if let Some((life, cores)) = self.net.choose(true) {
                let change = ChangeMembers::Downgrade(change);
                let asked = async move { cores[0].cluster.change_members(change).await };
                drop(spawn_in(life, asked));
            }
        }
        let wanted = self.wanted.get();
        let other = self.members().find(|it| it.level.get() != wanted);
        if let Some(member) = other.filter(|_| !fate.one_in(4)) {
            if member.life.get() != 0 {
                self.crash(member, fate.one_in(2));
            }
            member.level.set(wanted);
            self.start(member);
        }
    }

    /// Restarts outdated members as this release.
    pub(super) fn renew_outdated(&self) {
        for member in &self.net.members {
            let is_of_level = |error: &Error| matches!(error, Error::Outdated(_));
            let is_outdated = member.stopped().iter().any(is_of_level);
            if member.is_outdated.replace(false) || is_outdated {
                self.end(member, false);
                self.summary.borrow_mut().outdated += 1;
                member.level.set(LEVEL);
                self.start(member);
            }
        }
    }

    /// Records the cluster level that the leader reports.
    pub(super) fn note_level(&self, level: u16) {
        if self.level.replace(level) != level {
            self.summary.borrow_mut().levels += 1;
        }
    }
}
