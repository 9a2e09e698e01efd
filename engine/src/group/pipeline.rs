//! Streams entries to one member without waiting for each acknowledgement.
//!
//! Nothing is sent again because it is late, which would clog a slow link. A quiet member gets a
//! probe behind the entries instead, and its answer shows whether they were lost. If so, it gets
//! one message at a time until it accepts one, as in etcd: it may have no memory for any.
//!
//! What can neither send nor commit an entry is kept from openraft until the next tick.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::calls::{Call, Event};
use super::lockstep::Stride;
use super::log_store::LogStore;
use super::message::{Head, LogMessage, Outcome};
use super::network::{Network, failure};
use super::raft::Types;
use super::types::{Entry, LogId};
use crate::ids::MemberId;

/// Limits on what a member has not acknowledged.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: usize = 16 << 20;

type Item = Result<AppendResult<Types>, RPCError<Types>>;

/// Takes openraft's requests and yields the member's answers.
pub(super) struct Pipeline<S> {
    /// `None` once there will be no more.
    requests: Option<S>,
    to: MemberId,
    call: Call,
    network: Rc<Network>,
    stride: Stride,
    unanswered: VecDeque<Sent>,
    unanswered_bytes: usize,
    last_number: u64,
    /// The last entry that the member has acknowledged to this pipeline.
    matched: Option<LogId>,
    /// openraft does not know of that yet.
    is_withheld: bool,
    /// The leader's term, and the last commit that the member was told of.
    term: u64,
    announced: Option<LogId>,
    /// No answer has come since the last tick.
    is_quiet: bool,
    /// `requests` had nothing when last polled, and so wakes this task for new entries.
    is_drained: bool,
    /// `requests` was not polled, although it may have ended.
    is_deferred: bool,
}

struct Sent {
    number: u64,
    head: Head,
    /// The last entry that the member has once it accepts the message.
    last: Option<LogId>,
    bytes: usize,
}

impl<S> Drop for Pipeline<S> {
    fn drop(&mut self) {
        if self.is_withheld {
            self.network.withheld.borrow_mut().remove(&self.to);
        }
    }
}

impl Head {
    /// Announces only what the leader has applied to `log`. Reads take their revision from the
    /// leader, so no follower may show a later one.
    pub(super) fn of(request: &AppendEntriesRequest<Types>, log: &LogStore) -> Self {
        Self {
            term: request.vote.leader_id.term,
            after: request.prev_log_id.map(Into::into),
            committed: request.leader_commit.map(Into::into).min(log.applied()),
        }
    }
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Pipeline<S> {
    pub fn new(requests: S, to: MemberId, network: Rc<Network>) -> Self {
        let call = network.calls.begin();
        Self {
            requests: Some(requests),
            to,
            stride: Stride::new(network.lockstep.clone(), to, call.token),
            call,
            network,
            unanswered: VecDeque::new(),
            unanswered_bytes: 0,
            last_number: 0,
            matched: None,
            term: 0,
            is_withheld: false,
            announced: None,
            is_quiet: false,
            is_drained: false,
            is_deferred: false,
        }
    }

    fn has_room(&self) -> bool {
        self.unanswered.is_empty()
            || (self.unanswered.len() < MESSAGES_MAX
                && self.unanswered_bytes < BYTES_MAX
                && !self.network.dropping.borrow().contains(&self.to)
                && !self.network.owner.is_congested(self.to))
    }

    /// Whether the next request could only announce a commit. That goes with the next entries, or
    /// in a message that needs no answer.
    fn may_defer(&self) -> bool {
        self.is_drained && !self.is_quiet && self.last_sent() == self.network.log.last()
    }

    fn last_sent(&self) -> Option<LogId> {
        (self.unanswered.back()).map_or(self.matched, |sent| sent.last)
    }

    /// Whether a tick would find nothing to do.
    fn is_idle(&self) -> bool {
        self.unanswered.is_empty() && !self.is_deferred && !self.is_withheld
    }

    /// Whether the next entry is on the disk, and far ahead of what other groups send the member.
    fn waits_for_other_groups(&mut self, cx: &mut Context<'_>) -> bool {
        let entries = self.network.log.entries();
        let next = (self.last_sent().map(|it| it.index + 1))
            .filter(|index| entries.is_evicted(*index))
            .and_then(|index| entries.place(index));
        let oldest = |next| {
            let after = self.unanswered.front().and_then(|sent| sent.head.after);
            let unanswered = after.and_then(|it| entries.place(it.index + 1));
            unanswered.unwrap_or(next)
        };
        self.stride.move_to(next.map(oldest));
        // openraft waits for the end of a stream that it has closed.
        let next = next.filter(|_| self.network.leads(self.to, self.term));
        next.is_some_and(|next| self.stride.poll_near(next, cx).is_pending())
    }

    fn send_requests(&mut self, cx: &mut Context<'_>) -> Option<Item> {
        while !self.waits_for_other_groups(cx) && self.has_room() {
            self.is_deferred = self.may_defer();
            if self.is_deferred {
                break;
            }
            let polled = self.requests.as_mut()?.poll_next_unpin(cx);
            self.is_drained = polled.is_pending();
            let request = match polled {
                Poll::Ready(Some(request)) => request,
                Poll::Ready(None) => return self.requests.take().and(None),
                Poll::Pending => return None,
            };
            let (head, entries) = (Head::of(&request, &self.network.log), request.entries);
            self.term = head.term;
            if entries.is_empty() && head.after < self.network.log.purged() {
                return Some(Err(failure("the next entries are purged")));
            }
            if entries.is_empty() && self.is_in_step() && head.after == self.matched {
                continue;
            }
            if let Some(conflict) = self.foresee_conflict(head) {
                return Some(Ok(Err(conflict)));
            }
            let last = entries.last().map(|entry| entry.id).or(head.after);
            let bytes = entries.iter().map(Entry::batch_bytes).sum();
            self.stride.note_sent();
            self.last_number += 1;
            self.unanswered_bytes += bytes;
            self.is_quiet &= !self.unanswered.is_empty();
            self.unanswered.push_back(Sent {
                number: self.last_number,
                head,
                last,
                bytes,
            });
            self.announced = self.announced.max(head.committed.min(last));
            self.send(head, entries);
        }
        None
    }

    /// Saves a new leader the round trip of a probe that the member's vote has answered. Not once
    /// the term's first entry is applied, because openraft takes this for a sign of life.
    fn foresee_conflict(&self, head: Head) -> Option<AppendError<Types>> {
        let is_starting = (self.network.log.applied()).is_none_or(|last| last.term < head.term);
        let after = head
            .after
            .filter(|_| is_starting && self.last_number == 0)?;
        Some(AppendError::Conflict {
            log_id: after.into(),
            hint: Some(self.network.take_hint(self.to, head.term, after)?),
        })
    }

    fn is_in_step(&self) -> bool {
        self.unanswered.is_empty() && self.matched.is_some()
    }

    /// Tells the member of further commits, as they are applied here. It need not have
    /// stored them yet, so its clients wait neither for its disk nor for another round trip.
    fn announce(&mut self, cx: &Context<'_>) {
        let Network { log, owner, .. } = &*self.network;
        // The log of a deposed leader may hold other entries than it has sent.
        if self.matched.is_none() || !self.network.is_leading(self.term) {
            return;
        }
        let (term, sent) = (self.term, self.last_sent());
        let committed = log.decided().min(log.applied()).min(sent);
        let after = self.matched.max(committed);
        if committed > self.announced {
            self.announced = committed;
            // If it is lost, the member asks for a heartbeat.
            owner.send(
                self.to,
                LogMessage::Commit(Head {
                    term,
                    after,
                    committed,
                }),
            );
        }
        if committed < sent {
            log.advanced().wake_next(cx.waker());
        }
    }

    fn send(&self, head: Head, entries: Vec<Entry>) {
        let append = LogMessage::Append {
            token: self.call.token,
            number: self.last_number,
            head,
            entries,
        };
        self.network.owner.send(self.to, append);
    }

    fn on_tick(&mut self) -> Option<Item> {
        self.is_drained = false;
        self.probe_if_quiet().or_else(|| self.take_withheld())
    }

    fn take_withheld(&mut self) -> Option<Item> {
        std::mem::take(&mut self.is_withheld).then(|| {
            self.network.withheld.borrow_mut().remove(&self.to);
            Ok(Ok(self.matched.map(Into::into)))
        })
    }

    fn probe_if_quiet(&mut self) -> Option<Item> {
        let (first, last) = (self.unanswered.front()?, self.unanswered.back()?);
        // openraft waits for the answers even to a stream that it has closed.
        if !self.network.leads(self.to, self.term) {
            return Some(Err(failure("the stream is closed")));
        }
        // openraft purges nothing that a stream may need, and a member that hangs would need it
        // forever.
        if first.head.after < self.network.log.purged() {
            return Some(Err(failure("the unacknowledged entries are purged")));
        }
        let head = Head {
            after: last.last,
            ..last.head
        };
        if std::mem::replace(&mut self.is_quiet, true) && !self.network.owner.is_congested(self.to)
        {
            self.send(head, Vec::new());
        }
        None
    }

    fn on_answer(&mut self, number: u64, outcome: Outcome) -> Option<Item> {
        let sent = self.unanswered.iter().find(|sent| sent.number == number)?;
        self.is_quiet = false;
        let refusal = match outcome {
            Outcome::Accepted => return self.on_accepted(number),
            Outcome::Refused(ballot) => AppendError::HigherVote(ballot),
            Outcome::Lacks(id) if sent.head.after == Some(id) => AppendError::Conflict {
                log_id: id.into(),
                hint: self.network.take_hint(self.to, self.term, id),
            },
            Outcome::Lacks(_) => {
                self.network.dropping.borrow_mut().insert(self.to);
                return Some(Err(failure("entries were lost")));
            }
        };
        Some(Ok(Err(refusal)))
    }

    fn on_accepted(&mut self, number: u64) -> Option<Item> {
        self.network.voters_ends.borrow_mut().remove(&self.to);
        while let Some(sent) = self.unanswered.pop_front_if(|sent| sent.number <= number) {
            self.unanswered_bytes -= sent.bytes;
            self.matched = sent.last;
            if sent.last != sent.head.after {
                self.network.dropping.borrow_mut().remove(&self.to);
            }
        }
        self.is_withheld = true;
        if self.is_drained && self.matched <= self.network.log.decided() {
            (self.network.withheld.borrow_mut()).insert(self.to, self.matched);
            return None;
        }
        self.take_withheld()
    }
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Stream for Pipeline<S> {
    type Item = Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        loop {
            let event = match self.call.poll(cx, self.is_idle()) {
                Poll::Ready(event) => event,
                Poll::Pending => {
                    if let Some(item) = self.send_requests(cx) {
                        return Poll::Ready(Some(item));
                    }
                    self.announce(cx);
                    if self.requests.is_none() && self.unanswered.is_empty() {
                        return Poll::Ready(self.take_withheld());
                    }
                    ready!(self.call.poll(cx, self.is_idle()))
                }
            };
            let item = match event {
                Event::Tick => self.on_tick(),
                Event::Answer(
                    from,
                    LogMessage::Appended {
                        number, outcome, ..
                    },
                ) if from == self.to => self.on_answer(number, outcome),
                Event::Answer(..) => None,
            };
            if matches!(item, Some(Err(_) | Ok(Err(_)))) {
                self.requests = None;
                self.matched = None;
                self.unanswered.clear();
            }
            if item.is_some() {
                return Poll::Ready(item);
            }
        }
    }
}
