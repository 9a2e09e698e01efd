//! A rehearsal: every step of a migration but the cut, into a temporary server that only this user
//! can reach. etcd is only read.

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
use server::fatal::UNAVAILABLE_AFTER;
use server::sizing::memory::FileLimit;

use super::error::{Error, Result};
use super::pair::Pair;
use super::source::Source;
use super::standby::Standby;
use super::start;
use super::verify::{Members, verify};
use crate::remote;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The commands that run in the temporary directory. The server has no TLS, so it could not tell
/// who has a certificate, and its users are not enforced.
const RESTORE: &str = "migrate restore seed.db --without-auth --data-dir data \
                       --initial-advertise-peer-urls unix://peer:0";
const SERVE: &str = "--data-dir data --quota-backend-bytes -1 --log-level error --pin-cores never \
                     --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 \
                     --listen-peer-urls unix://peer:0 --initial-advertise-peer-urls unix://peer:0 \
                     --initial-cluster default=unix://peer:0";

pub async fn rehearse(etcd: Source, parent: &Path) -> Result<()> {
    let cannot = |error| remote::Error::Create(parent.join("stoa-rehearsal"), error);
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
    let pair = Pair::new(etcd, stoa, UNAVAILABLE_AFTER);
    let alarms = async || pair.etcd.alarms(pb::AlarmType::Corrupt).await;
    if let Some(&member) = pair.retry(alarms).await?.first() {
        return Err(Error::Alarmed { member });
    }
    let (begun, mut server) = (Instant::now(), None);
    let seed = dir.path().join("seed.db");
    let standby = async {
        // The store stands beside its seed, and takes up to twice as much with its log.
        let store_bytes = 2 * seed.metadata().map_err(cannot)?.len();
        FileLimit::left_in(dir.path())
            .check(store_bytes)
            .map_err(cannot)?;
        let mut restore = Subprocess::start(RESTORE, dir.path())?;
        while !restore.has_ended()? {
            pair.progress.state("restoring");
            Sleep::new(LOOK_EVERY).await;
        }
        let server = server.insert(Subprocess::start(SERVE, dir.path())?);
        loop {
            match pair.bind().await {
                Err(error) if error.is_transient() && !server.has_ended()? => {
                    Sleep::new(LOOK_EVERY).await
                }
                bound => return bound,
            }
        }
    };
    start::seed(&pair, &seed, standby, report(&pair, begun)).await
}

async fn report(pair: &Pair, begun: Instant) -> Result<()> {
    verify(pair, Members::Any).await?;
    pair.retry(async || pair.copy_leases(false).await).await?;
    pair.catch_up().await?;
    let (copying, begun) = (begun.elapsed().as_secs_f64(), Instant::now());
    pair.catch_up().await?;
    let last_steps = async || {
        if pair.etcd.auth_status().await?.is_none() && pair.etcd.has_accounts().await? {
            pair.etcd.accounts(&pair.progress).await?;
        }
        pair.copy_leases(true).await
    };
    pair.retry(last_steps).await?;
    let pause_ms = begun.elapsed().as_millis();
    let status = pair.retry(async || pair.stoa.status().await).await?;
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
    fn start(args: &str, dir: &'a Path) -> Result<Self> {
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
        let child = spawn().map_err(Error::TemporaryServer)?;
        Ok(Self { child, dir })
    }

    /// Fails with the last line of a run that has failed.
    fn has_ended(&mut self) -> Result<bool> {
        match self.child.try_wait().map_err(Error::TemporaryServer)? {
            Some(status) if !status.success() => {
                let errors = fs::read_to_string(self.dir.join("errors")).unwrap_or_default();
                let last = errors.lines().last().map_or(status.to_string(), Into::into);
                Err(Error::TemporaryServer(io::Error::other(last)))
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
