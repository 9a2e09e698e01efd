//! A leader confirms itself for one read, while its voters change, a member loses its disk and a
//! successor is elected (protocol.md, rule 9). A renewal or a refusal is such a read.
//!
//! Member 0 leads the first term. The successor is taken to acknowledge a write the moment that it
//! is elected, so the first leader must answer no read that arrives later. What a member has once
//! said counts for ever, which is the worst that a late message can do. A member that is in no
//! voter set is a learner, or pending if a later set has it.

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};

const MEMBERS_MAX: usize = 6;
const LEADER: Set = 1;

/// Members, a bit each.
type Set = u8;

/// The old and the new voters, which differ while a change is joint.
type Voters = [Set; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Safeguard {
    /// A vouch or a round of heartbeats covers only reads that arrived before it.
    BeginsAfterRead,
    /// The asker names the term that it follows, and that is the leader's.
    SameTerm,
    /// A member that has lost its disk vouches for nobody before it has caught up.
    WholeAsker,
    /// A learner or a pending voter is no part of a quorum.
    OnlyVoters,
    /// The asker and the leader have to be a majority.
    Majority,
    /// The voters are the newest in the leader's log.
    NewestVoters,
    /// The leader has not voted for a successor itself.
    OwnVote,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    without: Option<Safeguard>,
    members: usize,
    /// The voter sets that the leader goes through.
    changes: &'static [Set],
    loses_disk: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Disk {
    #[default]
    Kept,
    Lost(usize),
    /// With the length of the log that ends in its barrier.
    Admitting(usize, u8),
    Regained,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// The voters as of each entry of the leader's log. The others have prefixes of it.
    log: Vec<Voters>,
    stored: [u8; MEMBERS_MAX],
    acknowledged: [u8; MEMBERS_MAX],
    committed: u8,
    disk: Disk,
    /// The length of the candidate's log.
    candidate: Option<u8>,
    votes: Set,
    /// Those that remember their vote for it.
    in_later_term: Set,
    /// Once the read has arrived, whether that was after the successor's write.
    read: Option<bool>,
    asker: Set,
    /// Those that have answered a heartbeat of the read's round.
    heard: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    ChangeVoters,
    WriteBarrier,
    Read,
    Store(usize),
    LoseDisk(usize),
    /// The first to vote is the candidate.
    Vote(usize),
    Vouch(usize),
    AnswerHeartbeat(usize),
}

fn is_quorum(members: Set, voters: Voters) -> bool {
    let is_majority = |of: Set| 2 * (members & of).count_ones() > of.count_ones();
    voters.into_iter().all(is_majority)
}

impl State {
    fn voters(&self) -> Voters {
        self.log[self.log.len() - 1]
    }

    fn has_successor(&self) -> bool {
        (self.candidate).is_some_and(|len| is_quorum(self.votes, self.log[len as usize - 1]))
    }

    fn is_whole(&self, member: usize) -> bool {
        !matches!(self.disk, Disk::Lost(it) | Disk::Admitting(it, _) if it == member)
    }

    fn knows_later_term(&self, member: usize) -> bool {
        self.in_later_term & 1 << member != 0
    }

    fn follows(&self, member: usize) -> bool {
        let is_admitted = matches!(self.disk, Disk::Admitting(_, len) if len <= self.committed);
        !self.knows_later_term(member) && (self.is_whole(member) || is_admitted)
    }

    fn append(&mut self, voters: Voters) -> Option<()> {
        self.log.push(voters);
        self.store(0)
    }

    fn store(&mut self, member: usize) -> Option<()> {
        let len = self.log.len() as u8;
        self.follows(member).then_some(())?;
        (self.stored[member], self.acknowledged[member]) = (len, len);
        if !self.is_whole(member) {
            self.disk = Disk::Regained;
        }
        let have_it = (0..MEMBERS_MAX).filter(|it| self.acknowledged[*it] == len);
        if is_quorum(have_it.map(|it| 1 << it).sum(), self.voters()) {
            self.committed = len;
        }
        Some(())
    }

    fn vote(&mut self, member: usize) -> Option<()> {
        self.is_whole(member).then_some(())?;
        let len = *self.candidate.get_or_insert(self.stored[member]);
        self.votes |= 1 << member;
        self.in_later_term |= 1 << member;
        (len >= self.stored[member]).then_some(())
    }
}

impl Confirmation {
    fn lacks(&self, safeguard: Safeguard) -> bool {
        self.without == Some(safeguard)
    }

    fn next_voters(&self, [old, new]: Voters) -> Option<Voters> {
        let mut later = self.changes.iter().skip_while(|it| **it != new);
        Some([new, if old == new { *later.nth(1)? } else { new }])
    }

    fn may_vouch(&self, state: &State, member: usize) -> bool {
        (state.is_whole(member) || self.lacks(Safeguard::WholeAsker))
            && (!state.knows_later_term(member) || self.lacks(Safeguard::SameTerm))
    }

    fn trusts_asker(&self, state: &State) -> bool {
        let (pair, voters) = (LEADER | state.asker, state.voters());
        state.asker != 0
            && match self.without {
                Some(Safeguard::OnlyVoters) => voters.iter().all(|it| it.count_ones() <= 3),
                Some(Safeguard::Majority) => voters.iter().all(|it| it & pair == pair),
                Some(Safeguard::NewestVoters) => is_quorum(pair, state.log[0]),
                _ => is_quorum(pair, voters),
            }
    }

    fn answers(&self, state: &State) -> bool {
        (!state.knows_later_term(0) || self.lacks(Safeguard::OwnVote))
            && (self.trusts_asker(state) || is_quorum(LEADER | state.heard, state.voters()))
    }
}

impl Model for Confirmation {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            log: vec![[self.changes[0]; 2]],
            stored: [1; MEMBERS_MAX],
            committed: 1,
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        // A read from before the successor's write may get any answer.
        if state.read != Some(false) {
            steps.extend([Step::ChangeVoters, Step::WriteBarrier, Step::Read]);
            steps.extend(state.candidate.map(|_| Step::Vote(0)));
            for member in 1..self.members {
                steps.extend([Step::Store, Step::LoseDisk, Step::Vote].map(|it| it(member)));
            }
        } else if state.candidate.is_some() || state.disk != Disk::Kept {
            return;
        }
        if state.asker == 0 && (state.read.is_some() || self.lacks(Safeguard::BeginsAfterRead)) {
            steps.extend((1..self.members).map(Step::AnswerHeartbeat));
            steps.extend((1..self.members).map(Step::Vouch));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match (step, state.disk) {
            (Step::ChangeVoters, _) if state.committed as usize == state.log.len() => {
                state.append(self.next_voters(state.voters())?)?;
            }
            (Step::WriteBarrier, Disk::Lost(member)) => {
                state.append(state.voters())?;
                state.disk = Disk::Admitting(member, state.log.len() as u8);
            }
            (Step::Read, _) => state.read = Some(state.has_successor()),
            (Step::Store(member), _) => state.store(member)?,
            (Step::LoseDisk(member), Disk::Kept) if self.loses_disk => {
                state.disk = Disk::Lost(member);
                state.stored[member] = 0;
                state.in_later_term &= !(1 << member);
            }
            (Step::Vote(member), _) => state.vote(member)?,
            (Step::Vouch(member), _) if self.may_vouch(&state, member) => {
                (state.asker, state.heard) = (1 << member, 0);
            }
            (Step::AnswerHeartbeat(member), _) if state.follows(member) => {
                state.heard |= 1 << member;
            }
            _ => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |bounds: &Self, state: &State| {
                state.read != Some(true) || !bounds.answers(state)
            }),
            Property::sometimes("a late read has a vouch", |_, state: &State| {
                state.read == Some(true) && state.asker != 0
            }),
            Property::sometimes("the last voters confirm", |bounds: &Self, state: &State| {
                let [_, last] = state.voters();
                let is_few = last.count_ones() <= 3 && last & LEADER != 0;
                bounds.next_voters(state.voters()).is_none()
                    && bounds.answers(state)
                    && bounds.trusts_asker(state) == is_few
            }),
        ]
    }
}

#[test]
#[ignore = "tests/run models"]
fn deposed_leader_answers_no_late_read() {
    let searches: [(usize, &[Set], bool); 7] = [
        (4, &[0b111], true),
        (6, &[0b11111], true),
        (4, &[0b11, 0b111], true),
        (4, &[0b111, 0b1111], true),
        // The leader removes itself.
        (4, &[0b1111, 0b111, 0b110], true),
        (5, &[0b111, 0b1111, 0b11111], is_full()),
        (5, &[0b11111, 0b1111, 0b111], is_full()),
    ];
    for (members, changes, loses_disk) in searches {
        let model = Confirmation {
            without: None,
            members,
            changes,
            loses_disk,
        };
        assert_eq!(find_violation(model), None);
    }
}

#[test]
#[ignore = "tests/run models"]
fn every_safeguard_of_a_confirmation_is_needed() {
    let searches: [(Safeguard, usize, &[Set]); 7] = [
        (Safeguard::BeginsAfterRead, 3, &[0b111]),
        (Safeguard::SameTerm, 3, &[0b111]),
        (Safeguard::WholeAsker, 3, &[0b111]),
        (Safeguard::OnlyVoters, 4, &[0b111]),
        (Safeguard::Majority, 5, &[0b11111]),
        (Safeguard::NewestVoters, 5, &[0b111, 0b1111, 0b11111]),
        (Safeguard::OwnVote, 3, &[0b111]),
    ];
    for (safeguard, members, changes) in searches {
        let model = Confirmation {
            without: Some(safeguard),
            members,
            changes,
            loses_disk: safeguard == Safeguard::WholeAsker,
        };
        assert!(find_violation(model).is_some(), "without {safeguard:?}");
    }
}
