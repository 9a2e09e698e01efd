//! An operator's slips with a member's files: an earlier copy is put back, or files are deleted,
//! shortened or swapped for another store's. The member must then heal, refuse to start, or have
//! lost nothing.
//!
//! A witness may lack the last second before a crash. So the log is touched only after a clean
//! stop, and the witness goes back only once every peer must have seen a later state.

use std::time::Duration;

use engine::env::{MemoryDisk, OpenMode};
use engine::error::Error;
use engine::format::superblock::{self, Superblock};
use engine::format::witness;
use engine::ids::MemberId;
use engine::limits::BLOCK_BYTES;
use engine::node::cluster::markers::JOINING;

use super::lives::is_whole;
use super::{Cluster, ClusterPlan};
use crate::sim::coverage::Rare;
use crate::sim::member::{Files, Member};
use crate::sim::network::OUTSIDE;
use crate::sim::node::SimCore;
use crate::sim::tasks::{spawn_in, spawn_on};

/// Time enough for a member's witness to record its log, and its peers' witnesses that record.
pub(super) const WITNESSED: Duration = Duration::from_secs(4);

/// A member's files at some moment, as a snapshot of its volume has them.
pub(super) struct Copy {
    member: MemberId,
    files: Files,
    /// The count of lost and damaged stores when all peers had seen a later state.
    outdated_at: Option<u64>,
}

impl Cluster {
    /// Takes the next step toward a slip, or makes one.
    pub(super) fn slip(&self, plan: &ClusterPlan) -> Result<(), String> {
        let Some(copy) = self.copy.take() else {
            let member = self.any_member();
            let (member, files) = (member.id, member.disk.borrow().contents());
            let outdated_at = None;
            self.copy.replace(Some(Copy {
                member,
                files,
                outdated_at,
            }));
            return Ok(());
        };
        let Some(member) = self.members().find(|it| it.id == copy.member) else {
            return Ok(());
        };
        let can_heal = self.can_heal(member) && !plan.reconfigures;
        let may_go_back = can_heal && !plan.releases && has_store(&copy.files);
        if may_go_back && copy.outdated_at == Some(self.losses()) {
            self.put_back(member, &copy.files);
        } else if may_go_back && self.fate.borrow_mut().one_in(2) {
            let outdated_at = self.outdate(member)?.then(|| self.losses());
            self.copy.replace(Some(Copy {
                outdated_at,
                ..copy
            }));
        } else {
            self.alter_part(member, &copy.files, can_heal)?;
            self.copy.replace(Some(copy));
        }
        Ok(())
    }

    /// Counts the stores that were lost or damaged, and so may have forgotten their peers.
    fn losses(&self) -> u64 {
        let summary = self.summary.borrow();
        summary.wiped + summary.flipped
    }

    /// Lets all peers see a new run of `member`. Returns false if a fault may have hidden it.
    fn outdate(&self, member: &Member) -> Result<bool, String> {
        self.net.cut.borrow_mut().clear();
        self.resume_hosts();
        if member.life.get() != 0 {
            self.crash(member, false);
        }
        self.start_all();
        let is_calm = || {
            let is_sound = |it: &Member| it.serves.get() && is_whole(it) && !it.disk_fails.get();
            self.members().all(is_sound)
        };
        let lives = || Vec::from_iter(self.members().map(|it| it.life.get()));
        if !self.pass_until(10 * self.election_timeout(), is_calm)? {
            return Ok(false);
        }
        let before = lives();
        let are_witnessed = self
            .members()
            .all(|it| has_witness(&it.disk.borrow().contents()));
        self.pass(WITNESSED * self.settings.get().stretch())?;
        Ok(are_witnessed && is_calm() && lives() == before)
    }

    /// Puts back all of the `files`, or the witness with the log.
    fn put_back(&self, member: &Member, files: &Files) {
        if member.life.get() != 0 {
            self.crash(member, self.fate.borrow_mut().one_in(2));
        }
        let mut now = member.disk.borrow().contents();
        let all = [&[""][..], &[""], &["wal/", witness::NAME, superblock::NAME]];
        for part in self.fate.borrow_mut().pick(&all) {
            swap(&mut now, part, files);
        }
        (self.net.votes.borrow_mut()).forget(member.id, std::iter::empty());
        member.slip.went_back.set(true);
        member.slip.owed.take();
        member.slip.undo.take();
        member.is_rotten.set(true);
        self.summary.borrow_mut().flipped += 1;
        self.start_with(member, &now);
    }

    /// Changes some of the files. The member heals if it `may_heal`, or the operator undoes it.
    fn alter_part(&self, member: &Member, copy: &Files, may_heal: bool) -> Result<(), String> {
        let is_sound = !member.is_rotten.get() && member.slip.undo.borrow().is_none();
        if !is_sound || member.disk_fails.get() || member.needs_power_cycle.get() {
            return Ok(());
        }
        let is_exact = self.stop_cleanly(member)?;
        let mut files = member.disk.borrow().contents();
        if !has_witness(&files) {
            self.start(member);
            return Ok(());
        }
        if may_heal && self.can_heal(member) && self.fate.borrow_mut().one_in(2) {
            member.is_rotten.set(true);
            self.summary.borrow_mut().flipped += 1;
        } else {
            member.slip.undo.replace(Some(files.clone()));
        }
        let other = self.any_other(member).map(|it| it.disk.borrow().contents());
        let sources = [
            copy,
            &member.slip.former.borrow(),
            &other.unwrap_or_default(),
        ];
        let knew_members = joins_known_members(&files);
        self.alter(&mut files, sources, is_exact);
        if knew_members && !joins_known_members(&files) {
            member.slip.forgot_joining.set(true);
        }
        self.start_with(member, &files);
        Ok(())
    }

    /// Changes one file or directory of `files`, perhaps to what one of the `sources` has. The log
    /// stays unless the witness `is_exact`.
    fn alter(&self, files: &mut Files, sources: [&Files; 3], is_exact: bool) {
        let mut fate = self.fate.borrow_mut();
        let names = files.iter().map(|it| &it.0[..]);
        let mut parts = Vec::from_iter(names.chain(["wal/", "wal/", "pages/", "checkpoint/"]));
        parts.retain(|it| is_exact || !it.starts_with("wal/"));
        let part = fate.pick(&parts).to_owned();
        let is_record = [witness::NAME, superblock::NAME].contains(&&part[..]);
        let source = fate.pick(&sources);
        let chosen = files.iter_mut().filter(|it| it.0.starts_with(&part));
        match fate.below(5) {
            0 => chosen.for_each(|(_, bytes)| bytes.truncate(any_block(bytes, fate.bits()))),
            1 if part.starts_with("wal/") => chosen.for_each(|(_, bytes)| {
                let from = any_block(bytes, fate.bits());
                bytes[from..].fill(0);
            }),
            2 | 3 if !is_record && !has_other_pages(files, source, &part) => {
                swap(files, &part, source);
            }
            _ => swap(files, &part, &Files::new()),
        }
    }

    /// Stops the member as a signal does, or else kills it. Returns whether the stop was clean.
    pub(super) fn stop_cleanly(&self, member: &Member) -> Result<bool, String> {
        let is_quick = self.settings.get().stretch() == 1 && !member.is_wiped.get();
        let Some(cores) = self.net.serving(member.id).filter(|_| is_quick) else {
            if member.life.get() != 0 {
                self.crash(member, false);
            }
            return Ok(false);
        };
        self.resume_hosts();
        self.collect_counts(member);
        let shards = cores.iter().flat_map(|core| core.owned());
        let owed = shards.map(|it| (it.id, it.group.last_secured()));
        member.slip.owed.replace(owed.collect());
        member.serves.set(false);
        member.cores.take();
        let stop = |(at, core): (usize, &SimCore)| {
            let core = core.clone();
            spawn_on(member.life.get(), at, async move { core.stop().await })
        };
        let stops = Vec::from_iter(cores.iter().enumerate().map(stop));
        drop(cores);
        self.drive(
            "a stop",
            spawn_in(OUTSIDE, futures::future::join_all(stops)),
        )?;
        self.end(member, self.fate.borrow_mut().one_in(2));
        Ok(true)
    }

    /// Starts a stopped member on a disk with these `files`.
    pub(super) fn start_with(&self, member: &Member, files: &Files) {
        let disk = MemoryDisk::new(self.fate.borrow_mut().bits());
        let pages = (0..self.shards()).map(|shard| format!("pages/{shard}"));
        let lanes = files
            .iter()
            .filter_map(|it| Some(it.0.rsplit_once('/')?.0.to_owned()));
        let dirs = ["", "checkpoint", "wal", "pages"].map(str::to_owned);
        let dirs = Vec::from_iter(dirs.into_iter().chain(pages).chain(lanes));
        let written = disk.run(async {
            for dir in &dirs[1..] {
                disk.make_dir(dir).await?;
            }
            for (path, bytes) in files {
                let file = disk.open(path, OpenMode::CREATE).await?;
                if !bytes.is_empty() {
                    file.write_pieces(0, vec![bytes.clone().into()]).await?;
                }
                file.sync().await?;
            }
            for dir in &dirs {
                disk.sync_dir(dir).await?;
            }
            std::io::Result::Ok(())
        });
        assert!(matches!(written, Some(Ok(()))), "{written:?}");
        member.disk.replace(disk);
        self.summary.borrow_mut().slips += 1;
        self.start(member);
    }

    /// Gives the members that have refused to start their files back.
    pub(super) fn undo_slips(&self) {
        for member in self
            .net
            .members
            .iter()
            .filter(|it| it.slip.is_refused.take())
        {
            self.book.reach_if(true, Rare::SlipRefused);
            self.end(member, false);
            let files = member.slip.undo.take();
            self.start_with(member, &files.expect("only a slip is undone"));
        }
    }

    /// Gives `--initial-cluster-state existing` to the members that a slip made ask for it.
    pub(super) fn confirm_joins(&self) {
        for member in self.members() {
            let is_asking = |it: &Error| matches!(it, Error::Identity(_));
            if member.stopped().iter().any(is_asking) && member.slip.forgot_joining.take() {
                self.book.reach_if(true, Rare::SlipRefused);
                self.end(member, false);
                member.joins.set(true);
                self.start(member);
            }
        }
    }
}

/// Checks that a member that has started has the entries with which it stopped.
pub(super) fn check_start(member: &Member, cores: &[SimCore]) -> Result<(), String> {
    member.slip.undo.take();
    for (id, owed) in member.slip.owed.take() {
        let mut shards = cores.iter().flat_map(|core| core.owned());
        if shards.any(|it| it.id == id && it.group.log().last() < owed) {
            return Err(format!(
                "node {} started without entry {owed:?} of log {id}",
                member.id
            ));
        }
    }
    Ok(())
}

/// Replaces the files whose paths begin with `part` by those of `source`.
fn swap(files: &mut Files, part: &str, source: &Files) {
    files.retain(|it| !it.0.starts_with(part));
    files.extend(source.iter().filter(|it| it.0.starts_with(part)).cloned());
}

/// The offset of a block of `bytes`, no later than the end of what is not zero.
fn any_block(bytes: &[u8], random: u64) -> usize {
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    random as usize % (used / BLOCK_BYTES + 1) * BLOCK_BYTES
}

/// Whether a page file of `source` in `part` begins like that of `files` and goes on differently,
/// or is the same store's and was written anew. Only a read finds that, and peers repair it.
fn has_other_pages(files: &Files, source: &Files, part: &str) -> bool {
    let pages = source
        .iter()
        .filter(|it| it.0.starts_with(part) && it.0.starts_with("pages/"));
    pages.into_iter().any(|(path, theirs)| {
        let own = files
            .iter()
            .find(|it| it.0 == *path)
            .map_or(&[][..], |it| &it.1);
        let owner = |bytes| engine::format::page::PageHead::owner(bytes);
        owner(theirs).is_none_or(|it| Some(it) == owner(own)) && !own.starts_with(theirs)
    })
}

fn superblock_of(files: &Files) -> Option<Superblock> {
    let (name, image) = files.iter().find(|it| it.0 == superblock::NAME)?;
    Superblock::decode(name, image).ok()
}

pub(super) fn has_witness(files: &Files) -> bool {
    superblock_of(files).is_some_and(|it| it.has_witness)
}

/// Whether `files` have a `JOINING` marker that lists the cluster's members.
fn joins_known_members(files: &Files) -> bool {
    files.iter().any(|it| it.0 == JOINING && !it.1.is_empty())
}

/// Whether `files` are those of a member that takes itself for whole.
fn has_store(files: &Files) -> bool {
    superblock_of(files).is_some() && files.iter().all(|it| it.0 != JOINING)
}
