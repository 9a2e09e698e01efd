//! Snapshots of many keys and of gigabytes between etcd 3.7 and Stoa, both ways: the same HashKV on
//! both sides, with the time and the memory of each step. Not part of the test run. It needs about
//! six times `--gib` of disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use testkit::client::{Client, Status, pb, run as wait};
use testkit::node;
use testkit::process::{peak_of, reset_peak};
use testkit::target::{Kind, Target};
use tests::snapshots::{LEVEL, restore_command, save_command, tools};

use crate::{Failure, fill};

/// Connections, and concurrent transactions on each.
const WRITERS: (usize, usize) = (8, 16);
/// Sampling interval for a command's memory.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Timeout for HashKV, which reads the whole store.
const LIMIT: Duration = Duration::from_secs(600);
/// Both servers default to a 2 GiB quota.
const QUOTA: &str = "--quota-backend-bytes=17179869184";

#[derive(clap::Args)]
pub struct Args {
    /// Number of keys in the small-value test; 0 skips it
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Store size of the large-value test, in GiB; 0 skips it
    #[arg(long, default_value_t = 2.5)]
    gib: f64,
    /// Number of Stoa shards
    #[arg(long, default_value_t = 2)]
    shards: u16,
}

struct Tools {
    etcdctl: PathBuf,
    etcdutl: PathBuf,
    etcd: PathBuf,
    stoa: PathBuf,
    shards: u16,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let [etcdctl, etcdutl, etcd] = tools(LEVEL);
    let tools = Tools {
        etcdctl,
        etcdutl,
        etcd,
        stoa: node::stoa()?,
        shards: args.shards,
    };
    println!("| step | seconds | peak MiB | |");
    println!("|---|---|---|---|");
    if args.keys > 0 {
        let small = |n: usize| 100 + n % 300;
        // One key per revision, then many keys per revision.
        round_trip(&tools, true, args.keys, 1, &small)?;
        round_trip(&tools, false, args.keys, 100, &small)?;
    }
    if args.gib > 0.0 {
        let value = |n: usize| 2048 + n * 37 % 12_288;
        let keys = (args.gib * f64::from(1 << 30) / 8192.0) as usize;
        round_trip(&tools, true, keys, 16, &value)?;
    }
    Ok(())
}

/// Fills one server, then moves its data to the other and back.
fn round_trip(
    tools: &Tools,
    stoa_first: bool,
    keys: usize,
    keys_a_txn: usize,
    value: &dyn Fn(usize) -> usize,
) -> Result<(), Failure> {
    let first = tools.start(stoa_first)?;
    let who = name(stoa_first);
    let began = Instant::now();
    wait(fill(&first, WRITERS, (keys, keys_a_txn), |n| {
        put(n, value(n))
    }))?;
    row(
        &format!("{who}: {keys} keys are written"),
        began,
        &first,
        "",
    )?;
    let hash = hashed(&first, who)?;
    let (file, second) = tools.carry(first, stoa_first, hash)?;
    let again = tools.save(&second, !stoa_first)?;
    drop(second);
    fs::remove_file(file)?;
    let third = tools.restored(stoa_first, &again)?;
    let found = hashed(&third, who)?;
    check(hash, found, "back where it came from")?;
    println!(
        "| HashKV {:08x} at revision {} on all three | | | |",
        hash.0, hash.1
    );
    fs::remove_file(again)?;
    Ok(())
}

impl Tools {
    fn kind(&self, stoa: bool) -> Kind {
        match stoa {
            true => Kind::Stoa(self.shards),
            false => Kind::EtcdAt(self.etcd.clone()),
        }
    }

    fn start(&self, stoa: bool) -> io::Result<Target> {
        Target::start(self.kind(stoa), &[QUOTA])
    }

    /// Snapshots and stops `first`, then restores and starts the other kind of server.
    fn carry(
        &self,
        first: Target,
        stoa: bool,
        hash: (u32, i64),
    ) -> Result<(PathBuf, Target), Failure> {
        let file = self.save(&first, stoa)?;
        drop(first);
        let second = self.restored(!stoa, &file)?;
        check(hash, hashed(&second, name(!stoa))?, "on the other side")?;
        Ok((file, second))
    }

    /// Saves outside the server's home directory, which is removed with the server.
    fn save(&self, target: &Target, stoa: bool) -> Result<PathBuf, Failure> {
        let home = target.home().parent().ok_or("a home has a parent")?;
        let file = home.join(format!("{}-{}.db", name(stoa), std::process::id()));
        reset_peak(target.process().pid())?;
        let began = Instant::now();
        let command = save_command(target, &self.etcdctl, &file);
        watched(command, false)?;
        let bytes = fs::metadata(&file)?.len();
        let more = format!("{} MiB", bytes >> 20);
        row(&format!("{}: is saved", name(stoa)), began, target, &more)?;
        Ok(file)
    }

    fn restored(&self, stoa: bool, file: &Path) -> Result<Target, Failure> {
        let mut target = Target::prepare(self.kind(stoa), &[QUOTA])?;
        let shards = self.shards.to_string();
        let (program, more) = match stoa {
            true => (&self.stoa, vec!["--shards", &shards]),
            false => (&self.etcdutl, Vec::new()),
        };
        let began = Instant::now();
        let peak = watched(restore_command(&target, program, file, &more), stoa)?;
        let who = if stoa { "stoa" } else { "etcdutl" };
        let seconds = began.elapsed().as_secs_f64();
        println!("| {who} restores it | {seconds:.1} | {} | |", peak >> 20);
        let began = Instant::now();
        target.restart()?;
        row(&format!("{}: starts on it", name(stoa)), began, &target, "")?;
        Ok(target)
    }
}

fn name(stoa: bool) -> &'static str {
    if stoa { "Stoa" } else { "etcd" }
}

fn check(hash: (u32, i64), found: (u32, i64), place: &str) -> Result<(), Failure> {
    if hash != found {
        return Err(format!("HashKV is {found:08x?} {place}, and was {hash:08x?}").into());
    }
    Ok(())
}

fn row(what: &str, began: Instant, target: &Target, more: &str) -> Result<(), Failure> {
    let seconds = began.elapsed().as_secs_f64();
    let peak = peak_of(target.process().pid())? >> 20;
    println!("| {what} | {seconds:.1} | {peak} | {more} |");
    Ok(())
}

/// Runs a command and returns its highest sampled RSS in bytes. `shown` passes stderr through, for
/// the progress bar; etcd's tools are too verbose for that.
fn watched(mut command: Command, shown: bool) -> Result<u64, Failure> {
    if !shown {
        command.stderr(Stdio::null());
    }
    let mut child = command.stdout(Stdio::null()).spawn()?;
    let mut peak = 0;
    loop {
        // Before exec this reports the parent's memory, which is harmless.
        peak = peak.max(peak_of(child.id()).unwrap_or(0));
        if let Some(status) = child.try_wait()? {
            return match status.success() {
                true => Ok(peak),
                false => Err(format!("{command:?}: {status}").into()),
            };
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// HashKV of everything, and its revision.
fn hashed(target: &Target, who: &str) -> Result<(u32, i64), Failure> {
    reset_peak(target.process().pid())?;
    let began = Instant::now();
    let found = wait(async {
        let client = Client::connect(target.addr()).await;
        let client = client.map_err(Status::transport)?.with_timeout(LIMIT);
        client.hash_kv(&pb::HashKvRequest { revision: 0 }).await
    })?;
    row(&format!("{who}: HashKV"), began, target, "")?;
    let revision = found.header.map_or(0, |header| header.revision);
    Ok((found.hash, revision))
}

fn put(n: usize, len: usize) -> pb::PutRequest {
    // Vary the bytes, so that repetition cannot be optimized away.
    let value: Vec<u8> = (0..len).map(|at| (n + at * at % 251) as u8).collect();
    pb::PutRequest {
        key: format!("/registry/things/{n:09}").into(),
        value: value.into(),
        ..Default::default()
    }
}
