//! The beginning of a migration: saves a snapshot, and keeps etcd's changes until the standby runs.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use engine::request::migration::Action;
use futures::channel::oneshot;
use indicatif::HumanBytes;
use runtime::timer::{Sleep, within};

use super::copy::{copy_after, during};
use super::error::{Result, Usage};
use super::follow;
use super::pair::{FOREVER, POLL_EVERY, Pair};
use crate::remote::{self, save_snapshot};

const LOOK_EVERY: Duration = Duration::from_millis(250);

pub async fn start(pair: &Pair, snapshot: &Path) -> Result<()> {
    match pair.stoa.step(Action::Look).await {
        Ok(state) if state.standby => return Err(Usage::AlreadyStandby.into()),
        Ok(_) => return Err(Usage::AlreadyRunning.into()),
        Err(error) if !error.is_transient() => return Err(error),
        Err(_) if snapshot.exists() => return Err(Usage::FileExists(snapshot.into()).into()),
        Err(_) => {}
    }
    pair.retry(async || pair.etcd.header().await).await?;
    pair.patience.set(FOREVER);
    let is_bound = Cell::new(false);
    let standby_runs = async {
        pair.progress.step(
            "leave this running; on each Stoa member, run `stoa migrate restore` with that file, \
             and start the server",
        );
        while let Err(error) = pair.bind().await {
            pair.show_trouble("waiting for Stoa", &error);
            // What answered may be replaced by the standby.
            pair.stoa.remote.forget_cluster();
            // Should etcd be lost, this tells how far the backlog can be compacted.
            within(POLL_EVERY, pair.etcd.compacted()).await;
            Sleep::new(LOOK_EVERY).await;
        }
        is_bound.set(true);
        Ok(())
    };
    let Err(error) = seed(pair, snapshot, standby_runs, follow::poll_until_cut(pair)).await;
    match is_bound.get() {
        true => follow::end(pair, error).await,
        false => Err(error),
    }
}

/// Saves a snapshot, waits until the standby runs from it and has the changes up to then, and runs
/// `work` while the later ones are copied.
pub async fn seed<T>(
    pair: &Pair,
    snapshot: &Path,
    standby_runs: impl Future<Output = Result<()>>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let dir = snapshot.with_file_name(".");
    tempfile::tempfile_in(&dir).map_err(|error| remote::Error::Create(snapshot.into(), error))?;
    let first = pair
        .retry(async || pair.etcd.header().await)
        .await?
        .revision;
    pair.kept.set(Some(first));
    let (tell, told) = oneshot::channel();
    let restored = async {
        let save = async || {
            // A member that lags would leave a gap before the kept changes.
            pair.etcd.header().await?;
            let show = |bytes, of| pair.progress.download(bytes, of);
            Ok(save_snapshot(&pair.etcd.remote, snapshot, show).await?)
        };
        let (name, size) = (snapshot.display(), HumanBytes(pair.retry(save).await?));
        pair.progress.step(&format!("saved {name} ({size})"));
        standby_runs.await?;
        let _ = tell.send(pair.kept.get().unwrap_or(first));
        Ok(())
    };
    during(copy_after(pair, first, &dir, restored), async {
        let kept = told.await.expect("a failure of the copying drops this");
        while !pair.reaches(kept).await? {}
        pair.progress
            .step(&format!("copied the kept changes, to revision {kept}"));
        work.await
    })
    .await
}
