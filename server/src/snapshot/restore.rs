//! `stoa snapshot restore`: creates a data directory from a snapshot file.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{PathBuf, absolute};
use std::time::Duration;

use clap::Args;
use engine::format::superblock::Superblock;
use engine::group::types::{Members, Peer};
use engine::ids::MemberId;
use engine::level;
use engine::node::cluster::markers::RESTORING;
use engine::node::cores::shared::alarms::JUMP_DUE;
use engine::node::startup::restore::RestoreEnd;

use super::file::SnapshotFile;
use super::fingerprint::Fingerprint;
use super::records::{self, Start};
use super::{copy, etcd, reshard, term};
use crate::config::number::parse_bool;
use crate::config::{InitialCluster, PinCores, Url, identity, urls};
use crate::fatal::Exit;
use crate::fatal::lock::{self, DataDirLock};
use crate::store_dir::leftovers;
use crate::store_dir::relocate::settle;
use crate::{sizing, whole_file};

const DEFAULT_NAME: &str = "default";
const DEFAULT_TOKEN: &str = "etcd-cluster";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

const LOST_AND_FOUND: &str = "lost+found";

const JUMP_NOTE: &str =
    "at its start the cluster jumps above all earlier revisions, and compacts\n";

/// Of the files that keep a restore from starting.
const NAMES_SHOWN_MAX: usize = 10;

/// The arguments of `stoa snapshot restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// Path to the snapshot file.
    pub file: PathBuf,
    /// Data directory to create; must be empty if it exists [default: NAME.stoa]
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Directory for the write-ahead log, if separate from the data directory.
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
    /// Name of this member.
    #[arg(long, default_value = DEFAULT_NAME)]
    pub name: String,
    /// Members of the new cluster, as NAME=URL [default: only this member]
    #[arg(long)]
    pub initial_cluster: Option<String>,
    /// Token used to derive the IDs of the new cluster and its members.
    #[arg(long, default_value = DEFAULT_TOKEN)]
    pub initial_cluster_token: String,
    /// Peer URLs to advertise to the other members.
    #[arg(long, default_value = DEFAULT_PEER_URL)]
    pub initial_advertise_peer_urls: String,
    /// Skip the integrity hash check; needed for a database copied from a data directory.
    #[arg(long, value_name = "BOOL", value_parser = go_bool, default_value = "false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub skip_hash_check: bool,
    /// Keep the revision and the history, if no client has seen a later revision [default: begin
    /// above all earlier revisions, and cancel old watches]
    #[arg(long, conflicts_with_all = ["bump_revision", "mark_compacted"])]
    pub keep_revisions: bool,
    /// Add exactly this amount to the revision, as etcdutl does.
    #[arg(long, value_parser = clap::value_parser!(i64).range(0..=1 << 60))]
    pub bump_revision: Option<i64>,
    /// Mark all revisions up to the bumped one as compacted, forcing watchers to resync.
    #[arg(long, value_name = "BOOL", value_parser = go_bool)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub mark_compacted: Option<bool>,
    /// Accepted for etcd compatibility and ignored; no file is memory-mapped.
    #[arg(long, hide = true)]
    pub initial_memory_map_size: Option<u64>,
    /// Number of shards, 1 to 1024; must be the same on all members [default: chosen when the
    /// members first start, as for a new cluster]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
}

impl RestoreArgs {
    fn revisions(&self) -> Revisions {
        match (self.keep_revisions, self.bump_revision, self.mark_compacted) {
            (false, None, None) => Revisions::Jump,
            _ => Revisions::AsFlagged,
        }
    }

    fn describes_member(&self) -> bool {
        self.initial_cluster.is_some()
            || self.name != DEFAULT_NAME
            || self.initial_cluster_token != DEFAULT_TOKEN
            || self.initial_advertise_peer_urls != DEFAULT_PEER_URL
    }
}

/// What becomes of the snapshot's revisions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Revisions {
    /// See protocol.md, "The jump".
    Jump,
    /// They stay, apart from a bump.
    AsFlagged,
    /// See [`copy`].
    Copy,
}

fn go_bool(text: &str) -> Result<bool, String> {
    parse_bool(text).ok_or_else(|| "expected true or false".to_owned())
}

/// Creates the data directory and returns a summary. A failed restore removes its files.
/// An interrupted one leaves a marker that stops any node from opening the directory.
/// `edit` may change the state that is restored beside the keys.
pub fn run(args: &RestoreArgs, edit: impl FnOnce(&mut RestoreEnd)) -> Result<String, Exit> {
    // Wrong arguments are reported before a wrong file.
    let target = Target::new(args)?;
    let file = SnapshotFile::open_unverified(&args.file, args.skip_hash_check, true)?;
    file.verify_during(|| target.fill(&file, edit))
}

/// Like [`run`], but reads `file`, which is from a backup, in place of the one that `args` name.
/// Unless those describe a member or the revision, the result is a [`copy`].
pub fn run_from_backup(
    args: &RestoreArgs,
    file: &SnapshotFile,
    edit: impl FnOnce(&mut RestoreEnd),
) -> Result<String, Exit> {
    let mut target = Target::new(args)?;
    if target.revisions == Revisions::Jump && !args.describes_member() {
        target.revisions = Revisions::Copy;
    }
    file.verify_during(|| target.fill(file, edit))
}

/// The member to create.
struct Target {
    superblock: Superblock,
    members: Members,
    dir: TargetDir,
    wal: Option<TargetDir>,
    bump_revision: i64,
    revisions: Revisions,
    has_shards_flag: bool,
}

impl Target {
    fn new(args: &RestoreArgs) -> Result<Self, Exit> {
        let bump_revision = args.bump_revision.unwrap_or(0);
        if (bump_revision > 0) != args.mark_compacted.unwrap_or(false) {
            let what = "--bump-revision and --mark-compacted must be set together, so that \
                        watchers cannot resume across the skipped revisions";
            return Err(Exit::BadConfig(what.to_owned()));
        }
        let (superblock, members) = superblock(args)?;
        let dir = args.data_dir.clone();
        let dir = TargetDir::new(dir.unwrap_or_else(|| format!("{}.stoa", args.name).into()))?;
        let wal = args.wal_dir.clone().map(TargetDir::new).transpose()?;
        Ok(Self {
            superblock,
            members,
            dir,
            wal,
            bump_revision,
            revisions: args.revisions(),
            has_shards_flag: args.shards.is_some(),
        })
    }

    fn fill(self, file: &SnapshotFile, edit: impl FnOnce(&mut RestoreEnd)) -> Result<String, Exit> {
        let Self {
            mut superblock,
            mut members,
            dir,
            wal,
            bump_revision,
            revisions,
            has_shards_flag,
        } = self;
        let shards = superblock.shards;
        let mut end = records::read_end(file)?;
        end.term = end.term.max(term::above_all_earlier());
        edit(&mut end);
        let (jumps, is_copy) = (revisions == Revisions::Jump, revisions == Revisions::Copy);
        let originals = is_copy.then(|| copy::originals(file)).transpose()?;
        if jumps {
            // The alarm goes into the cluster ID, and the level keeps earlier releases out.
            end.alarms.push(JUMP_DUE);
            members.level = members.level.max(level::WITNESSES);
        }
        if members.peers.len() > 1 {
            let fingerprint = Fingerprint::of(file, &members, &end, |_| false, None)?;
            superblock.cluster = fingerprint.cluster_id(superblock.cluster, bump_revision);
        }
        // Lock before creating or removing anything: another restore may have started here.
        let _lock = dir.take()?;
        let _wal_lock = wal.as_ref().map(TargetDir::take).transpose()?;
        dir.mark()?;
        let start = Start {
            superblock,
            members,
            end,
            bump_revision,
            is_resumable: false,
        };
        let wal_path = wal.as_ref().map(|wal| wal.path.as_path());
        let written = records::write(file, start, &dir.path, wal_path);
        let written = written.and_then(|end| {
            settle(&dir.path, wal_path)?;
            if let Some(originals) = &originals {
                copy::mark(&dir.path, originals).map_err(|error| dir.unusable(&error))?;
            }
            if !has_shards_flag {
                reshard::allow(&dir.path).map_err(|error| dir.unusable(&error))?;
            }
            etcd::create_layout(&dir.path, wal_path);
            Ok(end)
        });
        match written {
            Ok(end) => Ok(format!(
                "{}: {} at revision {}, compacted at {}, with {}\n{}",
                dir.path.display(),
                client::plural(shards, "shard"),
                end.revision,
                end.compacted,
                client::plural(end.leases.len(), "lease"),
                if jumps { JUMP_NOTE } else { "" }
            )),
            Err(error) => {
                dir.clear();
                wal.inspect(TargetDir::clear);
                Err(error)
            }
        }
    }
}

struct TargetDir {
    path: PathBuf,
    existed: bool,
}

impl TargetDir {
    /// Fails unless the directory is absent, empty or has only an unfinished copy.
    fn new(path: PathBuf) -> Result<Self, Exit> {
        let place = |path: PathBuf, existed| Self { path, existed };
        let path = match absolute(&path) {
            Ok(absolute) => absolute,
            Err(error) => return Err(place(path, false).unusable(&error)),
        };
        let existed = path.exists();
        let place = place(path, existed);
        place.check_empty()?;
        Ok(place)
    }

    fn take(&self) -> Result<DataDirLock, Exit> {
        let lock = lock::take(&self.path, Duration::ZERO)?;
        self.check_empty()?;
        leftovers::discard(&self.path, None).map_err(|error| self.unusable(&error))?;
        Ok(lock)
    }

    /// Marks the directory as incomplete, so that no node opens it.
    fn mark(&self) -> Result<(), Exit> {
        let mark = || {
            let mut options = fs::File::options();
            options.write(true).create_new(true).mode(0o600);
            options.open(self.path.join(RESTORING))?;
            fs::File::open(&self.path)?.sync_all()
        };
        mark().map_err(|error| self.unusable(&error))
    }

    fn check_empty(&self) -> Result<(), Exit> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(|error| self.unusable(&error))?,
        };
        let left = leftovers::find(&self.path, None).map_err(|error| self.unusable(&error))?;
        let mut names = Vec::new();
        for entry in entries {
            let name = entry.map_err(|error| self.unusable(&error))?.file_name();
            if name != LOST_AND_FOUND
                && name != lock::NAME
                && !left.contains(&self.path.join(&name))
                && !whole_file::is_temporary(&name)
            {
                names.push(format!("{name:?}"));
            }
        }
        if names.is_empty() {
            return Ok(());
        }
        names.sort();
        if names.len() > NAMES_SHOWN_MAX {
            names.splice(NAMES_SHOWN_MAX.., ["and more".to_owned()]);
        }
        Err(Exit::BadConfig(format!(
            "{} exists and is not empty: it has {}; move its files out of it, or choose another",
            self.path.display(),
            names.join(", ")
        )))
    }

    fn unusable(&self, error: &std::io::Error) -> Exit {
        Exit::DataDirUnusable {
            dir: self.path.clone(),
            why: error.to_string(),
        }
    }

    fn clear(&self) {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let of_node = |entry: &fs::DirEntry| entry.file_name() != LOST_AND_FOUND;
        let mut paths: Vec<_> = entries.filter(of_node).map(|entry| entry.path()).collect();
        paths.sort_by_key(|path| path.ends_with(RESTORING));
        for path in paths {
            let _ = whole_file::remove(&path);
        }
        if !self.existed {
            let _ = fs::remove_dir(&self.path);
        }
    }
}

/// Derives the node's identity and the membership by the same rules as the server's flags.
fn superblock(args: &RestoreArgs) -> Result<(Superblock, Members), Exit> {
    let bad = |flag: &str, why: String| Exit::BadConfig(format!("--{flag}: {why}"));
    let mut advertised = urls::parse_list(&args.initial_advertise_peer_urls)
        .map_err(|why| bad("initial-advertise-peer-urls", why))?;
    advertised.sort();
    let cluster = match &args.initial_cluster {
        Some(text) => InitialCluster::parse(text).map_err(|why| bad("initial-cluster", why))?,
        None => InitialCluster::single(&args.name, &advertised),
    };
    crate::discovery::names::check_self(&cluster, &args.name, &advertised)?;
    // Peers derive this member's ID from the list, which may use a host name for the address.
    let advertised = cluster.urls_of(&args.name).unwrap_or(&advertised);
    let token = &args.initial_cluster_token;
    let id = cluster.cluster_id(token).0;
    let own = identity::member_id(advertised, token).0;
    let usual = sizing::shards(sizing::executors(None, PinCores::Auto));
    let superblock = records::superblock((id, own), args.shards.unwrap_or(usual));
    let peer = |(id, name, urls): (MemberId, &str, &[Url])| {
        let peer = Peer {
            name: name.to_owned(),
            peer_urls: urls.iter().map(|url| url.as_str().to_owned()).collect(),
            client_urls: Vec::new(),
            level: records::level(cluster.members()),
        };
        (id, peer)
    };
    let own = (MemberId(superblock.member), &*args.name, advertised);
    let peers = cluster.others(&args.name, token).chain([own]).map(peer);
    let members = Members::first(peers.collect(), &BTreeSet::new());
    Ok((superblock, members))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Restore {
        #[command(flatten)]
        args: RestoreArgs,
    }

    fn args(text: &str) -> RestoreArgs {
        let words = ["restore", "f.db"]
            .into_iter()
            .chain(text.split_whitespace());
        Restore::try_parse_from(words).unwrap().args
    }

    #[test]
    fn member_ids_derive_from_initial_cluster() {
        let list = "--initial-cluster a=http://localhost:1,b=http://localhost:2";
        let of = |name: &str, url: &str| {
            let own = format!("{list} --name {name} --initial-advertise-peer-urls {url}");
            superblock(&args(&own)).unwrap()
        };
        let (a, members) = of("a", "http://127.0.0.1:1");
        let (b, other) = of("b", "http://localhost:2");
        assert!(
            other.peers.contains_key(&MemberId(a.member))
                && members.peers.contains_key(&MemberId(b.member))
        );
        assert_eq!((a.cluster, members), (b.cluster, other));
    }

    #[test]
    fn boolean_flags_parse_as_in_etcdutl() {
        let given = args("--skip-hash-check=true --mark-compacted --bump-revision 1");
        assert!(given.skip_hash_check && given.mark_compacted == Some(true));
        let off = args("--mark-compacted=false --initial-memory-map-size 100");
        assert!(!off.skip_hash_check && off.mark_compacted == Some(false));
    }
}
