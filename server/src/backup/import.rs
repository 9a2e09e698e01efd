//! In-place migration from etcd: builds the store from etcd's database and moves etcd's files
//! aside. Runs at startup with the data directory locked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::time::Instant;

use bytes::Buf;
use engine::group::types::{Members, Peer};
use engine::node::startup::restore::RestoreEnd;
use prost::Message;
use proto::authpb::User;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::etcd;
use super::etcd_dir::EtcdDir;
use super::etcd_log::{self, EtcdLog};
use super::file::SnapshotFile;
use super::records::{self, Start};
use crate::config::Config;
use crate::fatal::Exit;
use crate::peer::join;
use crate::shutdown::Signals;
use crate::tls::Tls;

/// A value of the bucket `members`.
#[derive(Deserialize)]
struct Member {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

impl Member {
    /// The member's ID if it is a learner.
    fn learns(&self) -> Option<u64> {
        self.is_learner.then_some(self.id)
    }
}

/// Imports etcd's data from the data directory, if there is any. Returns the locked database file;
/// an etcd started there blocks while it is open. A stop signal during the import exits the
/// process, and the next start redoes the import.
pub fn run(config: &Config, tls: Option<&Tls>, signals: &Signals) -> Result<Option<File>, Exit> {
    let found = EtcdDir {
        dir: &config.data_dir,
        wal: config.wal_dir.as_deref(),
    };
    let failed = |error: io::Error| found.failed(&error);
    let mut held = None;
    if found.has_stray().map_err(failed)? {
        tracing::warn!("etcd was started in this directory, whose data is not its own");
        found.remove_stray()?;
    } else if etcd::has_data(found.dir) {
        found.begin()?;
        match signals.exit_on_signal_during(|| take_over(config, tls, &found)) {
            Ok(database) => held = Some(database),
            Err(error) => {
                // Report the import error, not a cleanup error. The next start retries both.
                let _ = found.give_up();
                return Err(error);
            }
        }
        found.set_aside()?;
    } else {
        found.check_new()?;
    }
    found.end().map_err(failed)?;
    Ok(held)
}

/// Builds the store and returns etcd's database file, still locked.
fn take_over(config: &Config, tls: Option<&Tls>, found: &EtcdDir<'_>) -> Result<File, Exit> {
    let begun = Instant::now();
    let database = found.hold()?;
    let path = found.dir.join(etcd::DATABASE);
    let bytes = database.metadata().map_or(0, |about| about.len());
    tracing::info!(file = %path.display(), bytes, "taking over the data of etcd");
    let file = SnapshotFile::open(&path, true, false)?;
    let log = read_log(&file, found)?;
    let members = read_members(&file, &log, config.flags.force_new_cluster)?;
    let count = members.peers.len();
    let others = members.peers.iter().filter(|(id, _)| **id != log.member);
    if let Some(url) = join::find_etcd(others.flat_map(|(_, peer)| &peer.peer_urls), tls) {
        return Err(found.refused(&format!(
            "it is of a cluster whose other members run etcd still, such as {url}, and members of \
             both kinds do not understand each other: stop all of them, then start all with this \
             server"
        )));
    }
    let end = records::read_end(&file)?;
    let cluster = match count {
        1 => log.cluster,
        _ => shared_id(&file, log.cluster, &members, &end)?,
    };
    let start = Start {
        superblock: records::superblock((cluster, log.member), config.flags.shards, count),
        members,
        end,
        bump_revision: 0,
    };
    let end = records::write(&file, start, found.dir, found.wal)?;
    tracing::info!(
        revision = end.revision,
        members = count,
        cluster_id = format!("{cluster:x}"),
        took = ?begun.elapsed(),
        "took over the data of etcd"
    );
    Ok(database)
}

/// Reads etcd's WAL. Fails if it has changes that the database lacks.
fn read_log(file: &SnapshotFile, found: &EtcdDir<'_>) -> Result<EtcdLog, Exit> {
    let applied = file.value(etcd::META, etcd::CONSISTENT_INDEX)?;
    let applied = applied.map_or(0, |bytes| (&bytes[..]).try_get_u64().unwrap_or(0));
    let dir = found.log();
    let log = etcd_log::read(&dir, applied).map_err(|why| {
        let what = format!(
            "etcd's log in {} cannot be read, which may have more than this database: {why}; if \
             --wal-dir is the one that etcd had, have etcd start and stop once more, or take the \
             database alone with `stoa snapshot restore --skip-hash-check --data-dir NEW`",
            dir.display()
        );
        found.refused(&what)
    })?;
    if log.unapplied > 0 {
        let what = format!(
            "etcd's log has {} changes that are not in this database, as after a crash, and with \
             3.4 after any stop whose last change was no put; have etcd start, put any key, and \
             stop, or, where the other members go on, start with nothing and \
             --initial-cluster-state existing",
            log.unapplied
        );
        return Err(found.refused(&what));
    }
    Ok(log)
}

/// Combines the membership from the WAL with the names and URLs from the database.
fn read_members(file: &SnapshotFile, log: &EtcdLog, is_reduced: bool) -> Result<Members, Exit> {
    let mut all = BTreeMap::new();
    let mut pairs = file.bucket(etcd::MEMBERS)?;
    while let Some((_, value)) = pairs.as_mut().map_or(Ok(None), |pairs| pairs.next())? {
        let member: Member = serde_json::from_slice(value).map_err(|error| file.bad(&error))?;
        all.insert(member.id, member);
    }
    let mut learners: BTreeSet<u64> = all.values().filter_map(Member::learns).collect();
    if let Some(voting) = &log.voting {
        if !all.contains_key(&log.member) {
            // A database restored by 3.4 still lists the old cluster's members.
            let told = log.changed.values();
            let told = told.filter_map(|about| serde_json::from_slice::<Member>(about).ok());
            all = told.map(|member| (member.id, member)).collect();
        }
        learners = voting.learners.iter().copied().collect();
        let ids: BTreeSet<u64> = learners.iter().chain(&voting.voters).copied().collect();
        all.retain(|id, _| ids.contains(id));
        // etcd logs a new member before validating it, so the database may lack it.
        let is_known = |id: &&u64| all.contains_key(id) || log.changed.contains_key(id);
        if let Some(id) = ids.iter().find(|id| !is_known(id)) {
            return Err(file.bad(&format!("it does not say how the member {id:x} is reached")));
        }
    }
    if !all.contains_key(&log.member) {
        return Err(Exit::MemberRemoved);
    }
    if is_reduced {
        all.retain(|id, _| *id == log.member);
        learners.clear();
    }
    let level = records::level(all.len());
    let peer = |(id, member): (u64, Member)| {
        let peer = Peer {
            name: member.name,
            peer_urls: member.peer_urls.unwrap_or_default(),
            // Empty, as for any member that has not started yet.
            client_urls: Vec::new(),
            level,
        };
        (id, peer)
    };
    Ok(Members::first(
        all.into_iter().map(peer).collect(),
        &learners,
    ))
}

/// Derives the cluster ID from the store's contents, so that members with different data (say,
/// stopped at different revisions) cannot form a cluster. Records up to the compaction revision are
/// excluded, because members differ in how many of them they have removed.
fn shared_id(
    file: &SnapshotFile,
    id: u64,
    members: &Members,
    end: &RestoreEnd,
) -> Result<u64, Exit> {
    let mut hash = Sha256::new();
    hash.update(id.to_le_bytes());
    hash.update(format!("{:?}", members.voters));
    for (id, peer) in &members.peers {
        hash.update(format!("{id} {:?}", peer.peer_urls));
    }
    hash.update(format!(
        "{} {:?} {:?}",
        end.compacted, end.leases, end.alarms
    ));
    let mut pairs = file.bucket(etcd::KEY)?;
    while let Some((key, value)) = pairs.as_mut().map_or(Ok(None), |pairs| pairs.next())? {
        let revision = etcd::read_revision(key);
        if revision.is_some_and(|(revision, _)| revision.main > end.compacted) {
            hash.update(key);
            hash.update(value.len().to_le_bytes());
            hash.update(value);
        }
    }
    for name in [etcd::AUTH, etcd::AUTH_USERS, etcd::AUTH_ROLES] {
        let mut pairs = file.bucket(name)?;
        while let Some((key, value)) = pairs.as_mut().map_or(Ok(None), |pairs| pairs.next())? {
            hash.update(key);
            if name == etcd::AUTH_USERS {
                // In 3.4 each member hashed passwords independently, so the hashes differ.
                let mut user = User::decode(value).map_err(|error| file.bad(&error))?;
                user.password.clear();
                hash.update(user.encode_to_vec());
            } else {
                hash.update(value);
            }
        }
    }
    Ok((&hash.finalize()[..]).get_u64_le())
}
