//! The Stoa side of a migration: restoring a standby, and sending it steps.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use client::{Options, Status};
use engine::error::Error as StoreError;
use engine::node::cores::shared::alarms::ALARM_STANDBY;
use engine::node::startup::restore::RestoreEnd;
use engine::request::migration::{Action, CopiedChange, CopiedRevision, Step};
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use proto::stoapb::{StepRequest, StepResponse};
use server::rpc::Method;

use super::error::{Error, Result, Transient, Usage};
use crate::remote::{Remote, Revision, is_transient};

/// A server takes a request of this size whatever its `--max-request-bytes`.
const PIECE_BYTES: usize = 448 << 10;

/// Makes a restored store a standby. etcd's alarms are about etcd's members, and are dropped.
pub fn mark(end: &mut RestoreEnd) {
    end.alarms = vec![(0, ALARM_STANDBY)];
}

pub struct Standby {
    pub remote: Rc<Remote>,
    session: Cell<u64>,
    state: Cell<StepResponse>,
}

impl Standby {
    pub fn new(options: Options) -> Result<Self> {
        Ok(Self {
            remote: Remote::new(options)?,
            session: Cell::new(new_session()),
            state: Cell::default(),
        })
    }

    /// The state after the last step.
    pub fn state(&self) -> StepResponse {
        self.state.get()
    }

    pub fn revision(&self) -> i64 {
        self.state().header.unwrap_or_default().revision
    }

    /// The member ID of this session's alarms in etcd. Its upper half names the standby.
    pub fn alarm_id(&self) -> u64 {
        let cluster = self.remote.cluster_id().expect("the standby has answered");
        (cluster >> 32 << 32) | u64::from(self.session.get() as u32)
    }

    /// Whether a cut to this standby has raised that alarm.
    pub fn owns(&self, alarm_id: u64) -> bool {
        self.remote.cluster_id().map(|id| id >> 32) == Some(alarm_id >> 32)
    }

    pub async fn step(&self, action: Action) -> Result<StepResponse> {
        let session = self.session.get();
        let mut rest = Step { session, action }.encode();
        let (id, len) = (rand::random(), rest.len());
        while !rest.is_empty() {
            let request = StepRequest {
                id,
                offset: (len - rest.len()) as u64,
                piece: rest.split_to(rest.len().min(PIECE_BYTES)),
                last: rest.is_empty(),
            };
            let state = self.remote.call(Method::MigrationStep, &request).await;
            self.state.set(self.check(state)?);
        }
        Ok(self.state())
    }

    /// Like [`Self::step`], but fails if the step was ignored for the sake of another command's
    /// cut.
    pub async fn change(&self, action: Action) -> Result<StepResponse> {
        let session = self.session.get();
        match self.step(action).await? {
            state if !state.standby => Err(Error::Promoted),
            state if ![0, session].contains(&state.cutting) => Err(Transient::OtherCut.into()),
            state => Ok(state),
        }
    }

    /// Registers a new session. An abort may be about to disarm the alarm of the former one.
    pub async fn begin_cut(&self) -> Result<()> {
        self.session.set(new_session());
        let dials = self.remote.dials();
        self.change(Action::BeginCut).await?;
        // A copy of the call that waits in another member could register it again after an abort.
        match self.remote.dials() == dials {
            true => Ok(()),
            false => Err(Transient::Overtaken.into()),
        }
    }

    pub async fn compact(&self, revision: i64) -> Result<()> {
        if revision > self.state().compacted.max(0) {
            self.change(Action::Compact(revision)).await?;
        }
        Ok(())
    }

    pub async fn copy(&self, revisions: &[Revision]) -> Result<()> {
        let change = |kv: &KeyValue| CopiedChange {
            key: kv.key.to_vec(),
            value: kv.value.to_vec(),
            create_revision: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        };
        let copy = |revision: &Revision| CopiedRevision {
            number: revision.number,
            changes: revision
                .events
                .iter()
                .flat_map(|event| &event.kv)
                .map(change)
                .collect(),
        };
        let step = Action::Copy(revisions.iter().map(copy).collect());
        self.change(step).await?;
        match revisions.last() {
            // It was ignored for a cut that has been cancelled since.
            Some(last) if self.revision() < last.number => Err(Transient::Overtaken.into()),
            _ => Ok(()),
        }
    }

    /// The status of a member that is up to date.
    pub async fn status(&self) -> Result<pb::StatusResponse> {
        self.check(self.remote.header().await)?;
        self.check(self.remote.call(Method::Status, &()).await)
    }

    /// The member that takes the calls, with its ID.
    pub async fn current_member(&self) -> Result<(u64, Rc<Remote>)> {
        let header = self.check(self.remote.header().await)?;
        Ok((header.member_id, self.remote.clone()))
    }

    /// Connects to all members but learners, which answer no HashKV.
    pub async fn voters(&self) -> Result<BTreeMap<u64, Rc<Remote>>> {
        let request = pb::MemberListRequest { linearizable: true };
        let list = self.remote.call(Method::MemberList, &request).await;
        let list: pb::MemberListResponse = self.check(list)?;
        let mut found = BTreeMap::from([self.current_member().await?]);
        let mut given = self.remote.options().endpoints.iter();
        for listed in list.members.iter().filter(|it| !it.is_learner) {
            let mut own = listed.client_urls.iter();
            while !found.contains_key(&listed.id) {
                let Some(endpoint) = given.next().or_else(|| own.next()) else {
                    let (member, name) = (listed.id, listed.name.clone());
                    return Err(Transient::MemberAbsent { member, name }.into());
                };
                found.extend(self.member_at(endpoint).await);
            }
        }
        Ok(found)
    }

    async fn member_at(&self, endpoint: &str) -> Option<(u64, Rc<Remote>)> {
        let remote = self.remote.at(endpoint)?;
        let id = remote.header().await.ok()?.member_id;
        (remote.cluster_id() == self.remote.cluster_id()).then_some((id, remote))
    }

    pub fn check<T>(&self, answer: Result<T, Status>) -> Result<T> {
        use StoreError::{Corrupt, RequestTooLarge, TooManyOps};
        answer.map_err(|status| {
            let is = |error: StoreError| status.message == error.to_string();
            let is_lasting = is(TooManyOps) || is(RequestTooLarge) || is(Corrupt);
            let side = "Stoa";
            match status.code {
                _ if is_transient(&status) => self.remote.error(&status).into(),
                _ if is_lasting => Error::CannotCopy { side, status },
                Status::FAILED_PRECONDITION => Error::CannotCopy { side, status },
                Status::UNIMPLEMENTED => Usage::NotStoa.into(),
                Status::RESOURCE_EXHAUSTED => Error::Full(status),
                Status::OUT_OF_RANGE => Transient::Compacted.into(),
                // The member repairs its page, or stops and leaves the calls to another.
                Status::DATA_LOSS | Status::INTERNAL => Transient::MemberFailed(status).into(),
                _ => self.remote.error(&status).into(),
            }
        })
    }
}

fn new_session() -> u64 {
    rand::random::<u64>() | 1
}
