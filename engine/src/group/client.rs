//! openraft's requests to other members, sent as [`LogMessage`]s and repeated until answered.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::Stream;
use futures::future::{Either, select};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{RaftNetworkFactory, RaftNetworkV2};

use super::message::{Head, LogMessage, Outcome, VoteKind};
use super::network::{Network, failure};
use super::pipeline::Pipeline;
use super::raft::{Ballot, Types};
use crate::env::raft_runtime::Instant;
use crate::env::task::within;
use crate::ids::MemberId;

/// openraft's connection to one member.
#[derive(Clone)]
pub(super) struct Client {
    network: Rc<Network>,
    to: MemberId,
    is_for_heartbeats: bool,
}

pub(super) struct Clients(pub Rc<Network>);

impl RaftNetworkFactory<Types> for Clients {
    type Network = Client;

    async fn new_client(&mut self, to: MemberId, (): &()) -> Client {
        Client {
            network: self.0.clone(),
            to,
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, to: MemberId, node: &()) -> Client {
        Client {
            is_for_heartbeats: true,
            ..self.new_client(to, node).await
        }
    }
}

impl Client {
    async fn ask<T>(
        &self,
        request: impl Fn(u64) -> LogMessage,
        mut accept: impl FnMut(LogMessage) -> Option<T>,
    ) -> T {
        let send = |token| self.network.owner.send(self.to, request(token));
        let accept = |from, answer| (from == self.to).then(|| accept(answer)).flatten();
        self.network.calls.begin().repeat(send, accept).await
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<Types>,
        kind: VoteKind,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = |token| LogMessage::AskVote {
            token,
            kind,
            term: request.vote.leader_id.term,
            last: request.last_log_id.map(Into::into),
        };
        let accept = |answer| match answer {
            LogMessage::Voted {
                is_granted,
                ballot,
                last,
                ..
            } => Some(VoteResponse::new(ballot, last.map(Into::into), is_granted)),
            _ => None,
        };
        in_time(option, self.ask(request, accept)).await
    }
}

/// openraft gives up no request, so one to a dead member would be repeated forever.
async fn in_time<T>(
    option: RPCOption,
    answer: impl Future<Output = T>,
) -> Result<T, RPCError<Types>> {
    let answer = within(option.hard_ttl(), answer).await;
    answer.ok_or_else(|| failure("no answer"))
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = ();

    /// Sends a heartbeat. Entries go through [`Pipeline`].
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (head, sent_at) = (Head::of(&request, &self.network.log), Instant::current());
        let accept = |answer| match answer {
            LogMessage::Heard {
                outcome, is_whole, ..
            } => Some((outcome, is_whole)),
            _ => None,
        };
        let heartbeat = |token| LogMessage::Heartbeat { token, head };
        let (outcome, is_whole) = in_time(option, self.ask(heartbeat, accept)).await?;
        (self.network.owner).note_round_trip(self.to, sent_at.elapsed());
        let mut answered = self.network.answered.borrow_mut();
        match is_whole && outcome == Outcome::Accepted {
            true => answered.insert(self.to, sent_at),
            false => answered.remove(&self.to),
        };
        Ok(match (outcome, request.prev_log_id) {
            (Outcome::Lacks(_), Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (Outcome::Accepted | Outcome::Lacks(_), after) => Ok(after),
            (Outcome::Refused(ballot), _) => Err(AppendError::HigherVote(ballot)),
        })
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Acknowledged>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Unpin + 'static,
    {
        if self.is_for_heartbeats {
            return stream_append_sequential(self, requests, option);
        }
        let pipeline = Pipeline::new(requests, self.to, self.network.clone());
        Box::pin(async { Ok(Box::pin(pipeline) as BoxStream<'s, _>) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let asked_in = request.leadership_transfer_from.map(|it| it.leader_id.term);
        let sponsor = self.network.sponsor.get().or(asked_in);
        let kind = sponsor.map_or(VoteKind::Election, VoteKind::Transfer);
        let (network, term) = (&self.network, request.vote.leader_id.term);
        let response = self.ask_vote(request, kind, option).await?;
        if !response.vote_granted {
            network.refused_in.update(|known| known.max(term));
            network.log.changed().notify();
        } else if let Some(end) = response.last_log_id {
            (network.voters_ends.borrow_mut()).insert(self.to, (term, end.into()));
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request, VoteKind::PreVote, option).await
    }

    /// Sends no data: the member copies one checkpoint for all groups. This tells it to, until its
    /// log covers the snapshot.
    async fn full_snapshot(
        &mut self,
        ballot: Ballot,
        snapshot: SnapshotOf<Types, ()>,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let probe = |token| LogMessage::Append {
            token,
            number: 0,
            head: Head {
                term: ballot.leader_id.term,
                after: snapshot.meta.last_log_id.map(Into::into),
                committed: None,
            },
            entries: Vec::new(),
        };
        let accept = |answer| match answer {
            LogMessage::Appended { outcome, .. } => match outcome {
                Outcome::Accepted => Some(ballot),
                Outcome::Refused(later) => Some(later).filter(|later| *later > ballot),
                Outcome::Lacks(_) => {
                    self.network.owner.needs_checkpoint(self.to);
                    None
                }
            },
            _ => None,
        };
        match select(pin!(self.ask(probe, accept)), pin!(cancel)).await {
            Either::Left((ballot, _)) => Ok(SnapshotResponse::new(ballot)),
            Either::Right((closed, _)) => Err(closed.into()),
        }
    }

    /// A pipeline fails only after it has waited, so the next one may begin at once.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::ZERO)))
    }
}

type Acknowledged = Result<AppendResult<Types>, RPCError<Types>>;
