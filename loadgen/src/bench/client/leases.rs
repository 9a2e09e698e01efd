//! Lease, lock and election operations.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::{v3electionpb as election, v3lockpb as lock};

use super::{Client, or_ended};
use crate::bench::keys::{ELECTION, LOCK};
use crate::bench::load::Operation;
use crate::client::{Channel, Status};

/// Minimum TTL of the lease behind a lock or a campaign, in seconds.
const SESSION_TTL: i64 = 600;

impl Client {
    pub(super) async fn grant_and_revoke(&mut self, channel: &Channel) -> Result<(), Status> {
        let id = channel.grant(self.shared.load.lease_ttl).await?.id;
        channel.revoke(id).await
    }

    pub(super) async fn renew(&mut self, channel: &Channel) -> Result<(), Status> {
        let lease = match self.lease {
            Some(lease) => lease,
            None => channel.grant(self.shared.load.lease_ttl.max(60)).await?.id,
        };
        // Restored only on success, so that the call after a failure starts with a new lease.
        self.lease = None;
        let mut renewals = match self.renewals.take() {
            Some(renewals) => {
                renewals.send(&pb::LeaseKeepAliveRequest { id: lease })?;
                renewals
            }
            None => channel.keep_alive(lease)?,
        };
        let answer = or_ended(renewals.next().await?)?;
        if answer.ttl <= 0 {
            return Err(Status::new(
                Status::NOT_FOUND,
                "the lease to renew no longer exists",
            ));
        }
        (self.lease, self.renewals) = (Some(lease), Some(renewals));
        Ok(())
    }

    /// Puts a key under a new lease and waits for it to expire. Returns the expected expiry time.
    pub(super) async fn let_expire(&mut self, channel: &Channel) -> Result<Instant, Status> {
        let ttl = self.shared.load.lease_ttl;
        // A lower bound for the grant time, which only the server knows exactly.
        let asked = Instant::now();
        let granted = channel.grant(ttl).await?;
        // Use the granted TTL: etcd raises short ones to its minimum.
        let ends = asked + Duration::from_secs(u64::try_from(granted.ttl).unwrap_or_default());
        let lease = granted.id;
        let put = pb::PutRequest {
            key: self.own_key(Operation::LeaseExpiry),
            lease,
            ..Default::default()
        };
        let mut stream = channel.watch(pb::WatchCreateRequest {
            key: self.own_key(Operation::LeaseExpiry),
            ..Default::default()
        })?;
        channel.put(&put).await?;
        loop {
            let response = or_ended(stream.next().await?)?;
            if response.canceled {
                return Err(Status::new(Status::ABORTED, response.cancel_reason));
            }
            if response.events.iter().any(|event| event.r#type == 1) {
                channel.forget_lease(lease);
                return Ok(ends);
            }
        }
    }

    async fn session(&mut self, channel: &Channel) -> Result<i64, Status> {
        // Revoke a failed session first, or its lock would block all clients until it expires.
        if let Some(id) = self.stale.take() {
            let ended = channel.revoke(id).await;
            let again = ended
                .err()
                .filter(|status| status.code != Status::NOT_FOUND);
            if let Some(status) = again {
                self.stale = Some(id);
                return Err(status);
            }
        }
        let ttl = self.shared.load.lease_ttl.max(SESSION_TTL);
        // The lease holds no keys between operations, so a new one is as good as a renewal.
        if self.session_began.elapsed().as_secs() > ttl.unsigned_abs() / 2 {
            self.lease = None;
        }
        if let Some(lease) = self.lease {
            return Ok(lease);
        }
        self.session_began = Instant::now();
        let lease = channel.grant(ttl).await?.id;
        Ok(*self.lease.insert(lease))
    }

    pub(super) async fn lock(&mut self, channel: &Channel) -> Result<(), Status> {
        let lease = self.session(channel).await?;
        let request = lock::LockRequest {
            name: Bytes::from_static(LOCK.as_bytes()),
            lease,
        };
        let round = async {
            let key = channel.lock(&request).await?.key;
            channel.unlock(&lock::UnlockRequest { key }).await
        };
        round.await.map(drop).inspect_err(|_| self.forget())
    }

    pub(super) async fn elect(&mut self, channel: &Channel) -> Result<(), Status> {
        let lease = self.session(channel).await?;
        let request = election::CampaignRequest {
            name: Bytes::from_static(ELECTION.as_bytes()),
            lease,
            value: Bytes::from(self.number.to_string()),
        };
        let round = async {
            let leader = channel.campaign(&request).await?.leader;
            let resign = election::ResignRequest { leader };
            channel.resign(&resign).await
        };
        round.await.map(drop).inspect_err(|_| self.forget())
    }

    /// Marks the session as failed. The next operation revokes it and opens a new one.
    fn forget(&mut self) {
        self.stale = self.lease.take();
    }
}
