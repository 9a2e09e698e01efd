//! Builds a data directory from the records of a snapshot file. Memory use is bounded except for
//! the index, which a running node also keeps in memory. Used by `restore` and `import`.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use bytes::{Buf, Bytes, BytesMut};
use engine::auth::Accounts;
use engine::format::kv_wire::KvFields;
use engine::format::superblock::Superblock;
use engine::group::types::Members;
use engine::ids::Revision;
use engine::node::startup::BootError;
use engine::node::startup::restore::{Restore, RestoreEnd, RestorePut, RestoreRecord};
use engine::request::route;
use prost::Message;
use proto::etcdserverpb::AlarmMember;
use runtime::background::spawn_error;
use runtime::disk::DirectDisk;
use runtime::local::Executor;

use super::file::{Progress, SnapshotFile};
use super::pace::SavePace;
use super::{accounts, etcd};
use crate::config::version;
use crate::fatal::{Exit, boot};
use crate::{sizing, store_dir};

/// Records pass from the reading thread to the writing one in batches of this size.
const BATCH_BYTES: usize = 1 << 20;

/// Batches that are read while pages are written, in at most 1/N of the memory.
const BATCHES_AHEAD: usize = 16;
const AHEAD_PARTS: usize = 64;

/// Records, and the highest revision so far.
type Batch = Result<(Vec<RestoreRecord>, i64), Exit>;

/// The new directory's initial state, apart from the records.
pub struct Start {
    pub superblock: Superblock,
    pub members: Members,
    /// The result of [`read_end`].
    pub end: RestoreEnd,
    /// Added to the revision. If positive, the store is marked compacted at the new revision.
    pub bump_revision: i64,
    /// Whether to save the progress, and to go on from what an earlier process has saved.
    pub is_resumable: bool,
}

/// The superblock for cluster `ids.0`, member `ids.1`. All members must shard the records alike.
pub fn superblock(ids: (u64, u64), shards: u16) -> Superblock {
    Superblock {
        cluster: ids.0,
        member: ids.1,
        shards,
        shard_hash: route::HASH_NAME.to_owned(),
        shard_hash_version: 1,
        created_by: version::OWN.to_owned(),
        // The first start draws the ID, so that a restore can resume.
        store: Default::default(),
        has_witness: false,
    }
}

/// The initial level of a store with this many members. In a cluster all must write the same value,
/// and each announces its real level later.
pub fn level(members: usize) -> u16 {
    match members {
        1 => version::RELEASE.level,
        _ => 0,
    }
}

/// Writes the store into `dir`, which must not hold a log yet, and returns its final state.
pub fn write(
    file: &SnapshotFile,
    start: Start,
    dir: &Path,
    wal: Option<&Path>,
) -> Result<RestoreEnd, Exit> {
    let Start {
        superblock,
        members,
        mut end,
        bump_revision,
        is_resumable,
    } = start;
    let failed = |error: std::io::Error| Exit::of_io(&dir.display().to_string(), &error);
    let executor = Executor::new(Duration::ZERO).map_err(failed)?;
    sizing::memory::share_with_store(dir, wal);
    let memory = sizing::memory::available();
    let (out, batches) =
        flume::bounded(BATCHES_AHEAD.min(memory as usize / AHEAD_PARTS / BATCH_BYTES));
    let swept = match (is_resumable, bump_revision) {
        (true, _) => 0,
        (false, 0) => end.compacted,
        (false, _) => i64::MAX,
    };
    let open = async {
        let disk = DirectDisk::open_with(dir, store_dir::wal_mount(wal)).await;
        let disk = disk
            .map_err(failed)?
            .with_memory_limit(sizing::memory::for_files)
            .shared()
            .with_large_writes();
        let restore = Restore::open(disk, superblock).await;
        let restore = restore.map_err(|error| boot_exit(file, &error))?;
        let restore = restore.with_members(members).with_memory(memory);
        Ok::<_, Exit>(restore.with_compaction(swept))
    };
    let build = async |mut restore| {
        // Dropped with this future, which ends the reading thread.
        let batches = batches;
        let latest = fill(
            file,
            &batches,
            &mut restore,
            is_resumable.then(SavePace::start),
        )
        .await?;
        // No node may open what came from a damaged file.
        file.verify()?;
        // As in etcd: compaction may have removed every record of the latest revisions.
        end.revision = latest.max(end.compacted).max(1);
        if bump_revision > 0 {
            end.revision = end.revision.saturating_add(bump_revision);
            end.compacted = end.revision;
        }
        let ended = restore.finish(&end).await;
        ended.map_err(|error| boot_exit(file, &error))
    };
    thread::scope(|scope| {
        executor.block_on(async {
            let restore = open.await?;
            let revision = restore.revision();
            if revision > 0 {
                tracing::info!(revision, "resuming the interrupted import");
            }
            let reading =
                thread::Builder::new().spawn_scoped(scope, move || read(file, revision, &out));
            reading.map_err(|error| Exit::ExecutorsFailed(spawn_error(error).to_string()))?;
            build(restore).await
        })
    })?;
    sync_name(dir).map_err(failed)?;
    Ok(end)
}

/// Sends the records `after` a revision to `out`, and then `None`.
fn read(file: &SnapshotFile, after: i64, out: &flume::Sender<Option<Batch>>) {
    let progress = Progress::new("restoring", file.bytes());
    let (mut batch, mut bytes, mut latest) = (Vec::new(), BytesMut::new(), after);
    let read = file.records_after(after, &mut |key, value| {
        if bytes.capacity() < value.len() {
            bytes = BytesMut::with_capacity(BATCH_BYTES.max(value.len()));
            progress.add(bytes.capacity());
            let sent = out.send(Some(Ok((std::mem::take(&mut batch), latest))));
            sent.map_err(|_| file.bad(&"the restore has ended"))?;
        }
        bytes.extend_from_slice(value);
        let record = record(key, &bytes.split().freeze());
        let (revision, record) = record.ok_or_else(|| file.bad_record(key))?;
        latest = revision;
        batch.extend(record);
        Ok(())
    });
    // If the receiver is gone, it has an error of its own.
    let _ = out.send(Some(read.map(|()| (batch, latest))));
    let _ = out.send(None);
}

/// Copies all records and returns the highest revision.
async fn fill(
    file: &SnapshotFile,
    batches: &flume::Receiver<Option<Batch>>,
    restore: &mut Restore,
    mut pace: Option<SavePace>,
) -> Result<i64, Exit> {
    let mut latest = 0;
    while let Some(batch) = batches.recv().expect("the reader does not panic") {
        let (records, revision) = batch?;
        latest = revision;
        for record in records {
            let pushed = match &mut pace {
                Some(pace) => pace.push(restore, record).await,
                None => restore.push(record).await,
            };
            pushed.map_err(|error| boot_exit(file, &error))?;
        }
    }
    Ok(latest)
}

/// Decodes an entry of the `key` bucket; `None` if malformed. etcdutl bumps the revision by writing
/// a record without a key, which yields only its revision.
fn record(key: &[u8], value: &Bytes) -> Option<(i64, Option<RestoreRecord>)> {
    let (revision, is_delete) = etcd::read_revision(key)?;
    let fields = KvFields::read(value)?;
    if fields.key.is_empty() {
        return Some((revision.main, None));
    }
    if !is_delete && fields.mod_revision != revision.main {
        return None;
    }
    let put = (!is_delete).then(|| RestorePut {
        create_revision: fields.create_revision,
        version: fields.version,
        lease: fields.lease,
        value: value.slice_ref(fields.value),
    });
    let record = RestoreRecord {
        revision,
        key: value.slice_ref(fields.key),
        put,
    };
    Some((revision.main, Some(record)))
}

/// Reads the term, compaction revision, leases, alarms and accounts.
pub fn read_end(file: &SnapshotFile) -> Result<RestoreEnd, Exit> {
    let mut end = RestoreEnd {
        compacted: -1,
        accounts: read_accounts(file)?,
        ..RestoreEnd::default()
    };
    if let Some(term) = file.value(etcd::META, etcd::TERM)? {
        end.term = (&term[..]).try_get_u64().unwrap_or(0);
    }
    // A scheduled compaction counts as finished, since etcd would finish it at startup.
    for name in [etcd::SCHEDULED, etcd::FINISHED] {
        let Some(value) = file.value(etcd::META, name)? else {
            continue;
        };
        let revision = etcd::read_revision(&value);
        let Some((Revision { main, .. }, false)) = revision else {
            return Err(file.bad(&"invalid compaction revision"));
        };
        end.compacted = end.compacted.max(main);
    }
    if let Some(mut leases) = file.bucket(etcd::LEASE)? {
        while let Some((key, value)) = leases.next()? {
            match etcd::Lease::decode(value) {
                Ok(lease) if key == lease.id.to_be_bytes() => {
                    end.leases.push((lease.id, lease.ttl))
                }
                _ => return Err(file.bad(&"invalid lease record")),
            }
        }
    }
    if let Some(mut alarms) = file.bucket(etcd::ALARM)? {
        while let Some((key, _)) = alarms.next()? {
            let alarm = AlarmMember::decode(key).ok();
            let kind = alarm.as_ref().and_then(|a| u8::try_from(a.alarm).ok());
            match (alarm, kind) {
                (Some(alarm), Some(kind)) => end.alarms.push((alarm.member_id, kind)),
                _ => return Err(file.bad(&"invalid alarm record")),
            }
        }
    }
    Ok(end)
}

fn read_accounts(file: &SnapshotFile) -> Result<Accounts, Exit> {
    let mut found = Accounts {
        is_enabled: file.value(etcd::AUTH, etcd::AUTH_ENABLED)?.as_deref() == Some(&[1]),
        ..Accounts::default()
    };
    if let Some(revision) = file.value(etcd::AUTH, etcd::AUTH_REVISION)? {
        let revision = revision[..].try_into().map(u64::from_be_bytes);
        let revision = revision.map_err(|_| file.bad(&"invalid auth revision"))?;
        found.revision = revision.max(1);
    }
    if let Some(mut users) = file.bucket(etcd::AUTH_USERS)? {
        while let Some(pair) = users.next()? {
            let added = accounts::add_user(&mut found.users, pair);
            added.ok_or_else(|| file.bad(&accounts::unreadable("user", pair.0)))?;
        }
    }
    if let Some(mut roles) = file.bucket(etcd::AUTH_ROLES)? {
        while let Some(pair) = roles.next()? {
            let added = accounts::add_role(&mut found.roles, pair);
            added.ok_or_else(|| file.bad(&accounts::unreadable("role", pair.0)))?;
        }
    }
    Ok(found)
}

/// Fsyncs the parent directory so that `dir` survives a power loss.
fn sync_name(dir: &Path) -> std::io::Result<()> {
    match dir.parent() {
        Some(parent) => fs::File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// Reports inconsistent records as a bad snapshot and anything else as a storage error.
fn boot_exit(file: &SnapshotFile, error: &BootError) -> Exit {
    match error {
        BootError::Broken(what) => file.bad(what),
        other => boot::boot_exit(other),
    }
}
