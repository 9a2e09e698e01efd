//! In-place migration from etcd: builds the store from etcd's database and moves etcd's files
//! aside. Runs at startup with the data directory locked.

mod agreement;
mod behind;
mod etcd_dir;
mod etcd_entry;
mod etcd_log;
mod etcd_peers;
mod plan;
mod replay;
mod restored_alone;
mod survey;
mod touched;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Buf;
use engine::group::types::{Members, Peer};
use engine::ids::MemberId;
use engine::node::startup::restore::RestoreEnd;
use serde::Deserialize;

use self::agreement::{Agreement, Outcome, REMEDY, Source};
use self::etcd_dir::EtcdDir;
use self::etcd_log::EtcdLog;
use self::plan::Plan;
use self::replay::Replayed;
use crate::config::Config;
use crate::fatal::Exit;
use crate::peer::callers::Callers;
use crate::peer::offer::{self, Offer, Stance};
use crate::shutdown::Signals;
use crate::snapshot::file::SnapshotFile;
use crate::snapshot::fingerprint::Fingerprint;
use crate::snapshot::records::{self, Start};
use crate::snapshot::{etcd, term};
use crate::store_dir::State;
use crate::tls::Tls;
use crate::{sizing, store_dir, whole_file};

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
/// process, and the next start resumes it. Also refuses a restore that the flags do not fit.
pub fn run(
    config: &mut Config,
    tls: Option<&Arc<Tls>>,
    signals: &Signals,
) -> Result<Option<File>, Exit> {
    let found = EtcdDir {
        dir: &config.data_dir,
        wal: config.wal_dir.as_deref(),
    };
    let failed = |error: io::Error| found.failed(&error);
    let mut held = None;
    let state = State::of(found.dir, found.wal).map_err(failed)?;
    if found.has_stray().map_err(failed)? {
        tracing::warn!("etcd was started on Stoa's data directory; moving its database aside");
        found.remove_stray()?;
    } else if matches!(state, State::Etcd | State::Both) {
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
    } else if state == State::Imported {
        found.check_unchanged()?;
    } else {
        found.check_new()?;
    }
    found.end()?;
    restored_alone::check_store(config)?;
    let joined = behind::join_if_marked(config);
    joined.map_err(|error| Exit::of_io(store_dir::BEHIND, &error))?;
    Ok(held)
}

/// Builds the store, unless this member must copy it. Returns etcd's database file, still locked.
fn import_database(
    config: &Config,
    tls: Option<&Arc<Tls>>,
    found: &EtcdDir<'_>,
) -> Result<File, Exit> {
    let (failed, work) = (|error| found.failed(&error), found.work());
    let database = found.hold()?;
    let path = found.dir.join(store_dir::ETCD_DATABASE);
    let about = database.metadata().map_err(failed)?;
    tracing::info!(file = %path.display(), bytes = about.len(), "importing etcd data");
    let file = SnapshotFile::open(&path, true, false)?;
    found
        .resume(&about, config.flags.force_new_cluster)
        .map_err(failed)?;
    let saved = Plan::load(&work).map_err(failed)?;
    let peer_tls = tls.map(Arc::as_ref);
    let (log, members) = read_cluster(config, peer_tls, &file, found, saved.is_some())?;
    if log.is_restored_alone {
        restored_alone::check_flags(config)?;
    }
    let has_others = members.peers.len() > 1 && !log.is_restored;
    let plan = saved
        .map_or_else(|| first_plan(config, &log, has_others, &work), Ok)
        .map_err(failed)?;
    let source = Source {
        dir: found,
        file: &file,
        log: &log,
        members: &members,
        ttl_min_s: config.raft_timing().ttl_min_s(),
    };
    let mut agreement = Agreement::new(source, plan, peer_tls);
    let _serving = has_others.then(|| Callers::listen_with(config, tls, agreement.pages()));
    let (outcome, offer) = (agreement.reach()?, agreement.offer());
    if offer.stance == Stance::Pledged {
        let text = serde_json::json!(offer).to_string();
        whole_file::write(&work, offer::FILE, &text).map_err(failed)?;
    }
    match outcome {
        Outcome::Join => behind::mark(&work, &members, log.member).map_err(failed)?,
        Outcome::Import(Replayed { records, end }) => {
            let file = file.followed_by(Box::new(move |visit| {
                records
                    .iter()
                    .try_for_each(|(key, value)| visit(key, value))
            }));
            whole_file::remove(&work.join(store_dir::BEHIND)).map_err(failed)?;
            whole_file::write(&work, store_dir::SHARDS_PROPOSAL, &offer.shards.to_string())
                .map_err(failed)?;
            build(config, found, (&file, end), (&log, members), offer)?;
        }
    }
    Ok(database)
}

/// The plan to import this member's own log. Without others to ask, it is final.
fn first_plan(config: &Config, log: &EtcdLog, has_others: bool, work: &Path) -> io::Result<Plan> {
    let pin = sizing::pin_cores(&config.flags, config.tuning.as_ref());
    let usual = sizing::shards(sizing::executors(config.flags.cores, pin));
    let offer = Offer {
        cluster: log.cluster,
        member: log.member,
        last: log.last,
        stance: Stance::Open,
        shards: config.flags.shards.unwrap_or(usual),
        is_shards_fixed: config.flags.shards.is_some(),
    };
    let (log, is_final) = (log.recent.clone(), !has_others);
    let plan = Plan {
        offer,
        log,
        is_final,
    };
    if is_final {
        plan.save(work)?;
    }
    Ok(plan)
}

fn build(
    config: &Config,
    found: &EtcdDir<'_>,
    (file, mut end): (&SnapshotFile, RestoreEnd),
    (log, mut members): (&EtcdLog, Members),
    offer: Offer,
) -> Result<(), Exit> {
    let (begun, count) = (Instant::now(), members.peers.len());
    if count == 1 && restored_alone::expects_others(config) {
        // The flags are older than this membership, which sets it apart from a restored one.
        members.version += 1;
    }
    end.term = end.term.max(log.term).max(offer.last.term);
    // etcd's tools reset the term to 1 when they restore a snapshot.
    if log.term <= 1 || config.flags.force_new_cluster {
        end.term = end.term.max(term::above_all_earlier());
    }
    let cluster = match count {
        1 => log.cluster,
        _ => shared_id(file, log, &members, &end, &found.work().join("fingerprint"))?,
    };
    let start = Start {
        superblock: records::superblock((cluster, log.member), offer.shards),
        members,
        end,
        bump_revision: 0,
        is_resumable: true,
    };
    let end = records::write(file, start, found.dir, found.wal)?;
    tracing::info!(
        revision = end.revision,
        members = count,
        etcd_commit_index = offer.last.index,
        replayed_entries = offer.last.index - log.applied,
        cluster_id = format!("{cluster:x}"),
        took = ?begun.elapsed(),
        "imported etcd data"
    );
    Ok(())
}

/// Reads etcd's WAL and membership, and checks that no other member runs etcd. That is reported
/// before any fault in the data, whose remedies assume that all members have stopped. If that
/// `was_checked` by an earlier attempt, a silent host does not cost its progress.
fn read_cluster(
    config: &Config,
    tls: Option<&Tls>,
    file: &SnapshotFile,
    found: &EtcdDir<'_>,
    was_checked: bool,
) -> Result<(EtcdLog, Members), Exit> {
    let is_forced = config.flags.force_new_cluster;
    let read = read_log(file, found).and_then(|log| {
        let members = read_members(file, &log, is_forced, found);
        let mut unapplied = log.recent.all.iter().filter(|it| it.index > log.applied);
        if members.is_err() && unapplied.any(|it| it.kind != 0) {
            let why = "etcd's log has changes of members that only etcd can apply to this database";
            return Err(found.refused(&format!("{why}. Nothing was changed. {REMEDY}")));
        }
        Ok((log, members?))
    });
    let (mut others, assume_stopped) = match &read {
        Ok((_, members)) => (
            members.peers.clone(),
            config.flags.assume_etcd_stopped || was_checked,
        ),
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
    saved: &Path,
) -> Result<u64, Exit> {
    // Up to 3.4, each member hashed a password with a salt of its own.
    let version = file.value(etcd::CLUSTER, etcd::CLUSTER_VERSION)?;
    let is_old = version.is_some_and(|it| it.starts_with(b"3.3.") || it.starts_with(b"3.4."));
    let is_hashed_locally = |user: &str| is_old || log.hashed_locally.contains(user);
    let fingerprint = Fingerprint::of(file, members, end, is_hashed_locally, Some(saved))?;
    tracing::info!(%fingerprint, "computed data fingerprint; it must match on all members");
    Ok(fingerprint.cluster_id(log.cluster, 0))
}
