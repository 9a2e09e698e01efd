//! The Stoa side of a migration: restoring a standby, and sending it steps.

use std::cell::Cell;
use std::rc::Rc;

use client::{Options, Status};
use engine::error::Error;
use engine::node::message::migration::{Action, CopiedChange, CopiedRevision, Step};
use engine::node::shared::alarms::ALARM_STANDBY;
use engine::node::startup::restore::RestoreEnd;
use proto::mvccpb::KeyValue;
use proto::stoapb::{StepRequest, StepResponse};
use server::fatal::Exit;
use server::rpc::Method;

use crate::remote::{Remote, Revision};

/// A server takes a request of this size whatever its `--max-request-bytes`.
const PIECE_BYTES: usize = 448 << 10;

pub const BEGIN_AGAIN: &str =
    "stop Stoa, delete its data and begin again with `stoa migrate start`";

/// Makes a restored store a standby. etcd's alarms are about etcd's members, and are dropped.
pub fn mark(end: &mut RestoreEnd) {
    end.alarms = vec![(0, ALARM_STANDBY)];
}

pub struct Standby {
    pub remote: Rc<Remote>,
    pub session: u64,
    state: Cell<StepResponse>,
}

impl Standby {
    pub fn new(options: Options) -> Result<Self, Exit> {
        Ok(Self {
            remote: Remote::new(options)?,
            session: rand::random::<u64>() | 1,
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

    pub async fn step(&self, action: Action) -> Result<StepResponse, Exit> {
        let session = self.session;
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
            self.state.set(state.map_err(|status| self.exit(&status))?);
        }
        Ok(self.state())
    }

    /// Like [`Self::step`], but fails if the step was ignored for the sake of another command's
    /// cut.
    pub async fn change(&self, action: Action) -> Result<(), Exit> {
        let state = self.step(action).await?;
        if !state.standby {
            return Err(Exit::MigrationFailed(
                "Stoa has been cut over meanwhile".to_owned(),
            ));
        }
        if ![0, self.session].contains(&state.cutting) {
            let text = "a cut is under way; if it was killed, run `stoa migrate cut` again, or \
                        `stoa migrate abort`";
            return Err(Exit::Unavailable(text.to_owned()));
        }
        Ok(())
    }

    pub async fn copy(&self, revisions: &[Revision]) -> Result<(), Exit> {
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
        self.change(Action::Copy(revisions.iter().map(copy).collect()))
            .await
    }

    pub fn exit(&self, status: &Status) -> Exit {
        let failed =
            |remedy: &str| Exit::MigrationFailed(format!("Stoa: {}; {remedy}", status.message));
        let is = |error: Error| status.message == error.to_string();
        match status.code {
            Status::UNIMPLEMENTED => Exit::BadConfig(
                "--to names a server that is not Stoa, or an older build".to_owned(),
            ),
            Status::FAILED_PRECONDITION => failed(BEGIN_AGAIN),
            _ if is(Error::TooManyOps) || is(Error::RequestTooLarge) || is(Error::Corrupt) => {
                failed(BEGIN_AGAIN)
            }
            _ if is(Error::NoSpace) => failed(
                "raise its --quota-backend-bytes or free its disk, disarm its alarm, and run `stoa \
                 migrate follow`",
            ),
            _ => self.remote.error(status).into(),
        }
    }
}
