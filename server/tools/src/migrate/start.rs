//! The beginning of a migration: saves a snapshot, and keeps etcd's changes in a temporary file
//! until the standby runs, since etcd may compact them meanwhile.

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use engine::node::message::migration::Action;
use indicatif::HumanBytes;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use runtime::timer::Sleep;
use server::fatal::Exit;

use super::follower::{Follower, during};
use crate::remote::{Changes, Revision, is_transient, save_snapshot};

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How much of the temporary file is read at once.
const READ_BYTES: usize = 1 << 20;

pub async fn start(pair: &Follower, snapshot: &Path) -> Result<(), Exit> {
    let wrong = match pair.stoa.step(Action::Look).await {
        Ok(state) if state.standby => Some("--to is a standby already; run `stoa migrate follow`"),
        Ok(_) => Some("--to is running and is no standby; Stoa starts later, from the snapshot"),
        Err(Exit::Unavailable(_)) => None,
        Err(exit) => return Err(exit),
    };
    if let Some(wrong) = wrong {
        return Err(Exit::BadConfig(wrong.to_owned()));
    }
    if snapshot.exists() {
        let text = format!(
            "{} exists; delete it or choose another name",
            snapshot.display()
        );
        return Err(Exit::BadConfig(text));
    }
    let standby = async |kept: &Cell<i64>| {
        pair.progress.step(
            "leave this running; on each Stoa member, run `stoa migrate restore` with that file, \
             and start the server",
        );
        while let Err(why) = pair.bind().await {
            pair.progress.state(&format!(
                "keeping changes up to revision {}; waiting for Stoa: {why}",
                kept.get()
            ));
            // What answered may be replaced by the standby.
            pair.stoa.remote.forget_cluster();
            Sleep::new(LOOK_EVERY).await;
        }
        Ok(())
    };
    seed(pair, snapshot, standby).await?;
    pair.follow().await
}

/// Saves a snapshot, waits until `standby` runs from it, and copies the changes up to then.
/// `standby` can see the last revision that was kept.
pub async fn seed(
    pair: &Follower,
    snapshot: &Path,
    standby: impl AsyncFnOnce(&Cell<i64>) -> Result<(), Exit>,
) -> Result<(), Exit> {
    let dir = snapshot.with_file_name(".");
    let cannot = |error: io::Error| Exit::cannot_create(snapshot, &error);
    let mut spool = tempfile::tempfile_in(&dir).map_err(cannot)?;
    let failed = |error| Exit::of_io(&format!("etcd's changes in {}", dir.display()), &error);
    let kept = Cell::new(pair.etcd.header().await?.revision);
    let changes = Changes::after(pair.etcd.remote.clone(), kept.get());
    let keep = async {
        loop {
            match changes.next().await {
                Ok(revisions) => {
                    kept.set(kept.get() + revisions.len() as i64);
                    write(&spool, revisions).map_err(failed)?;
                }
                Err(status) if is_transient(&status) => {}
                Err(status) => return Err::<Infallible, _>(pair.etcd.exit(&status)),
            }
        }
    };
    let restored = async {
        let show = |bytes, of| pair.progress.download(bytes, of);
        let bytes = save_snapshot(&pair.etcd.remote, snapshot, show).await?;
        pair.progress.step(&format!(
            "saved {} ({})",
            snapshot.display(),
            HumanBytes(bytes)
        ));
        standby(&kept).await
    };
    during(keep, restored).await?;
    drop(changes);
    spool.rewind().map_err(failed)?;
    let mut spool = BufReader::new(spool);
    while let revisions @ [_, ..] = &read(&mut spool).map_err(failed)?[..] {
        pair.copy(revisions).await?;
        pair.progress.state(&format!(
            "catching up: Stoa is at revision {}",
            pair.stoa.revision()
        ));
    }
    Ok(())
}

/// Appends each revision as its number, a length, and its events as a watch response.
fn write(mut spool: &File, revisions: Vec<Revision>) -> io::Result<()> {
    let mut out = Vec::new();
    for Revision { number, events } in revisions {
        let message = WatchResponse {
            events,
            ..WatchResponse::default()
        };
        out.extend(number.to_le_bytes());
        out.extend((message.encoded_len() as u64).to_le_bytes());
        message.encode(&mut out)?;
    }
    spool.write_all(&out)
}

/// Reads the next revisions, or none at the end.
fn read(spool: &mut BufReader<File>) -> io::Result<Vec<Revision>> {
    let (mut revisions, mut bytes) = (Vec::new(), 0);
    while bytes < READ_BYTES && !spool.fill_buf()?.is_empty() {
        let (mut number, mut len) = ([0; 8], [0; 8]);
        spool.read_exact(&mut number)?;
        spool.read_exact(&mut len)?;
        let mut message = vec![0; u64::from_le_bytes(len) as usize];
        spool.read_exact(&mut message)?;
        bytes += message.len();
        revisions.push(Revision {
            number: i64::from_le_bytes(number),
            events: WatchResponse::decode(Bytes::from(message))?.events,
        });
    }
    Ok(revisions)
}
