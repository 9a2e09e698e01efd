//! Downloads a snapshot and checks its hash.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use client::{Keep, Status};
use proto::etcdserverpb as pb;
use server::net::outgoing::within;
use server::rpc::method::Method;
use server::sizing::memory::FileLimit;
use server::whole_file;

use super::cluster::{Remote, long_call, start};
use super::error::Error;

/// A server may read all its data before it sends the first part.
const SILENT_MAX: Duration = Duration::from_secs(300);

/// Syncing as the file grows spares a server on the same disk one long flush.
const SYNC_BYTES: u64 = 1 << 20;

/// Saves a snapshot as `path`, which is replaced only by a complete and durable file, and returns
/// its size. `progress` gets the bytes received and expected. The member need not have a quorum.
pub async fn save_snapshot(
    remote: &Remote,
    path: &Path,
    progress: impl FnMut(u64, u64),
) -> Result<u64, Error> {
    let dir = path
        .parent()
        .filter(|dir| *dir != Path::new(""))
        .unwrap_or(Path::new("."));
    let cannot = |error: io::Error| Error::Create(path.into(), error);
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Error::NotAFile(path.into()));
    }
    let mut name = tempfile::Builder::new();
    let name = name
        .prefix(path.file_name().unwrap_or_default())
        .suffix(".part");
    let part = name.tempfile_in(dir).map_err(cannot)?;
    let bytes = download(remote, part.as_file(), path, FileLimit::at(path), progress).await?;
    part.persist(path).map_err(|failed| cannot(failed.error))?;
    whole_file::sync(dir).map_err(|error| Error::Write(dir.into(), error))?;
    Ok(bytes)
}

/// Writes a snapshot to `file`, which errors call `path`, and returns its size.
pub async fn download(
    remote: &Remote,
    mut file: &File,
    path: &Path,
    limit: FileLimit,
    mut progress: impl FnMut(u64, u64),
) -> Result<u64, Error> {
    let link = remote
        .link()
        .await
        .map_err(|status| remote.error(&status))?;
    let lost = |status: Status| {
        remote.leave_after(&link, &status);
        remote.error(&status)
    };
    let failed = |error| Error::Write(path.into(), error);
    let body = start(
        &link,
        Method::Snapshot,
        &pb::SnapshotRequest {},
        Keep::Messages,
    );
    let mut body = body.map_err(lost)?;
    // The last bytes are the hash of those before them.
    let (mut hash, mut tail) = (Context::new(&SHA256), Vec::new());
    let (mut bytes, mut synced) = (0, 0);
    while let Some(part) = within(
        SILENT_MAX,
        long_call(&link, body.next::<pb::SnapshotResponse>()),
    )
    .await
    .map_err(lost)?
    {
        limit
            .check(part.remaining_bytes.saturating_add(bytes))
            .map_err(failed)?;
        file.write_all(&part.blob).map_err(failed)?;
        tail.extend_from_slice(&part.blob);
        hash.update(
            tail.drain(..tail.len().saturating_sub(SHA256_OUTPUT_LEN))
                .as_slice(),
        );
        bytes += part.blob.len() as u64;
        if bytes - synced >= SYNC_BYTES {
            file.sync_data().map_err(failed)?;
            synced = bytes;
        }
        progress(bytes, bytes.saturating_add(part.remaining_bytes));
    }
    if hash.finish().as_ref() != tail {
        return Err(Error::DamagedDownload);
    }
    file.sync_all().map_err(failed)?;
    Ok(bytes)
}
