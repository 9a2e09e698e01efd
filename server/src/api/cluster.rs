//! The Cluster service. Membership changes go through the leader, which rejects the same requests
//! as etcd, with the same messages.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use engine::group::types::Members;
use engine::ids::MemberId;
use engine::request::ChangeMembers;
use proto::etcdserverpb as pb;

use super::{Api, decode};
use crate::config::identity;
use crate::config::urls::Url;
use crate::grpc::{Code, Metadata, Reply, Status};

/// Maximum total size of a member's peer URLs, which every member holds in memory.
const PEER_URLS_BYTES_MAX: usize = 64 << 10;

impl Api {
    pub(super) async fn member_list(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::MemberListRequest = decode(message)?;
        let members = match request.linearizable {
            true => self.core.cluster.linearizable_members().await?,
            false => self.core.cluster.members().await?,
        };
        self.store(meta).await?.check_authenticated()?;
        Ok(Reply::encode(&pb::MemberListResponse {
            header: self.member_header(),
            members: listed(&members),
        }))
    }

    /// As in etcd, the URLs are not parsed, but no other member may be using them.
    pub(super) async fn member_update(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::MemberUpdateRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        check_length(&request.peer_urls)?;
        let change = ChangeMembers::Move {
            member: MemberId(request.id),
            peer_urls: request.peer_urls,
        };
        let members = self.core.cluster.change_members(change).await?;
        Ok(Reply::encode(&pb::MemberUpdateResponse {
            header: self.member_header(),
            members: listed(&members),
        }))
    }

    pub(super) async fn member_add(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::MemberAddRequest = decode(message)?;
        // As in etcd, validate the URLs before checking permissions.
        let is_bad = |url: &String| Url::parse(url).is_err();
        if request.peer_urls.is_empty() || request.peer_urls.iter().any(is_bad) {
            return Err(bad_urls());
        }
        self.store(meta).await?.check_admin()?;
        check_length(&request.peer_urls)?;
        let mut peer_urls = request.peer_urls;
        peer_urls.sort_unstable();
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let member = identity::added_id(&peer_urls, now.unwrap_or_default().as_secs());
        let change = ChangeMembers::Add {
            member,
            peer_urls: peer_urls.clone(),
            is_learner: request.is_learner,
        };
        let members = self.core.cluster.change_members(change).await?;
        Ok(Reply::encode(&pb::MemberAddResponse {
            header: self.member_header(),
            member: Some(pb::Member {
                id: member.0,
                peer_urls,
                is_learner: request.is_learner,
                ..Default::default()
            }),
            members: listed(&members),
        }))
    }

    pub(super) async fn member_remove(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::MemberRemoveRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let change = ChangeMembers::Remove(MemberId(request.id));
        let members = self.core.cluster.change_members(change).await?;
        Ok(Reply::encode(&pb::MemberRemoveResponse {
            header: self.member_header(),
            members: listed(&members),
        }))
    }

    /// The response to a removal of this member that has committed.
    pub(super) async fn own_removal_reply(&self, meta: &Metadata) -> Result<Reply, Status> {
        // Another client's call may have been the one that took effect.
        self.store(meta).await?.check_admin()?;
        let mut members = listed(&self.core.context().members());
        members.retain(|member| member.id != self.member.0);
        Ok(Reply::encode(&pb::MemberRemoveResponse {
            header: self.member_header(),
            members,
        }))
    }

    pub(super) async fn member_promote(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::MemberPromoteRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let change = ChangeMembers::Promote(MemberId(request.id));
        let members = self.core.cluster.change_members(change).await?;
        Ok(Reply::encode(&pb::MemberPromoteResponse {
            header: self.member_header(),
            members: listed(&members),
        }))
    }

    /// As in etcd, membership responses carry no revision.
    fn member_header(&self) -> Option<pb::ResponseHeader> {
        self.pb_header(0)
    }

    /// Whether this member is a learner. Learners serve only a few RPCs.
    pub(super) fn is_learner(&self) -> bool {
        let context = self.core.context();
        !context.is_alone() && context.members().is_learner(self.core.about().member)
    }
}

fn listed(members: &Members) -> Vec<pb::Member> {
    let member = |(id, member): (&MemberId, &engine::group::types::Peer)| pb::Member {
        id: id.0,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: members.is_learner(*id),
    };
    members.peers.iter().map(member).collect()
}

fn check_length(urls: &[String]) -> Result<(), Status> {
    // Add a fixed overhead so that empty URLs count too.
    let bytes = |url: &String| url.len() + size_of::<u32>();
    match urls.iter().map(bytes).sum::<usize>() > PEER_URLS_BYTES_MAX {
        true => Err(bad_urls()),
        false => Ok(()),
    }
}

fn bad_urls() -> Status {
    let text = "etcdserver: given member URLs are invalid";
    Status::new(Code::InvalidArgument, text)
}

pub(super) fn not_for_learners() -> Status {
    let text = "etcdserver: rpc not supported for learner";
    Status::new(Code::FailedPrecondition, text)
}
