//! In-place migration from etcd: builds the store from etcd's database and moves etcd's files
//! aside. Runs at startup with the data directory locked.

mod etcd_dir;
mod etcd_log;
mod etcd_peers;
mod restored_alone;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::time::Instant;

use bytes::Buf;
use engine::group::types::{Members, Peer};
use engine::ids::MemberId;
use engine::node::startup::restore::RestoreEnd;
use serde::Deserialize;

use self::etcd_dir::EtcdDir;
use self::etcd_log::EtcdLog;
use crate::config::Config;
use crate::fatal::Exit;
use crate::shutdown::Signals;
use crate::snapshot::file::SnapshotFile;
use crate::snapshot::fingerprint::Fingerprint;
use crate::snapshot::records::{self, Start};
use crate::snapshot::{etcd, term};
use crate::tls::Tls;
use crate::{sizing, store_dir};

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
    fn learner_id(&self) -> Option<u64> {
        self.is_learner.then_some(self.id)
    }
}

/// Imports etcd's data from the data directory, if there is any. Returns the locked database file;
/// an etcd started there blocks while it is open. A stop signal during the import exits the
/// process, and the next start redoes the import. Also refuses a restore that the flags do not fit.
pub fn run(config: &Config, tls: Option<&Tls>, signals: &Signals) -> Result<Option<File>, Exit> {
    let found = EtcdDir {
        dir: &config.data_dir,
        wal: config.wal_dir.as_deref(),
    };
    let failed = |error: io::Error| found.failed(&error);
    let mut held = None;
    if found.has_stray().map_err(failed)? {
        tracing::warn!("etcd was started on Stoa's data directory; moving its database aside");
        found.remove_stray()?;
    } else if store_dir::has_etcd_data(found.dir) {
        found.begin()?;
        match signals.exit_on_signal_during(|| import_database(config, tls, &found)) {
            Ok(database) => held = Some(database),
            Err(error) => {
                // Report the import error, not a cleanup error. The next start retries both.
                let _ = found.abort();
                return Err(error);
            }
        }
        found.set_aside()?;
    } else {
        found.check_new()?;
    }
    found.end().map_err(failed)?;
    restored_alone::check_store(config)?;
    Ok(held)
}

/// Builds the store and returns etcd's database file, still locked.
fn import_database(config: &Config, tls: Option<&Tls>, found: &EtcdDir<'_>) -> Result<File, Exit> {
    let begun = Instant::now();
    let database = found.hold()?;
    let path = found.dir.join(store_dir::ETCD_DATABASE);
    let bytes = database.metadata().map_or(0, |about| about.len());
    tracing::info!(file = %path.display(), bytes, "importing etcd data");
    let file = SnapshotFile::open(&path, true, false)?;
    let (log, mut members) = read_cluster(config, tls, &file, found)?;
    let count = members.peers.len();
    check_applied(&log, count > 1 || config.flags.force_new_cluster, found)?;
    if log.is_restored_alone {
        restored_alone::check_flags(config)?;
    }
    if count == 1 && restored_alone::expects_others(config) {
        // The flags are older than this membership, which sets it apart from a restored one.
        members.version += 1;
    }
    let mut end = records::read_end(&file)?;
    end.term = end.term.max(log.term);
    // etcd's tools reset the term to 1 when they restore a snapshot.
    if log.term <= 1 || config.flags.force_new_cluster {
        end.term = end.term.max(term::above_all_earlier());
    }
    let cluster = match count {
        1 => log.cluster,
        _ => shared_id(&file, &log, &members, &end)?,
    };
    let pin = sizing::pin_cores(&config.flags, config.tuning.as_ref());
    let usual = sizing::restored_shards(sizing::executors(config.flags.cores, pin), count);
    let shards = config.flags.shards.unwrap_or(usual);
    let start = Start {
        superblock: records::superblock((cluster, log.member), shards),
        members,
        end,
        bump_revision: 0,
    };
    let end = records::write(&file, start, found.dir, found.wal)?;
    tracing::info!(
        revision = end.revision,
        members = count,
        etcd_commit_index = log.committed,
        cluster_id = format!("{cluster:x}"),
        took = ?begun.elapsed(),
        "imported etcd data"
    );
    Ok(database)
}

/// Reads etcd's WAL and membership, and checks that no other member runs etcd. That is reported
/// before any fault in the data, whose remedies assume that all members have stopped.
fn read_cluster(
    config: &Config,
    tls: Option<&Tls>,
    file: &SnapshotFile,
    found: &EtcdDir<'_>,
) -> Result<(EtcdLog, Members), Exit> {
    let is_forced = config.flags.force_new_cluster;
    let read = read_log(file, found).and_then(|log| {
        let members = read_members(file, &log, is_forced, found);
        if members.is_err() {
            // The members may be among the changes that the database lacks.
            check_applied(&log, restored_alone::expects_others(config), found)?;
        }
        Ok((log, members?))
    });
    let (mut others, assume_stopped) = match &read {
        Ok((_, members)) => (members.peers.clone(), config.flags.assume_etcd_stopped),
        Err(Exit::MemberRemoved) => return read,
        Err(_) if is_forced => return read,
        // The flags may be stale, so only an answer from etcd counts.
        Err(_) => (config.others.clone(), true),
    };
    if let Ok((log, _)) = &read {
        others.remove(&MemberId(log.member));
    }
    let urls = others.values().flat_map(|peer| &peer.peer_urls);
    let urls: Vec<&str> = urls.map(String::as_str).collect();
    etcd_peers::check_stopped(&urls, tls, assume_stopped).map_err(|why| found.refused(&why))?;
    read
}

fn read_log(file: &SnapshotFile, found: &EtcdDir<'_>) -> Result<EtcdLog, Exit> {
    let applied = file.value(etcd::META, etcd::CONSISTENT_INDEX)?;
    let applied = applied.map_or(0, |bytes| (&bytes[..]).try_get_u64().unwrap_or(0));
    let dir = found.log();
    etcd_log::read(&dir, applied).map_err(|why| {
        let what = format!(
            "cannot read etcd's WAL in {}, which may have changes that this database lacks: {why}; \
             check that --wal-dir is the one that etcd used, then start and stop etcd once, or \
             restore only the database with `stoa snapshot restore --skip-hash-check --data-dir \
             NEW`",
            dir.display()
        );
        found.refused(&what)
    })
}

/// Fails if etcd's WAL has changes that the database lacks. Those above the commit index count too:
/// the leader may have acknowledged them before this member learned of it.
fn check_applied(log: &EtcdLog, has_others: bool, found: &EtcdDir<'_>) -> Result<(), Exit> {
    if log.unapplied == 0 {
        return Ok(());
    }
    let remedy = match has_others {
        false => "Start etcd, put any key, and stop it; then start Stoa again".to_owned(),
        true => format!(
            "If the others serve as a Stoa cluster, move this data away and start with \
             --initial-cluster-state existing. Otherwise stop the clients, start etcd on all \
             members, put any key, and stop all of them. If etcd cannot get a quorum, take the \
             member with the highest commit index (here {}): start etcd there with \
             --force-new-cluster, put any key, stop it, start Stoa, and add the others as new \
             members (docs/operate/migrate.md)",
            log.committed
        ),
    };
    Err(found.refused(&format!(
        "etcd's WAL has {} changes that are not in this database. This happens after a crash or a \
         stop during writes, and with etcd 3.4 whenever the last change was not a put. Nothing was \
         changed. {remedy}",
        log.unapplied
    )))
}

/// Combines the membership from the WAL with the names and URLs from the database.
fn read_members(
    file: &SnapshotFile,
    log: &EtcdLog,
    is_reduced: bool,
    found: &EtcdDir<'_>,
) -> Result<Members, Exit> {
    let mut all = BTreeMap::new();
    let mut pairs = file.bucket(etcd::MEMBERS)?;
    while let Some((_, value)) = pairs.as_mut().map_or(Ok(None), |pairs| pairs.next())? {
        let member: Member = serde_json::from_slice(value).map_err(|error| file.bad(&error))?;
        all.insert(member.id, member);
    }
    let mut learners: BTreeSet<u64> = all.values().filter_map(Member::learner_id).collect();
    if let Some(voting) = &log.voting {
        if !all.contains_key(&log.member) {
            // A database restored by 3.4 still lists the old cluster's members.
            let logged = log.changed.values();
            let logged = logged.filter_map(|about| serde_json::from_slice::<Member>(about).ok());
            all = logged.map(|member| (member.id, member)).collect();
        }
        learners = voting.learners.iter().copied().collect();
        let ids: BTreeSet<u64> = learners.iter().chain(&voting.voters).copied().collect();
        all.retain(|id, _| ids.contains(id));
        // etcd logs a new member before validating it, so the database may lack it.
        let is_known = |id: &&u64| all.contains_key(id) || log.changed.contains_key(id);
        if let Some(id) = ids.iter().find(|id| !is_known(id)) {
            return Err(file.bad(&format!("no peer URLs for member {id:x}")));
        }
    }
    if !all.contains_key(&log.member) {
        let id = format!("{:x}", log.member);
        return Err(match file.value(etcd::MEMBERS_REMOVED, id.as_bytes())? {
            Some(_) => Exit::MemberRemoved,
            None => found.refused(&format!(
                "the database does not list this member ({id}); etcd may have been stopped while \
                 it was joining. Nothing was changed. Migrate the other members, then move this \
                 data away and start with --initial-cluster-state existing"
            )),
        });
    }
    if is_reduced {
        for (id, dropped) in all.extract_if(.., |id, _| *id != log.member) {
            let (member, urls) = (format!("{id:x}"), dropped.peer_urls.unwrap_or_default());
            tracing::warn!(
                member,
                name = dropped.name,
                peer_urls = urls.join(","),
                "--force-new-cluster dropped a member"
            );
        }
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
        (MemberId(id), peer)
    };
    Ok(Members::first(
        all.into_iter().map(peer).collect(),
        &learners.into_iter().map(MemberId).collect(),
    ))
}

/// The cluster ID that members with the same data share.
fn shared_id(
    file: &SnapshotFile,
    log: &EtcdLog,
    members: &Members,
    end: &RestoreEnd,
) -> Result<u64, Exit> {
    // Up to 3.4, each member hashed a password with a salt of its own.
    let version = file.value(etcd::CLUSTER, etcd::CLUSTER_VERSION)?;
    let is_old = version.is_some_and(|it| it.starts_with(b"3.3.") || it.starts_with(b"3.4."));
    let is_hashed_locally = |user: &str| is_old || log.hashed_locally.contains(user);
    let fingerprint = Fingerprint::of(file, members, end, is_hashed_locally)?;
    tracing::info!(%fingerprint, "computed data fingerprint; it must match on all members");
    Ok(fingerprint.cluster_id(log.cluster, 0))
}
