//! A server's response to one step, normalized by removing cluster-specific and nondeterministic
//! parts.

use std::fmt;
use std::time::Instant;

use bytes::Bytes;
use prost::Message;
use proto::{v3electionpb as el, v3lockpb as lo};
use testkit::client::{Status, pb};

use super::{text, ties};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The RPC path and the encoded response.
    Message(&'static str, Bytes),
    /// A gRPC error.
    Refused(Status),
    /// Any other result, such as the absence of a response.
    Word(String),
}

impl Outcome {
    /// An answer of a unary call or one message of a stream.
    pub fn of<A: Message>(path: &'static str, result: Result<A, Status>) -> Outcome {
        match result {
            Ok(message) => Outcome::Message(path, message.encode_to_vec().into()),
            Err(status) => Outcome::Refused(status),
        }
    }

    pub fn word(text: impl Into<String>) -> Outcome {
        Outcome::Word(text.into())
    }

    /// Whether the response was lost, so that the request's effect is unknown.
    pub fn is_missing(&self) -> bool {
        matches!(self, Outcome::Refused(status) if status.is_transport())
    }

    pub fn refusal(&self) -> Option<&str> {
        match self {
            Outcome::Refused(status) => Some(&status.message),
            Outcome::Message(..) | Outcome::Word(_) => None,
        }
    }

    /// Decodes the message if it came from the RPC `path`.
    pub fn message<A: Message + Default>(&self, path: &str) -> Option<A> {
        match self {
            Outcome::Message(from, bytes) if *from == path => A::decode(bytes.clone()).ok(),
            _ => None,
        }
    }

    /// The revision in the header of an answer. Every answer has its header in field 1.
    pub fn revision(&self) -> Option<i64> {
        #[derive(Clone, PartialEq, Message)]
        struct Headed {
            #[prost(message, optional, tag = "1")]
            header: Option<pb::ResponseHeader>,
        }
        let Outcome::Message(_, bytes) = self else {
            return None;
        };
        let headed = Headed::decode(bytes.clone()).ok()?;
        headed.header.map(|h| h.revision)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Message(path, bytes) => f.write_str(&text::answer(path, bytes)),
            Outcome::Refused(status) => write!(f, "error {status}"),
            Outcome::Word(word) => f.write_str(word),
        }
    }
}

/// Context for normalizing a response.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// When this server started.
    pub opened: Instant,
    /// Whether to normalize the order of ties in a sort (see `ties`).
    pub settles_ties: bool,
}

/// Removes the server-specific parts of a response.
pub trait Normalize<A> {
    fn tidy(&self, _answer: &mut A, _setting: Setting) {}
}

macro_rules! tidy_already {
    ($($request:ty => $answer:ty),* $(,)?) => { $(impl Normalize<$answer> for $request {})* };
}

tidy_already! {
    pb::PutRequest => pb::PutResponse,
    pb::DeleteRangeRequest => pb::DeleteRangeResponse,
    pb::CompactionRequest => pb::CompactionResponse,
    pb::LeaseGrantRequest => pb::LeaseGrantResponse,
    pb::LeaseRevokeRequest => pb::LeaseRevokeResponse,
    pb::HashKvRequest => pb::HashKvResponse,
    pb::AlarmRequest => pb::AlarmResponse,
    pb::DefragmentRequest => pb::DefragmentResponse,
    el::ProclaimRequest => el::ProclaimResponse,
    el::LeaderRequest => el::LeaderResponse,
    el::ResignRequest => el::ResignResponse,
    el::CampaignRequest => el::CampaignResponse,
    lo::UnlockRequest => lo::UnlockResponse,
    lo::LockRequest => lo::LockResponse,
    pb::AuthEnableRequest => pb::AuthEnableResponse,
    pb::AuthStatusRequest => pb::AuthStatusResponse,
    pb::AuthUserAddRequest => pb::AuthUserAddResponse,
    pb::AuthUserGetRequest => pb::AuthUserGetResponse,
    pb::AuthUserListRequest => pb::AuthUserListResponse,
    pb::AuthUserDeleteRequest => pb::AuthUserDeleteResponse,
    pb::AuthUserChangePasswordRequest => pb::AuthUserChangePasswordResponse,
    pb::AuthUserGrantRoleRequest => pb::AuthUserGrantRoleResponse,
    pb::AuthUserRevokeRoleRequest => pb::AuthUserRevokeRoleResponse,
    pb::AuthRoleAddRequest => pb::AuthRoleAddResponse,
    pb::AuthRoleGetRequest => pb::AuthRoleGetResponse,
    pb::AuthRoleListRequest => pb::AuthRoleListResponse,
    pb::AuthRoleDeleteRequest => pb::AuthRoleDeleteResponse,
    pb::AuthRoleGrantPermissionRequest => pb::AuthRoleGrantPermissionResponse,
    pb::AuthRoleRevokePermissionRequest => pb::AuthRoleRevokePermissionResponse,
}

impl Normalize<pb::RangeResponse> for pb::RangeRequest {
    fn tidy(&self, answer: &mut pb::RangeResponse, setting: Setting) {
        if setting.settles_ties {
            ties::settle(self, answer);
        }
    }
}

impl Normalize<pb::TxnResponse> for pb::TxnRequest {
    fn tidy(&self, answer: &mut pb::TxnResponse, setting: Setting) {
        if setting.settles_ties {
            ties::each_range(self, answer, ties::settle);
        }
    }
}

/// Normalizes a remaining TTL. It ticks at different moments on each server, but cannot have
/// dropped by more than the server's uptime.
fn settle_ttl(ttl: &mut i64, granted: i64, setting: Setting) {
    let passed_max = setting.opened.elapsed().as_secs() as i64 + 1;
    if *ttl > 0 && (0..=passed_max).contains(&(granted - *ttl)) {
        *ttl = granted;
    }
}

impl Normalize<pb::LeaseTimeToLiveResponse> for pb::LeaseTimeToLiveRequest {
    fn tidy(&self, answer: &mut pb::LeaseTimeToLiveResponse, setting: Setting) {
        settle_ttl(&mut answer.ttl, answer.granted_ttl, setting);
        answer.keys.sort();
    }
}

impl Normalize<pb::LeaseLeasesResponse> for pb::LeaseLeasesRequest {
    fn tidy(&self, answer: &mut pb::LeaseLeasesResponse, _: Setting) {
        answer.leases.sort_by_key(|l| l.id);
    }
}

impl Normalize<pb::StatusResponse> for pb::StatusRequest {
    /// Keeps only the header, the errors and the learner flag.
    fn tidy(&self, answer: &mut pb::StatusResponse, _: Setting) {
        *answer = pb::StatusResponse {
            header: answer.header,
            errors: std::mem::take(&mut answer.errors),
            is_learner: answer.is_learner,
            ..Default::default()
        };
    }
}

impl Normalize<pb::HashResponse> for pb::HashRequest {
    /// The hash covers all of a member's tables, including names and members, which differ.
    fn tidy(&self, answer: &mut pb::HashResponse, _: Setting) {
        answer.hash = 0;
    }
}
