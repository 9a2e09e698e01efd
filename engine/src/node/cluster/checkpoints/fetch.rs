//! Fetches another member's checkpoint.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt};

use crate::env::activity::Activity;
use crate::env::raft_runtime::Instant;
use crate::env::task::{sleep, spawn_as, within};
use crate::error::{Class, Error};
use crate::format::checkpoint::{FileImage, Footer};
use crate::format::fault::Fault;
use crate::format::identity::Identity;
use crate::format::manifest::{Manifest, ShardImage};
use crate::format::page::PageLocation;
use crate::ids::{MemberId, ShardId};
use crate::limits::{BLOCK_BYTES, DOCUMENT_BYTES_MAX};
use crate::memory::Pressure;
use crate::mvcc::checkpoint::{load_manifest, manifest_path};
use crate::mvcc::pages;
use crate::node::cluster::checkpoints::Checkpoints;
use crate::node::cluster::install::error::FetchError;
use crate::node::cluster::install::fetched::Fetched;
use crate::node::cluster::install::files::{IncomingFile, IndexRewriter, PageRewriter, Rewriter};
use crate::node::cluster::install::merge::{covered_len, merge};
use crate::node::cluster::install::{PART_BYTES, adopt};
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::message::peer_requests::PeerRequests;
use crate::node::cores::message::{CheckpointFile, PeerMessage};
use crate::node::cores::transfers::Outcome;

/// A part is asked for again after this long, and given up after this many requests in a row that
/// got no word from the peer.
const PART_TIMEOUT: Duration = Duration::from_secs(2);
const TRIES: usize = 15;

/// Attempts when another member offers a checkpoint or has become the leader. Its log may do, and
/// the unresponsive one may have left the cluster.
const TRIES_BESIDE_ANOTHER: usize = 3;

/// Maximum backoff doublings after a checkpoint did not fit (about a minute).
const FULL_TRIES_MAX: u32 = 5;

/// About what a version takes in memory beyond its size in an index file.
const VERSION_BYTES: u64 = 32;

/// Size of a write. A virtio disk takes 254 pages in one request, and would count a MiB as two.
const DEVICE_REQUEST_BYTES: usize = 254 * BLOCK_BYTES;

/// Part requests in flight per file.
const PARTS_AHEAD: usize = 4;

/// Page files fetched concurrently. With only one, the two disks would wait for each other.
const FILES_AT_ONCE: usize = 2;

/// The progress is saved after a page file, if it has grown by this much.
const SAVE_BYTES: u64 = 4 << 20;

type Copied = RefCell<Fetched>;

/// Identifies a peer's checkpoint and the process serving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    generation: u64,
    run: u64,
}

/// The checkpoint that is being copied.
struct Source<'a> {
    member: MemberId,
    version: Version,
    shards: Vec<ShardImage>,
    /// The sender's identity in the files, which is replaced with `owner`.
    identity: Identity,
    owner: Identity,
    copied: &'a Copied,
}

pub(crate) struct Fetcher {
    local: Rc<LocalMember>,
    checkpoints: Rc<Checkpoints>,
    requests: Rc<PeerRequests>,
    is_running: Cell<bool>,
    /// The last peer that sent `NeedsCheckpoint`.
    next_source: Cell<Option<MemberId>>,
    /// When it did. A leader repeats it at each heartbeat.
    offered_at: Cell<Option<Instant>>,
    /// Consecutive attempts that failed for lack of disk space or memory.
    full_tries: Cell<u32>,
    /// Replies to any request for a part. While they come, the peer is alive and the link moves.
    replies: Cell<u64>,
    /// What the previous process had fetched, until it is used or removed.
    inherited: Cell<Option<Fetched>>,
    /// Bytes of pages that were fetched since the progress was saved.
    unsaved: Cell<u64>,
    /// The size of the last checkpoint that was fetched, as far as that became known.
    copy_bytes: Cell<u64>,
    /// The last fetch ran out of disk space.
    lacks_space: Cell<bool>,
}

impl Fetcher {
    pub fn new(
        local: &Rc<LocalMember>,
        checkpoints: &Rc<Checkpoints>,
        requests: &Rc<PeerRequests>,
        inherited: Option<Fetched>,
    ) -> Self {
        Self {
            local: local.clone(),
            checkpoints: checkpoints.clone(),
            requests: requests.clone(),
            is_running: Cell::new(false),
            next_source: Cell::new(None),
            offered_at: Cell::new(None),
            full_tries: Cell::new(0),
            replies: Cell::new(0),
            inherited: Cell::new(inherited),
            unsaved: Cell::new(0),
            copy_bytes: Cell::new(0),
            lacks_space: Cell::new(false),
        }
    }

    /// Removes what the previous process had fetched, once the log has made that needless.
    pub async fn discard_inherited(&self) {
        if self.inherited.take().is_some() && !self.is_running.replace(true) {
            self.clear().await;
            self.is_running.set(false);
        }
    }

    /// Frees the disk space of an incomplete copy.
    async fn clear(&self) {
        if let Err(fault) = adopt::clear(&self.local.disk, self.local.context.shards).await {
            tracing::warn!(error = %fault, "failed to remove partial checkpoint");
        }
    }

    pub fn note_reply(&self) {
        self.replies.update(|count| count + 1);
    }

    /// Handles `NeedsCheckpoint`.
    pub fn on_offer(self: &Rc<Self>, from: MemberId) {
        self.offered_at.set(Some(Instant::current()));
        self.start(from);
    }

    pub fn is_needed(&self) -> bool {
        let timeout = self.local.context.timing.election();
        self.offered_at
            .get()
            .is_some_and(|at| at.elapsed() < timeout)
    }

    /// The size of the copy that this member needs, if its disk had no room for it.
    pub fn lacked_space(&self) -> Option<u64> {
        (self.lacks_space.get() && self.is_needed()).then(|| self.copy_bytes.get())
    }

    /// Starts fetching the checkpoint of `from`, whose log no longer has the entries this member
    /// needs.
    pub fn start(self: &Rc<Self>, from: MemberId) {
        self.next_source.set(Some(from));
        if self.is_running.replace(true) {
            return;
        }
        let this = self.clone();
        spawn_as(Activity::Copy, async move {
            let others = this.local.context.members().last_voters();
            let others = others.into_iter();
            let others = others.filter(|member| ![from, this.local.about.member].contains(member));
            let mut doublings = 0;
            for from in [from].into_iter().chain(others) {
                let error = match this.copy_or_clear(from).await {
                    // `is_running` stays set, so no other fetch starts before the restart.
                    Ok(()) => return this.local.context.stop(&Error::Replaced),
                    Err(error) => error,
                };
                let is_theirs = matches!(
                    error,
                    FetchError::Fault(Fault::Corrupt { .. }) | FetchError::Unreadable
                );
                if is_theirs {
                    // Another member may have an undamaged checkpoint.
                    continue;
                }
                match error.own_fault() {
                    Some(fault) if fault.class() == Class::Fatal => {
                        return this.local.context.stop(&fault.clone().into());
                    }
                    Some(_) => doublings = FULL_TRIES_MAX,
                    None if error == FetchError::NoMemory => doublings = 2,
                    None if error == FetchError::Silence && this.has_other_source(from) => {
                        return this.is_running.set(false);
                    }
                    None => {}
                }
                break;
            }
            this.back_off_fetch(doublings).await;
        });
    }

    /// Delays the next fetch. Backs off exponentially while the checkpoint does not fit, because
    /// each attempt wastes the peer's I/O.
    async fn back_off_fetch(&self, doublings: u32) {
        let tries = (self.full_tries.get() + 1).min(doublings);
        self.full_tries.set(tries);
        sleep(PART_TIMEOUT * (1 << tries)).await;
        self.is_running.set(false);
    }

    /// Fetches a member's checkpoint, removing the partial files on failure.
    async fn copy_or_clear(&self, from: MemberId) -> Result<(), FetchError> {
        let (from_id, from_name) = (format!("{from:x}"), self.local.member_name(from));
        let cause = match self.local.context.index_memory.is_exhausted() {
            true => "no memory for more log entries",
            false => "required log entries were purged",
        };
        tracing::warn!(from = from_id, from_name, "{cause}; fetching checkpoint");
        self.local.context.counts.is_installing.set(true);
        let copied = self.copy_and_count(from).await;
        self.local.context.counts.is_installing.set(copied.is_ok());
        let fault = copied.as_ref().err().and_then(FetchError::own_fault);
        self.lacks_space
            .set(matches!(fault, Some(Fault::NoSpace { .. })));
        match copied {
            Ok(settled) => {
                tracing::warn!(settled, "checkpoint fetched; restarting to install it");
                Ok(())
            }
            Err(error) => {
                tracing::warn!(
                    from = from_id,
                    from_name,
                    %error,
                    needed_bytes = self.lacks_space.get().then(|| self.copy_bytes.get()),
                    "failed to fetch checkpoint"
                );
                self.clear().await;
                Err(error)
            }
        }
    }

    /// Fetches a member's checkpoint and records the outcome in the metrics of both members.
    async fn copy_and_count(&self, from: MemberId) -> Result<i64, FetchError> {
        let clock = &self.local.context.clock;
        let received = &self.local.context.counts.checkpoints_received;
        received.borrow_mut().note_activity(from, clock.now_ns());
        let copied = self.copy_checkpoint(from).await;
        let outcome = match &copied {
            Ok(_) => Outcome::Copied,
            Err(FetchError::Known) => Outcome::Needless,
            Err(_) => Outcome::Failed,
        };
        received.borrow_mut().end(from, outcome, clock.now_ns());
        let report = |token: u64| PeerMessage::CheckpointEnded { token, outcome };
        if copied.is_ok() {
            // The restart would discard a report that is still queued.
            self.requests
                .ask(from, (1, self.local.context.timing.retry()), report)
                .await;
        } else {
            self.local.context.peers.send(from, report(0));
        }
        copied
    }

    /// Fetches a member's checkpoint and returns the revision of the merged one. If the member
    /// writes a new one meanwhile, switches to it and fetches only the difference.
    async fn copy_checkpoint(&self, from: MemberId) -> Result<i64, FetchError> {
        let inherited = self.inherited.take().filter(|it| it.member == from.0);
        if inherited.is_none() {
            adopt::clear(&self.local.disk, self.local.context.shards).await?;
        }
        let (copied, mut gone) = (Copied::new(inherited.unwrap_or_default()), None);
        loop {
            let (version, image) = self.fetch_manifest(from).await?;
            if gone == Some(version) {
                return Err(FetchError::Unreadable);
            }
            let mut files = std::mem::take(&mut copied.borrow_mut().files);
            if copied.borrow().run != version.run {
                files.clear();
            }
            let (member, run) = (from.0, version.run);
            copied.replace(Fetched { member, run, files });
            match self.copy(from, version, &image, &copied).await {
                Err(FetchError::Gone) => gone = Some(version),
                done => return done,
            }
        }
    }

    /// Merges the checkpoint with the manifest `image` into the local one, for the next start.
    async fn copy(
        &self,
        from: MemberId,
        version: Version,
        image: &[u8],
        copied: &Copied,
    ) -> Result<i64, FetchError> {
        let path = manifest_path();
        let mut theirs = Manifest::decode(&path, image)?;
        let is_expected = theirs.cluster == self.local.about.cluster && theirs.member == from.0;
        if !is_expected || theirs.shards.len() != usize::from(self.local.context.shards) {
            return Err(FetchError::Foreign);
        }
        if !self.lacks(&theirs).await {
            // The peer's view of this member's progress is out of date.
            return Err(FetchError::Known);
        }
        if !self
            .local
            .context
            .index_memory
            .could_load(index_bytes(&theirs))
        {
            return Err(FetchError::NoMemory);
        }
        // A local checkpoint could purge entries that the merged one does not cover. The lock also
        // delays members that copy from this one, but those are at earlier revisions and this one
        // waits only for a later one, so no two wait for each other.
        let mut state = self.checkpoints.state.lock().await;
        let owner = self.local.about.identity();
        let merged = match load_manifest(&self.local.disk, owner).await? {
            Some(own) if own.settled >= theirs.settled => {
                adopt::remove_parts(&self.local.disk, self.local.context.shards, |_| false).await?;
                merge(own, theirs)
            }
            own => {
                let source = Source {
                    member: from,
                    version,
                    shards: theirs.shards.clone(),
                    identity: Identity::new(theirs.cluster, theirs.member),
                    owner,
                    copied,
                };
                self.fetch_files(&source, &mut theirs).await?;
                own.into_iter().fold(theirs, merge)
            }
        };
        adopt::complete(&self.local.disk, &merged).await?;
        state.is_install_pending = true;
        Ok(merged.settled)
    }

    /// Copies the files of a checkpoint, and changes its `manifest` to describe the copies.
    async fn fetch_files(
        &self,
        source: &Source<'_>,
        manifest: &mut Manifest,
    ) -> Result<(), FetchError> {
        let shards = self.local.context.shards;
        // Remove leftovers from an earlier attempt.
        let is_kept =
            |path: &str| path == adopt::PROGRESS || source.copied.borrow().files.contains_key(path);
        adopt::remove_parts(&self.local.disk, shards, is_kept).await?;
        // The indexes come first, since they tell the size of the rest.
        let (mut named, mut files) = (BTreeSet::new(), Vec::new());
        self.copy_bytes
            .set(manifest.shards.iter().map(ShardImage::index_bytes).sum());
        for shard in self.local.shards.ids() {
            let image = &mut manifest.shards[usize::from(shard.0)];
            named.insert(CheckpointFile::Index(shard).path(&source.shards));
            for file in self.fetch_index(source, shard, image).await?.files {
                self.copy_bytes
                    .update(|all| all + u64::from(file.blocks) * BLOCK_BYTES as u64);
                named.insert(pages::path(shard, file.number));
                files.push((shard, file));
            }
        }
        self.fetch_page_files(source, files).await?;
        adopt::remove_parts(&self.local.disk, shards, |path| named.contains(path)).await?;
        (manifest.member, manifest.store) = (source.owner.member.0, source.owner.store);
        // These positions refer to the peer's log.
        manifest.lanes.clear();
        Ok(())
    }

    /// Whether the checkpoint covers entries of any log that this member has not applied.
    async fn lacks(&self, manifest: &Manifest) -> bool {
        let progress = self
            .local
            .shards
            .progress_by_log()
            .await
            .unwrap_or_default();
        let own =
            |progress: &BTreeMap<MemberId, u64>| progress.get(&self.local.about.member).copied();
        let mut groups = progress.iter().map(own).zip(&manifest.groups);
        groups.any(|(own, group)| own.unwrap_or(0) < covered_len(group))
    }

    fn unless_scarce(&self, usual: usize) -> usize {
        if self.local.context.memory.pressure() >= Pressure::Scarce {
            1
        } else {
            usual
        }
    }

    /// Whether a member other than `asked` has offered its checkpoint, or leads.
    fn has_other_source(&self, asked: MemberId) -> bool {
        let known = [self.next_source.get(), self.local.context.status.leader()];
        known.into_iter().flatten().any(|it| it != asked)
    }

    /// Fetches the manifest of a member's current checkpoint.
    async fn fetch_manifest(&self, from: MemberId) -> Result<(Version, Vec<u8>), FetchError> {
        let (mut image, mut begun, mut generation) = (Vec::new(), None, 0);
        loop {
            let offset = image.len() as u64;
            let file = CheckpointFile::Manifest;
            let (version, part) = self.fetch_part(from, generation, file, offset).await?;
            if *begun.get_or_insert(version) != version {
                return Err(FetchError::Gone);
            }
            generation = version.generation;
            image.extend_from_slice(&part);
            if part.len() < PART_BYTES || image.len() > DOCUMENT_BYTES_MAX {
                return Ok((version, image));
            }
        }
    }

    /// Copies the index of a shard, and returns its last footer. Gives `image` the checksums of the
    /// copy.
    async fn fetch_index(
        &self,
        source: &Source<'_>,
        shard: ShardId,
        image: &mut ShardImage,
    ) -> Result<Footer, FetchError> {
        let file = CheckpointFile::Index(shard);
        let (path, mut footer, mut at) = (file.path(&source.shards), Footer::default(), 0);
        for section in &mut image.sections {
            let signer =
                IndexRewriter::new(section.head(source.identity, shard), source.owner, &path);
            let mut index = IncomingFile::go_on(&self.local.disk, &path, signer, at).await?;
            self.fetch_parts(source, file, at..at + section.bytes, &mut index)
                .await?;
            let signer = index.finish().await?;
            let (came, checksum) = signer.checksums();
            let sound = signer.footer.filter(|_| came == section.checksum);
            footer = sound.ok_or_else(|| Fault::corrupt(&path, at, "file checksum mismatch"))?;
            (section.checksum, at) = (checksum, at + section.bytes);
        }
        Ok(footer)
    }

    async fn fetch_page_files(
        &self,
        source: &Source<'_>,
        files: Vec<(ShardId, FileImage)>,
    ) -> Result<(), FetchError> {
        let files = stream::iter(files).map(|(shard, file)| self.fetch_pages(source, shard, file));
        let mut files = pin!(files.buffer_unordered(self.unless_scarce(FILES_AT_ONCE)));
        while let Some(fetched) = files.next().await {
            fetched?;
            if self.unsaved.get() >= SAVE_BYTES {
                self.unsaved.set(0);
                let fetched = source.copied.borrow().clone();
                adopt::save_progress(&self.local.disk, self.local.context.shards, &fetched).await?;
            }
        }
        Ok(())
    }

    /// Fetches the missing tail of a page file. Keeps the progress if interrupted.
    async fn fetch_pages(
        &self,
        source: &Source<'_>,
        shard: ShardId,
        pages: FileImage,
    ) -> Result<(), FetchError> {
        let file = CheckpointFile::Pages(shard, pages.number);
        let path = file.path(&source.shards);
        let bytes = u64::from(pages.blocks) * BLOCK_BYTES as u64;
        let have = source
            .copied
            .borrow()
            .files
            .get(&path)
            .copied()
            .unwrap_or(0);
        if have == bytes {
            return Ok(());
        }
        let signer = PageRewriter {
            place: PageLocation {
                identity: source.identity,
                shard,
                file: pages.number,
                block: (have / BLOCK_BYTES as u64) as u32,
            },
            owner: source.owner,
            path: path.clone(),
        };
        let mut incoming = IncomingFile::go_on(&self.local.disk, &path, signer, have).await?;
        let fetched = self.fetch_parts(source, file, have..bytes, &mut incoming);
        let fetched = match fetched.await {
            // The file's end is unknown after a failed write.
            Err(error) if error.own_fault().is_some() => return Err(error),
            fetched => fetched,
        };
        let (had, have) = (have, incoming.keep().await?);
        self.unsaved.update(|bytes| bytes + have - had);
        if have > 0 {
            source.copied.borrow_mut().files.insert(path.clone(), have);
        }
        fetched?;
        match have == bytes {
            true => Ok(()),
            false => Err(Fault::corrupt(&path, have, "unexpected end of file").into()),
        }
    }

    async fn fetch_parts<S: Rewriter>(
        &self,
        source: &Source<'_>,
        file: CheckpointFile,
        bytes: Range<u64>,
        incoming: &mut IncomingFile<S>,
    ) -> Result<(), FetchError> {
        let end = bytes.end;
        let parts = stream::iter(bytes.step_by(PART_BYTES)).map(async |offset| {
            let (member, version) = (source.member, source.version);
            let part = self.fetch_part(member, version.generation, file, offset);
            match part.await? {
                (from, part) if from == version => Ok((offset, part)),
                _ => Err(FetchError::Gone),
            }
        });
        // Overlap local writes with the peer's reads and sends.
        let mut parts = pin!(parts.buffered(self.unless_scarce(PARTS_AHEAD)));
        while let Some(part) = parts.next().await {
            let (offset, part) = part?;
            // The file may have grown since the checkpoint.
            let len = PART_BYTES.min((end - offset) as usize);
            let part = part.get(..len);
            let early = || {
                let path = file.path(&source.shards);
                Fault::corrupt(&path, offset, "the file ends early")
            };
            let part = part.ok_or_else(early)?;
            incoming
                .push(part, self.unless_scarce(DEVICE_REQUEST_BYTES))
                .await?;
        }
        Ok(())
    }

    async fn fetch_part(
        &self,
        from: MemberId,
        wanted: u64,
        file: CheckpointFile,
        offset: u64,
    ) -> Result<(Version, Bytes), FetchError> {
        let (mut request, mut unanswered) = (self.requests.begin(), 0);
        for tries in 0.. {
            let is_beside_another = tries >= TRIES_BESIDE_ANOTHER && self.has_other_source(from);
            if unanswered == TRIES || is_beside_another || self.local.context.stopped().is_some() {
                break;
            }
            let question = PeerMessage::ReadCheckpoint {
                token: request.token,
                generation: wanted,
                file,
                offset,
            };
            self.local.context.peers.send(from, question);
            let replies = self.replies.get();
            match within(PART_TIMEOUT, &mut request.response).await {
                Some(Ok(PeerMessage::CheckpointPart {
                    generation: generation @ 1..,
                    run,
                    bytes,
                    ..
                })) => return Ok((Version { generation, run }, bytes)),
                Some(Ok(PeerMessage::CheckpointSent { .. })) => request = self.requests.begin(),
                Some(_) => return Err(FetchError::Gone),
                None if self.replies.get() > replies => unanswered = 0,
                None => unanswered += 1,
            }
        }
        Err(FetchError::Silence)
    }
}

/// About what the indexes of a checkpoint take in memory. Too much if compactions have dropped
/// versions of its earlier sections, which is why a sender writes it whole after a failed copy.
fn index_bytes(manifest: &Manifest) -> u64 {
    let sections = manifest.shards.iter().flat_map(|shard| &shard.sections);
    sections
        .map(|it| it.bytes + VERSION_BYTES * it.versions)
        .sum()
}
