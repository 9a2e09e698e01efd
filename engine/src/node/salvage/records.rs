//! The salvaged versions in the order of their revisions, as a snapshot needs them. Only their
//! places are kept in memory. Their values are read a window at a time, in the order of the files.

use std::ops::Range;

use bytes::Bytes;

use super::log::{Log, LoggedRecord};
use super::page_files::PageFile;
use crate::env::Disk;
use crate::format::effects::{Change, Record};
use crate::format::identity::Identity;
use crate::format::kv_wire::KvFields;
use crate::format::page::Page;
use crate::ids::{Revision, ShardId};
use crate::limits::{BLOCK_BYTES, PAGE_BYTES, WRITE_BYTES};
use crate::mvcc::dump::DumpHead;
use crate::node::shard::large::LargePut;
use crate::node::startup::BootError;

/// Where a version can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Page {
        shard: ShardId,
        file: u32,
        block: u32,
    },
    /// The places of the first and the last entry that have a part of it.
    Log {
        shard: ShardId,
        first: u32,
        last: u32,
    },
    /// A place in [`Records::deleted`].
    Deleted(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Located {
    main: i64,
    sub: u32,
    source: Source,
    /// The length of the encoded `mvccpb.KeyValue`.
    len: u32,
}

impl Located {
    pub fn new(revision: Revision, fields: &KvFields<'_>, source: Source) -> Self {
        Self {
            main: revision.main,
            sub: revision.sub as u32,
            source,
            len: fields.encoded_len() as u32,
        }
    }

    pub fn revision(&self) -> Revision {
        Revision::new(self.main, self.sub.into())
    }
}

pub struct Records {
    disk: Disk,
    identity: Identity,
    log: Log,
    /// Sorted.
    located: Vec<Located>,
    deleted: Vec<Bytes>,
}

impl Records {
    pub(super) fn new(
        disk: Disk,
        identity: Identity,
        log: Log,
        mut located: Vec<Located>,
        deletes: Vec<(Revision, Bytes)>,
    ) -> Self {
        let mut deleted = Vec::new();
        for (revision, key) in deletes {
            let source = Source::Deleted(deleted.len() as u32);
            located.push(Located::new(revision, &tombstone(&key), source));
            deleted.push(key);
        }
        located.sort_unstable();
        Self {
            disk,
            identity,
            log,
            located,
            deleted,
        }
    }

    /// The heads of all records, with ascending revisions.
    pub fn heads(&self) -> impl Iterator<Item = DumpHead> {
        self.located.iter().scan(Revision::default(), |last, it| {
            // A partial result can hold a void change beside the one that took its revision.
            *last = it.revision().max(Revision::new(last.main, last.sub + 1));
            Some(DumpHead {
                revision: *last,
                is_delete: matches!(it.source, Source::Deleted(_)),
                len: it.len,
            })
        })
    }

    /// Passes each record to `visit` as an encoded `mvccpb.KeyValue`, in the order of
    /// [`Records::heads`]. Holds about `window_bytes` of them at once.
    ///
    /// # Errors
    /// `visit` failed, or a file does not read as it did before.
    pub async fn for_each<E: From<BootError>>(
        &self,
        window_bytes: usize,
        mut visit: impl AsyncFnMut(DumpHead, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut rest, mut heads) = (&self.located[..], self.heads());
        while !rest.is_empty() {
            let window = Window::at_start_of(rest, window_bytes);
            rest = &rest[window.wanted.len()..];
            let (count, bytes) = (window.wanted.len(), Box::pin(self.fill(window)).await?);
            let mut bytes = &bytes[..];
            for head in heads.by_ref().take(count) {
                let (record, later) = bytes.split_at(head.len as usize);
                visit(head, record).await?;
                bytes = later;
            }
        }
        Ok(())
    }

    async fn fill(&self, mut window: Window) -> Result<Vec<u8>, BootError> {
        let mut sources = Vec::from_iter(window.wanted.iter().map(|it| it.0.source));
        sources.dedup();
        for run in sources.chunk_by(Source::is_near) {
            match run[0] {
                Source::Page { shard, file, .. } => {
                    let pages = PageFile::open(&self.disk, self.identity, shard, file).await?;
                    window.fill_from(pages, run).await?;
                }
                Source::Log { shard, first, .. } => {
                    let ends = run.iter().map(|it| it.position() as usize + 1);
                    let entries = first as usize..ends.max().unwrap_or(0);
                    let visited = in_log(&self.log, shard, entries, |it| {
                        it.source
                            .inspect(|from| window.put(*from, it.revision, &it.fields));
                    });
                    visited.await?;
                }
                source @ Source::Deleted(at) => {
                    let first = window.wanted.partition_point(|it| it.0.source < source);
                    let revision = window.wanted[first].0.revision();
                    window.put(source, revision, &tombstone(&self.deleted[at as usize]));
                }
            }
        }
        match window.filled == window.wanted.len() {
            true => Ok(window.bytes),
            false => Err(BootError::Broken(
                "a file has changed during the salvage".to_owned(),
            )),
        }
    }
}

impl Source {
    /// Whether one reader serves both.
    fn is_near(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Page { shard, file, .. },
                Self::Page {
                    shard: of,
                    file: same,
                    ..
                },
            ) => (shard, file) == (of, same),
            (Self::Log { shard, .. }, Self::Log { shard: of, .. }) => shard == of,
            _ => false,
        }
    }

    /// The block of a page, or the last entry in a log.
    fn position(&self) -> u32 {
        match *self {
            Self::Page { block, .. } => block,
            Self::Log { last, .. } => last,
            Self::Deleted(at) => at,
        }
    }
}

/// Records that follow each other in the snapshot.
struct Window {
    /// Each with its offset in `bytes`, sorted by source and revision.
    wanted: Vec<(Located, usize)>,
    bytes: Vec<u8>,
    filled: usize,
    scratch: Vec<u8>,
}

impl Window {
    fn at_start_of(located: &[Located], bytes_max: usize) -> Self {
        let (mut wanted, mut bytes) = (Vec::new(), 0);
        for record in located {
            wanted.push((*record, bytes));
            bytes += record.len as usize;
            if bytes + wanted.len() * size_of::<(Located, usize)>() >= bytes_max {
                break;
            }
        }
        wanted.sort_unstable_by_key(|(it, _)| (it.source, it.revision()));
        Self {
            wanted,
            bytes: vec![0; bytes],
            filled: 0,
            scratch: Vec::new(),
        }
    }

    async fn fill_from(&mut self, mut pages: PageFile, run: &[Source]) -> Result<(), BootError> {
        for (at, source) in run.iter().enumerate() {
            let block = source.position();
            let distance = |it: &Source| (it.position() - block) as usize * BLOCK_BYTES;
            let near = run[at..].partition_point(|it| distance(it) < WRITE_BYTES);
            let ahead_bytes = distance(&run[at + near - 1]) + PAGE_BYTES / 4;
            let page = pages.page(block, ahead_bytes).await?;
            in_page(&page).for_each(|(revision, fields)| self.put(*source, revision, &fields));
        }
        Ok(())
    }

    /// Takes a version that was read at `source`, if it is wanted.
    fn put(&mut self, source: Source, revision: Revision, fields: &KvFields<'_>) {
        let place = |(it, _): &(Located, usize)| (it.source, it.revision());
        if let Ok(at) = self.wanted.binary_search_by_key(&(source, revision), place)
            && self.wanted[at].0.len as usize == fields.encoded_len()
        {
            self.scratch.clear();
            fields.write(&mut self.scratch);
            self.bytes[self.wanted[at].1..][..self.scratch.len()].copy_from_slice(&self.scratch);
            self.filled += 1;
        }
    }
}

fn tombstone(key: &[u8]) -> KvFields<'_> {
    KvFields {
        key,
        ..KvFields::default()
    }
}

pub(super) fn in_page(page: &Page) -> impl Iterator<Item = (Revision, KvFields<'_>)> {
    let records = (0..page.records()).filter_map(|slot| page.record(slot));
    records.map(|it| {
        let fields = KvFields {
            key: it.key,
            create_revision: it.create_revision,
            mod_revision: it.main,
            version: it.version,
            value: it.value,
            lease: it.lease,
        };
        (Revision::new(it.main, it.sub), fields)
    })
}

/// A change of a key in the log.
pub(super) struct LoggedChange<'a> {
    pub epoch: u64,
    pub revision: Revision,
    pub fields: KvFields<'a>,
    /// The create revision, or `None` for a delete.
    pub created: Option<i64>,
    /// `None` for a delete, and for a large put that comes without its value.
    pub source: Option<Source>,
}

/// Visits the changes in the `entries` of a shard. A large put comes first without its value, and
/// again once all its pieces have followed.
pub(super) async fn in_log(
    log: &Log,
    shard: ShardId,
    entries: Range<usize>,
    mut visit: impl FnMut(LoggedChange<'_>),
) -> Result<(), BootError> {
    // The epoch, revision and part of the next piece, and the entry in which the put begins.
    let (mut large, mut due, mut began) = (LargePut::default(), None, 0);
    let visit = |LoggedRecord { at, epoch, record }| {
        let mut emit = |main, change: &Change, first: Option<usize>| {
            let (put, last) = (change.put.as_ref(), at as u32);
            let first = first.filter(|_| put.is_some()).map(|it| it as u32);
            visit(LoggedChange {
                epoch,
                revision: Revision::new(main, change.sub.into()),
                fields: put.map_or(tombstone(&change.key), |put| KvFields {
                    key: &change.key,
                    create_revision: put.create_revision,
                    mod_revision: main,
                    version: put.version,
                    value: &put.value,
                    lease: put.lease,
                }),
                created: put.map(|it| it.create_revision),
                source: first.map(|first| Source::Log { shard, first, last }),
            });
        };
        match record {
            Record::Changes {
                revision, changes, ..
            } => {
                changes.iter().for_each(|it| emit(revision, it, Some(at)));
            }
            Record::Large {
                revision,
                part,
                change,
                value_len,
                ..
            } => {
                emit(revision, &change, None);
                (due, began) = (Some((epoch, revision, part + 1)), at);
                let whole = large.begin(change, value_len);
                whole.inspect(|it| emit(revision, it, Some(at)));
            }
            Record::Value {
                revision,
                part,
                piece,
                ..
            } if due == Some((epoch, revision, part)) => {
                due = Some((epoch, revision, part + 1));
                large
                    .add(&piece)
                    .inspect(|it| emit(revision, it, Some(began)));
            }
            Record::Value { .. } | Record::Meta { .. } | Record::Fence { .. } => {}
        }
    };
    log.for_each(shard.0.into(), entries, visit).await
}
