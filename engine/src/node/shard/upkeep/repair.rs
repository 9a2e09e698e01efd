//! Repairs damaged pages while the shard serves (protocol.md, "Repair of pages").
//!
//! The index knows all of a version but its value. Those that cannot be read here are fetched from
//! the other members and sealed into new pages. The rest of the file follows, and a checkpoint
//! removes it. Nothing is overwritten, so after a crash the damage is merely found again.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::join_all;

use super::garbage::Collector;
use crate::env::task::{spawn, within};
use crate::env::turn::pace;
use crate::error::Error;
use crate::ids::{CoreId, MemberId};
use crate::limits::{REQUEST_BYTES_MAX, STEP_KEYS, WRITE_BYTES};
use crate::mvcc::by_page::ByPage;
use crate::mvcc::pages::{Scan, SealRecord};
use crate::mvcc::{Key, PageId, PageSlot, Version};
use crate::node::cores::message::{
    MakeCheckpoint, PeerMessage, RepairMessage, Values, VersionName,
};
use crate::node::shard::data::ShardData;
use crate::node::shard::verify::scan_value;

/// The delay after a failed repair, which doubles up to the second value.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(60));

/// How long a peer has for its reply, plus a second for each megabyte.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A version that is to leave its page.
type Moving = (Key, Version, PageSlot);

pub(crate) struct Repairer {
    data: Rc<ShardData>,
    /// The unanswered requests, by member and token.
    asked: RefCell<BTreeMap<(MemberId, u64), oneshot::Sender<Values>>>,
}

impl Repairer {
    pub fn new(data: &Rc<ShardData>) -> Self {
        Self {
            data: data.clone(),
            asked: RefCell::default(),
        }
    }

    /// Task that repairs the pages that any read has found damaged.
    pub async fn run(self: Rc<Self>) {
        let pages = self.data.pages();
        let (damage, mut delay) = (pages.damage(), RETRY.0);
        while self.data.context.stopped().is_none() {
            let damaged = damage.pages();
            if damaged.is_empty() {
                delay = RETRY.0;
                damage.grown.notified().await;
                continue;
            }
            let failure = self.repair_pages(&damaged).await.err();
            let left = damage.pages().intersection(&damaged).count();
            let (shard, repaired) = (self.data.id.0, damaged.len() - left);
            if repaired > 0 {
                tracing::info!(shard, pages = repaired, "repaired damaged pages");
            }
            if left > 0 {
                let why = failure.map_or("no sound copy is available".into(), |it| it.to_string());
                tracing::warn!(shard, pages = left, why, "cannot repair damaged pages yet");
                within(delay, damage.grown.notified()).await;
                delay = RETRY.1.min(2 * delay);
            }
        }
    }

    async fn repair_pages(&self, damaged: &BTreeSet<PageId>) -> Result<(), Error> {
        let pages = self.data.pages();
        let mut files: BTreeSet<u32> = damaged.iter().map(|page| page.file).collect();
        for file in &files {
            // A seal in progress has pages that the index does not name yet.
            let _only = self.data.sealing.lock().await;
            pages.close(*file).await;
        }
        // These first, since reads of them fail.
        files = &files - &self.move_out(|page| damaged.contains(&page)).await?;
        if files.is_empty() {
            return Ok(());
        }
        self.move_out(|page| files.contains(&page.file)).await?;
        for file in files.into_iter().filter(|file| !pages.keep_damaged(*file)) {
            pages.retire(file, self.data.begun.get());
        }
        self.data.account();
        self.data
            .context
            .mailbox
            .ask_core(CoreId(0), MakeCheckpoint)
            .await
    }

    /// Moves the versions of the chosen pages to new ones. Returns the files in which some remain.
    async fn move_out(&self, is_chosen: impl Fn(PageId) -> bool) -> Result<BTreeSet<u32>, Error> {
        let slot_of = |version: &Version| version.slot().filter(|slot| is_chosen(slot.page));
        let wants = |version: &Version, _| slot_of(version).is_some();
        let mut versions = ByPage::default();
        while versions.gather(&self.data.store.borrow().index, STEP_KEYS, wants) {
            pace().await;
        }
        let mut stuck = BTreeSet::new();
        while let Some(taken) = { versions.take(&self.data.store.borrow().index, STEP_KEYS) } {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for (key, version) in taken {
                bytes += key.len() + version.value_len();
                batch.extend(slot_of(&version).map(|slot| (key, version, slot)));
                if bytes >= WRITE_BYTES {
                    bytes = 0;
                    stuck.extend(self.reseal(std::mem::take(&mut batch)).await?);
                }
            }
            stuck.extend(self.reseal(batch).await?);
        }
        Ok(stuck)
    }

    /// Seals the versions again. Returns the file of each one whose value nobody has.
    async fn reseal(&self, batch: Vec<Moving>) -> Result<Vec<u32>, Error> {
        pace().await;
        self.data.context.check_running()?;
        let (pages, mut scan) = (self.data.pages(), Scan::default());
        let (mut records, mut lost, mut stuck) = (Vec::new(), Vec::new(), Vec::new());
        for moving in batch {
            match scan.value(&pages, &moving.2).await {
                // The copy lets go of the page.
                Ok(value) => records.push(record(moving, Bytes::copy_from_slice(&value))),
                Err(_) => lost.push(moving),
            }
        }
        let replies = self.ask_peers(&lost).await;
        for (at, moving) in lost.into_iter().enumerate() {
            // A member that has diverged unnoticed must not pass its value on.
            let mut copies = replies.iter().filter_map(|values| values.get(at)?.as_ref());
            match copies.next() {
                Some(one) if one.len() == moving.1.value_len() && copies.all(|it| it == one) => {
                    records.push(record(moving, one.clone()));
                }
                _ => stuck.push(moving.2.page.file),
            }
        }
        let bytes = records.iter().map(|it| it.value.len() as u64).sum();
        let written = async {
            Collector(&self.data).check_rewrite_room(bytes).await?;
            Collector(&self.data).rewrite(records).await
        };
        written
            .await
            .map_err(|error| self.data.page_error(&error))?;
        Ok(stuck)
    }

    /// Asks every connected member for the values, and returns the replies that come in time.
    async fn ask_peers(&self, lost: &[Moving]) -> Vec<Values> {
        let context = &self.data.context;
        if lost.is_empty() || context.alarms.check_not_corrupt().is_err() {
            return Vec::new();
        }
        let name = |(key, version, _): &Moving| (Bytes::copy_from_slice(key), version.revision);
        let bytes = lost.iter().map(|(.., slot)| u64::from(slot.len)).sum();
        let token = context.entropy.next_u64();
        let ask = |member: &MemberId| {
            let (sender, reply) = oneshot::channel();
            let mut asked = self.asked.borrow_mut();
            asked.insert((*member, token), sender);
            let ask = RepairMessage::Ask(lost.iter().map(name).collect());
            (context.peers).send(*member, PeerMessage::Repair(self.data.id, token, ask));
            within(REPLY_TIMEOUT + Duration::from_micros(bytes), reply)
        };
        let members = context.members();
        let others = members.peers.keys().filter(|it| **it != context.member);
        let others = others.filter(|it| !context.peers.connected_for(**it).is_zero());
        let replies = join_all(others.map(ask)).await;
        self.asked.take();
        replies.into_iter().flatten().flatten().collect()
    }

    pub fn receive(self: &Rc<Self>, from: MemberId, token: u64, message: RepairMessage) {
        match message {
            RepairMessage::Ask(names) => spawn(self.clone().send_values(from, token, names)),
            RepairMessage::Reply(values) => {
                let asked = self.asked.borrow_mut().remove(&(from, token));
                drop(asked.map(|sender| sender.send(values)));
            }
        }
    }

    async fn send_values(self: Rc<Self>, to: MemberId, token: u64, names: Vec<VersionName>) {
        let mut scan = Scan::default();
        let (mut values, mut bytes) = (Vec::new(), 0);
        for (key, revision) in names {
            // An unsettled version may be void, and have the name of a valid one.
            let is_settled = revision.main <= self.data.context.order.settled();
            let version =
                (self.data.store.borrow().index.version_of(&key, revision)).map(Cow::into_owned);
            let value = match version.filter(|it| is_settled && !it.is_delete()) {
                Some(it) => scan_value(&self.data, &mut scan, &key, &it)
                    .await
                    .ok()
                    .flatten(),
                None => None,
            };
            bytes += value.as_ref().map_or(0, Bytes::len);
            values.push(value.map(|value| Bytes::copy_from_slice(&value)));
            if bytes >= REQUEST_BYTES_MAX / 2 {
                break;
            }
        }
        let reply = PeerMessage::Repair(self.data.id, token, RepairMessage::Reply(values));
        self.data.context.peers.send(to, reply);
    }
}

fn record((key, version, _): Moving, value: Bytes) -> SealRecord {
    SealRecord {
        key,
        revision: version.revision,
        create_revision: version.create_revision,
        version: version.version,
        lease: version.lease,
        value,
    }
}
