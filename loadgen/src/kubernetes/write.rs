//! A conditional write, retried through errors and conflicts.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::api;
use super::cluster::Cluster;
use super::connection::{Connection, RETRY_DELAY, is_transient};
use super::list::{Version, version};
use crate::client::{CALL_LIMIT, Status};
use crate::model::{Release, Resource, Verb};

const BACKOFF_MAX: Duration = Duration::from_secs(1);

pub struct Write {
    pub verb: Verb,
    pub resource: Resource,
    pub key: Bytes,
    pub value: Bytes,
    pub lease: i64,
}

enum Attempt {
    Done(i64),
    /// The compare failed. Holds the object's current version, or revision 0 if it does not exist.
    Conflict(Version),
}

impl Write {
    async fn attempt(
        &self,
        release: Release,
        connection: &Connection,
        known: i64,
    ) -> Result<Attempt, Status> {
        let mut request = api::write(self.verb, &self.key, &self.value, known, self.lease);
        if self.verb == Verb::Delete && !release.reads_when_delete_fails() {
            request.failure.clear();
        }
        let answer = connection.txn(&request).await?;
        let present = match &request.failure[..] {
            _ if answer.succeeded => {
                return Ok(Attempt::Done(api::revision(answer.header.as_ref())));
            }
            [] => connection
                .range(&api::get(self.key.clone()))
                .await?
                .kvs
                .pop(),
            _ => api::present(answer),
        };
        Ok(Attempt::Conflict(present.as_ref().map_or((0, 0), version)))
    }

    /// Writes an object that was at revision `known`, with retries. Returns its new version.
    pub async fn run(
        &self,
        cluster: &Cluster,
        connection: &Connection,
        mut known: i64,
        due: Instant,
    ) -> Option<Version> {
        // After an error the write may or may not have been applied.
        let (mut backoff, mut is_unsure) = (RETRY_DELAY, false);
        while due.elapsed() < CALL_LIMIT {
            let attempt = self.attempt(cluster.model.release, connection, known).await;
            let may_pass = attempt.as_ref().is_err_and(is_transient);
            let attempt = cluster.record().call(attempt);
            match attempt {
                Some(Attempt::Done(revision)) => {
                    cluster.record().acknowledged(self.resource, revision);
                    return Some((revision, crc32c::crc32c(&self.value)));
                }
                Some(Attempt::Conflict(found @ (present, _))) => {
                    let measured = &mut cluster.record().measured;
                    measured.conflicts += 1;
                    match (self.verb, present) {
                        (Verb::Create, 1..) => return Some(found),
                        (Verb::Delete, 0) if is_unsure => return Some(found),
                        _ => measured.lost += u64::from(present < known),
                    }
                    known = Some(present).filter(|present| *present > 0)?;
                }
                None if may_pass => {
                    tokio::time::sleep(backoff).await;
                    (backoff, is_unsure) = (BACKOFF_MAX.min(backoff * 2), true);
                }
                None => break,
            }
        }
        None
    }
}
