//! etcd's RPCs as channel methods, and request builders shared by the commands.

use bytes::{Bytes, BytesMut};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::{v3electionpb as election, v3lockpb as lock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Channel, Status, Stream, frame};

pub mod paths {
    pub const PUT: &str = "/etcdserverpb.KV/Put";
    pub const RANGE: &str = "/etcdserverpb.KV/Range";
    pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
    pub const TXN: &str = "/etcdserverpb.KV/Txn";
    pub const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
    pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
    pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    pub const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    pub const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
    pub const LOCK: &str = "/v3lockpb.Lock/Lock";
    pub const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";

    /// The calls that can make the store grow.
    pub const WRITES: [&str; 6] = [PUT, TXN, DELETE, GRANT, LOCK, CAMPAIGN];
}

/// Declares unary RPC methods. They fail with the server's status or `UNAVAILABLE`.
macro_rules! unary {
    ($($name:ident $path:expr, $request:ty => $answer:ty;)+) => {
        impl Channel {
            $(
                pub async fn $name(&self, request: &$request) -> Result<$answer, Status> {
                    self.unary($path, frame(&mut BytesMut::new(), request)).await
                }
            )+
        }
    };
}

unary! {
    put paths::PUT, pb::PutRequest => pb::PutResponse;
    range paths::RANGE, pb::RangeRequest => pb::RangeResponse;
    delete paths::DELETE, pb::DeleteRangeRequest => pb::DeleteRangeResponse;
    txn paths::TXN, pb::TxnRequest => pb::TxnResponse;
    compact "/etcdserverpb.KV/Compact", pb::CompactionRequest => pb::CompactionResponse;
    alarm "/etcdserverpb.Maintenance/Alarm", pb::AlarmRequest => pb::AlarmResponse;
    defragment "/etcdserverpb.Maintenance/Defragment",
        pb::DefragmentRequest => pb::DefragmentResponse;
    status "/etcdserverpb.Maintenance/Status", pb::StatusRequest => pb::StatusResponse;
    authenticate "/etcdserverpb.Auth/Authenticate",
        pb::AuthenticateRequest => pb::AuthenticateResponse;
    lock paths::LOCK, lock::LockRequest => lock::LockResponse;
    unlock "/v3lockpb.Lock/Unlock", lock::UnlockRequest => lock::UnlockResponse;
    campaign paths::CAMPAIGN,
        election::CampaignRequest => election::CampaignResponse;
    resign "/v3electionpb.Election/Resign", election::ResignRequest => election::ResignResponse;
}

impl Channel {
    /// Grants a lease of `ttl` seconds. Behind a gate, the ID is chosen and noted before the
    /// request is sent, so that the lease can be revoked even if the response is lost.
    ///
    /// # Errors
    /// The server's status, or `UNAVAILABLE`.
    pub async fn grant(&self, ttl: i64) -> Result<pb::LeaseGrantResponse, Status> {
        let id = self.gate.as_deref().map_or(0, |gate| gate.new_lease());
        let request = frame(&mut BytesMut::new(), &pb::LeaseGrantRequest { ttl, id });
        self.unary(paths::GRANT, request).await
    }

    /// Revokes a lease.
    ///
    /// # Errors
    /// The server's status (`NOT_FOUND` if there is no such lease), or `UNAVAILABLE`.
    pub async fn revoke(&self, id: i64) -> Result<(), Status> {
        let request = frame(&mut BytesMut::new(), &pb::LeaseRevokeRequest { id });
        self.count(paths::REVOKE, request).await?;
        self.forget_lease(id);
        Ok(())
    }

    /// Notes that a lease has ended and needs no cleanup.
    pub fn forget_lease(&self, id: i64) {
        if let Some(gate) = &*self.gate {
            gate.forget_lease(id);
        }
    }

    /// Opens a watch stream and sends its first create request.
    ///
    /// # Errors
    /// `UNAVAILABLE`. Server errors surface when reading the stream.
    pub fn watch(
        &self,
        create: pb::WatchCreateRequest,
    ) -> Result<Stream<pb::WatchResponse>, Status> {
        use pb::watch_request::RequestUnion::CreateRequest;
        let request = pb::WatchRequest {
            request_union: Some(CreateRequest(create)),
        };
        self.stream(paths::WATCH, frame(&mut BytesMut::new(), &request), false)
    }

    /// Opens a keep-alive stream and renews `lease` once. Send a [`pb::LeaseKeepAliveRequest`] for
    /// each further renewal.
    ///
    /// # Errors
    /// `UNAVAILABLE`. Server errors surface when reading the stream.
    pub fn keep_alive(&self, lease: i64) -> Result<Stream<pb::LeaseKeepAliveResponse>, Status> {
        let request = pb::LeaseKeepAliveRequest { id: lease };
        let request = frame(&mut BytesMut::new(), &request);
        self.stream(paths::KEEP_ALIVE, request, false)
    }

    /// Streams a range in chunks. Servers older than 3.7 return `UNIMPLEMENTED`.
    ///
    /// # Errors
    /// `UNAVAILABLE`. Server errors surface when reading the stream.
    pub fn range_stream(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<Stream<pb::RangeStreamResponse>, Status> {
        let request = frame(&mut BytesMut::new(), request);
        self.stream(paths::RANGE_STREAM, request, true)
    }
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    }
}

/// A linearizable read of one key.
pub fn read(key: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}

pub fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// Compares the key's mod revision with `revision`. Zero requires the key to be absent.
pub fn unchanged(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Mod as i32,
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

/// The exclusive range end for `prefix`, whose last byte must be below 0xff.
pub fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Generates values by slicing a buffer of seeded random text.
pub struct Values {
    filler: Bytes,
    pub random: StdRng,
}

impl Values {
    /// `most` is the maximum value size in bytes.
    pub fn new(seed: u64, most: usize) -> Values {
        let mut random = StdRng::seed_from_u64(seed);
        let mut filler = vec![0; most];
        // Stored objects are text-heavy protobuf, so use printable bytes only.
        filler.fill_with(|| random.random_range(b' '..b'~'));
        Values {
            filler: filler.into(),
            random,
        }
    }

    /// Returns a random, most likely unique value of `len` bytes.
    pub fn cut(&mut self, len: usize) -> Bytes {
        let len = len.min(self.filler.len());
        let from = self.random.random_range(0..=self.filler.len() - len);
        self.filler.slice(from..from + len)
    }

    /// Returns a random number in `[0, 1)`.
    pub fn random_fraction(&mut self) -> f64 {
        self.random.random()
    }
}
