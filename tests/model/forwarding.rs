//! A follower forwards one write until it knows that the write has taken effect, while leaders fail
//! and connections break (protocol.md, rule 15).
//!
//! The logs count as one, whose fence ends an epoch; `order` shows that they act as one. A request
//! can arrive at any later time, and at any later leader. A write that has run gets no response,
//! since one would only end the call sooner.

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};

/// Sendings of the write, a bit each.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Safeguard {
    /// A leader runs a write only in the epoch that it was sent for.
    OneEpoch,
    /// The news of a successor decides nothing. The follower has to apply the fences.
    WaitsForFences,
    /// A record answers the call only once its revision is settled.
    WaitsUntilSettled,
    /// A record that is committed above a gap does not count.
    DropsVoidRecords,
    /// A lost connection decides nothing. The leader has to close the writes.
    AsksToClose,
    /// The leader refuses a write that arrives after it was closed.
    RefusesClosed,
    /// The leader waits for the cores that have just found a write open.
    Barrier,
    /// The position of a closing includes the writes that were staged by then.
    WaitsForStaged,
    /// The follower applies that position before it looks for the record.
    AppliesPosition,
    /// A closing decides no write that was sent after it.
    OnlyEarlierWrites,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct Forwarding {
    without: Option<Safeguard>,
    sendings: usize,
    epochs: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// It is on its way, or waits at the leader for a claim or a page.
    Sent,
    /// It has passed the checks, in a turn that has not ended.
    Checked,
    Staged,
    Refused,
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sending {
    epoch: u8,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    Settled(usize),
    /// Committed in its own log, but above a gap.
    Void(usize),
    Fence,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Call {
    #[default]
    ToSend,
    Waiting,
    Answered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Closing {
    BeforeBarrier,
    /// With the sendings that were staged at the barrier.
    Settling(Set),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    call: Call,
    sendings: Vec<Sending>,
    log: Vec<Entry>,
    /// The leader's epoch, and the one that the follower has heard of.
    epoch: u8,
    heard_epoch: u8,
    /// How many entries the follower has applied, and the records that it holds of them.
    applied: usize,
    noted: Set,
    /// How many sendings the leader has closed in its epoch.
    closed: usize,
    closing: Option<Closing>,
    /// The answer to a closing: the number of closed sendings, and the length of the log.
    position: Option<(usize, usize)>,
}

/// What a failover makes of the staged sendings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Staged {
    Settle,
    CommitAboveGap,
    Vanish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Send,
    /// Takes a sending one stage further at the leader.
    Run(usize),
    FailOver(Staged),
    HearOfLeader,
    Apply,
    /// The request to close this many sendings arrives.
    Close(usize),
    GoOnClosing,
    Decide,
}

impl State {
    fn effects(&self) -> usize {
        let is_effect = |entry: &&Entry| matches!(entry, Entry::Settled(_));
        self.log.iter().filter(is_effect).count()
    }

    fn in_stage(&self, stage: Stage) -> Set {
        let numbered = self.sendings.iter().enumerate();
        (numbered.map(|(at, it)| Set::from(it.stage == stage) << at)).sum()
    }

    fn applied_epoch(&self) -> u8 {
        let applied = self.log[..self.applied].iter();
        applied.filter(|it| **it == Entry::Fence).count() as u8
    }

    fn fail_over(&mut self, staged: Staged) {
        for (at, sending) in self.sendings.iter_mut().enumerate() {
            match (sending.stage, staged) {
                (Stage::Staged, Staged::Settle) => self.log.push(Entry::Settled(at)),
                (Stage::Staged, Staged::CommitAboveGap) => self.log.push(Entry::Void(at)),
                (Stage::Staged | Stage::Checked, _) => {}
                _ => continue,
            }
            sending.stage = Stage::Ended;
        }
        self.log.push(Entry::Fence);
        (self.epoch, self.closed, self.closing) = (self.epoch + 1, 0, None);
    }
}

impl Forwarding {
    fn lacks(&self, safeguard: Safeguard) -> bool {
        self.without == Some(safeguard)
    }

    fn run(&self, state: &mut State, at: usize) -> Option<()> {
        let Sending { epoch, stage } = state.sendings[at];
        let may_run = (epoch == state.epoch || self.lacks(Safeguard::OneEpoch))
            && (at >= state.closed || self.lacks(Safeguard::RefusesClosed));
        state.sendings[at].stage = match stage {
            Stage::Sent if may_run => Stage::Checked,
            Stage::Sent => Stage::Refused,
            Stage::Checked => Stage::Staged,
            Stage::Staged => Stage::Ended,
            Stage::Refused | Stage::Ended => return None,
        };
        state
            .log
            .extend((stage == Stage::Staged).then_some(Entry::Settled(at)));
        Some(())
    }

    fn apply(&self, state: &mut State) -> Option<()> {
        match *state.log.get(state.applied)? {
            Entry::Settled(at) | Entry::Void(at) => state.noted |= 1 << at,
            Entry::Fence if self.lacks(Safeguard::DropsVoidRecords) => {}
            Entry::Fence => {
                for entry in &state.log[..state.applied] {
                    if let Entry::Void(at) = entry {
                        state.noted &= !(1 << at);
                    }
                }
            }
        }
        state.applied += 1;
        Some(())
    }

    fn go_on_closing(&self, state: &mut State) -> Option<()> {
        let staged = state.in_stage(Stage::Staged);
        match state.closing? {
            Closing::BeforeBarrier => {
                let has_passed = state.in_stage(Stage::Checked) == 0;
                state.closing = Some(Closing::Settling(staged));
                (has_passed || self.lacks(Safeguard::Barrier)).then_some(())
            }
            Closing::Settling(awaited) => {
                (state.closing, state.position) = (None, Some((state.closed, state.log.len())));
                (awaited & staged == 0 || self.lacks(Safeguard::WaitsForStaged)).then_some(())
            }
        }
    }

    /// Whether the follower takes its last sending for decided.
    fn is_decided(&self, state: &State) -> bool {
        let last = state.sendings[state.sendings.len() - 1];
        let covers = |(closed, len)| {
            (closed == state.sendings.len() || self.lacks(Safeguard::OnlyEarlierWrites))
                && (state.applied >= len || self.lacks(Safeguard::AppliesPosition))
        };
        let at = state.sendings.len() - 1;
        let is_settled = state.log.contains(&Entry::Settled(at));
        last.stage == Stage::Refused
            || state.noted & 1 << at != 0
                && (is_settled || self.lacks(Safeguard::WaitsUntilSettled))
            || state.applied_epoch() > last.epoch
            || state.position.is_some_and(covers)
            || state.heard_epoch > last.epoch && self.lacks(Safeguard::WaitsForFences)
            || self.lacks(Safeguard::AsksToClose)
    }
}

impl Model for Forwarding {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Send, Step::HearOfLeader, Step::Apply]);
        steps.extend([Step::GoOnClosing, Step::Decide]);
        steps.extend((0..state.sendings.len()).flat_map(|at| [Step::Run(at), Step::Close(at + 1)]));
        if state.epoch + 1 < self.epochs {
            let fates = [Staged::Settle, Staged::CommitAboveGap, Staged::Vanish];
            steps.extend(fates.map(Step::FailOver));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match (step, state.call) {
            (Step::Send, Call::ToSend) if state.sendings.len() < self.sendings => {
                let (epoch, stage) = (state.heard_epoch, Stage::Sent);
                state.sendings.push(Sending { epoch, stage });
                state.call = Call::Waiting;
            }
            (Step::Run(at), _) => self.run(&mut state, at)?,
            (Step::FailOver(staged), _) => state.fail_over(staged),
            (Step::HearOfLeader, _) => state.heard_epoch = state.epoch,
            (Step::Apply, _) => self.apply(&mut state)?,
            (Step::Close(count), _) if state.sendings[count - 1].epoch == state.epoch => {
                state.closed = state.closed.max(count);
                state.closing = Some(Closing::BeforeBarrier);
            }
            (Step::GoOnClosing, _) => self.go_on_closing(&mut state)?,
            (Step::Decide, Call::Waiting) if self.is_decided(&state) => {
                state.call = match state.noted & 1 << (state.sendings.len() - 1) {
                    0 => Call::ToSend,
                    _ => Call::Answered,
                };
            }
            _ => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| match state.call {
                Call::Answered => state.effects() == 1,
                Call::Waiting => state.effects() <= 1,
                Call::ToSend => state.effects() == 0,
            }),
            Property::sometimes(
                "the last sending is answered",
                |bounds: &Self, state: &State| {
                    state.call == Call::Answered && state.sendings.len() == bounds.sendings
                },
            ),
            Property::sometimes("a closing leads to an answer", |_, state: &State| {
                state.call == Call::Answered && state.epoch == 0 && state.sendings.len() > 1
            }),
            Property::sometimes("a void write is sent again", |_, state: &State| {
                state.call == Call::Answered && state.log.contains(&Entry::Void(0))
            }),
        ]
    }
}

fn bounds(without: Option<Safeguard>) -> Forwarding {
    let size = if is_full() { 5 } else { 4 };
    Forwarding {
        without,
        sendings: size,
        epochs: size as u8,
    }
}

#[test]
#[ignore = "tests/run models"]
fn forwarded_write_takes_effect_exactly_once() {
    assert_eq!(find_violation(bounds(None)), None);
}

#[test]
#[ignore = "tests/run models"]
fn every_safeguard_of_a_forwarded_write_is_needed() {
    for safeguard in [
        Safeguard::OneEpoch,
        Safeguard::WaitsForFences,
        Safeguard::WaitsUntilSettled,
        Safeguard::DropsVoidRecords,
        Safeguard::AsksToClose,
        Safeguard::RefusesClosed,
        Safeguard::Barrier,
        Safeguard::WaitsForStaged,
        Safeguard::AppliesPosition,
        Safeguard::OnlyEarlierWrites,
    ] {
        let violation = find_violation(bounds(Some(safeguard)));
        assert!(violation.is_some(), "without {safeguard:?}");
    }
}
