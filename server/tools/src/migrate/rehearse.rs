//! A rehearsal: every step of a migration but the cut, into a temporary server that only this user
//! can reach. etcd is only read.

use std::cell::Cell;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use client::Options;
use indicatif::HumanBytes;
use proto::etcdserverpb as pb;
use runtime::timer::Sleep;
use server::fatal::{Exit, UNAVAILABLE_AFTER};
use server::rpc::Method;

use super::follower::{Follower, during};
use super::source::Source;
use super::standby::Standby;
use super::start;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The commands that run in the temporary directory. The server has no TLS, so it could not tell
/// who has a certificate, and its users are not enforced.
const RESTORE: &str = "migrate restore seed.db --without-auth --data-dir data \
                       --initial-advertise-peer-urls unix://peer:0";
const SERVE: &str = "--data-dir data --quota-backend-bytes -1 --log-level error --pin-cores never \
                     --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 \
                     --listen-peer-urls unix://peer:0 --initial-advertise-peer-urls unix://peer:0 \
                     --initial-cluster default=unix://peer:0";

pub async fn rehearse(etcd: Source, parent: &Path) -> Result<(), Exit> {
    let cannot = |error: io::Error| Exit::cannot_create(&parent.join("stoa-rehearsal"), &error);
    let mut dir = tempfile::Builder::new();
    let dir = dir
        .prefix("stoa-rehearsal-")
        .permissions(Permissions::from_mode(0o700));
    let dir = dir.tempdir_in(parent).map_err(cannot)?;
    // The path of a socket must be short.
    let opened = File::open(dir.path()).map_err(cannot)?;
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&opened);
    let stoa = Standby::new(Options {
        endpoints: vec![format!("unix:///proc/self/fd/{descriptor}/client:0")],
        ..Options::default()
    })?;
    let pair = Follower::new(etcd, stoa, UNAVAILABLE_AFTER);
    if let Some(member) = pair.etcd.alarms(pb::AlarmType::Corrupt).await?.first() {
        let text =
            format!("etcd has a CORRUPT alarm for member {member:x}, so a cut would be refused");
        return Err(Exit::MigrationFailed(text));
    }
    let (begun, mut server) = (Instant::now(), None);
    let standby = async |_: &Cell<i64>| {
        let mut restore = Subprocess::start(RESTORE, dir.path())?;
        while !restore.has_ended()? {
            pair.progress.state("restoring");
            Sleep::new(LOOK_EVERY).await;
        }
        let server = server.insert(Subprocess::start(SERVE, dir.path())?);
        loop {
            match pair.bind().await {
                Err(Exit::Unavailable(_)) if !server.has_ended()? => Sleep::new(LOOK_EVERY).await,
                bound => return bound,
            }
        }
    };
    start::seed(&pair, &dir.path().join("seed.db"), standby).await?;
    during(pair.copy_changes(), report(&pair, begun)).await
}

async fn report(pair: &Follower, begun: Instant) -> Result<(), Exit> {
    pair.verify().await?;
    pair.retry(async || pair.copy_leases(false).await).await?;
    pair.catch_up().await?;
    let (copying, begun) = (begun.elapsed().as_secs_f64(), Instant::now());
    pair.catch_up().await?;
    pair.retry(async || pair.copy_leases(true).await).await?;
    if pair.etcd.auth_status().await?.is_none() && pair.etcd.has_accounts().await? {
        pair.etcd.accounts(&pair.progress).await?;
    }
    let pause_ms = begun.elapsed().as_millis();
    let status = pair
        .stoa
        .remote
        .call(Method::Status, &pb::StatusRequest {})
        .await;
    let status: pb::StatusResponse = status.map_err(|status| pair.stoa.exit(&status))?;
    pair.progress.step(&format!(
        "the rehearsal passed, and etcd is unchanged\n\
         copying and verifying took {copying:.1} s\n\
         the copying that a cut does while writes pause took {pause_ms} ms\n\
         the data takes {} of Stoa's --quota-backend-bytes",
        HumanBytes(status.db_size_in_use as u64)
    ));
    Ok(())
}

/// Another run of this program, killed on drop.
struct Subprocess<'a> {
    child: Child,
    dir: &'a Path,
}

impl<'a> Subprocess<'a> {
    fn start(args: &str, dir: &'a Path) -> Result<Self, Exit> {
        let spawn = || {
            let mut command = Command::new(std::env::current_exe()?);
            command
                .args(args.split_whitespace())
                .current_dir(dir)
                .env_clear();
            command
                .stdout(Stdio::null())
                .stderr(File::create(dir.join("errors"))?)
                .spawn()
        };
        let child = spawn().map_err(failed)?;
        Ok(Self { child, dir })
    }

    /// Fails with the last line of a run that has failed.
    fn has_ended(&mut self) -> Result<bool, Exit> {
        match self.child.try_wait().map_err(failed)? {
            Some(status) if !status.success() => {
                let errors = fs::read_to_string(self.dir.join("errors")).unwrap_or_default();
                Err(failed(errors.lines().last().unwrap_or(&status.to_string())))
            }
            ended => Ok(ended.is_some()),
        }
    }
}

impl Drop for Subprocess<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn failed(why: impl std::fmt::Display) -> Exit {
    Exit::MigrationFailed(format!("the temporary server failed: {why}"))
}
