//! Tests one replica of a group without a node.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::format::rope::Rope;
use engine::group::message::{Head, LogMessage, Outcome};
use engine::group::outgoing::Outgoing;
use engine::group::raft::Ballot;
use engine::group::recovered::GroupLog;
use engine::group::types::{Entry, LogId, Members, Payload, Peer, Vote};
use engine::group::{Group, Owner, ReadQuorum, Start, Timing};
use engine::ids::{GroupId, MemberId};
use futures::FutureExt;
use tests::sim::tasks;

use super::log_store::{new_lane, start};

/// A shard that only records why its node must stop, and what it sends.
#[derive(Default)]
struct Witness(RefCell<Option<Error>>, RefCell<Vec<(MemberId, LogMessage)>>);

impl Owner for Witness {
    fn apply(&self, _: LogId, _: Rope) -> Result<bool, Error> {
        Ok(true)
    }
    fn passed(&self, _: LogId) {}
    fn is_whole(&self) -> bool {
        true
    }
    fn voted(&self, _: Vote) {}

    fn backs(&self, _: MemberId) -> bool {
        true
    }

    fn node_term(&self) -> u64 {
        0
    }
    fn needs_checkpoint(&self, _: MemberId) {}
    fn send(&self, to: MemberId, message: LogMessage) {
        self.1.borrow_mut().push((to, message));
    }
    fn is_congested(&self, _: MemberId) -> bool {
        false
    }
    fn memory_share(&self) -> usize {
        usize::MAX
    }
    fn is_quorum_full(&self) -> bool {
        false
    }
    fn fail(&self, error: Error) {
        self.0.replace(Some(error));
    }
}

/// Opens member 9 of a group with 1 and 2.
async fn open() -> (Group, Rc<Witness>) {
    let peers = [1, 2, 9].map(|id| (MemberId(id), Peer::default()));
    let payload = Payload::Members(Members::first(peers.into(), &[].into()).into());
    let (disk, lane) = new_lane().await;
    start(&lane);
    let witness = Rc::new(Witness::default());
    let group = Group::open(Start {
        id: GroupId(1),
        member: MemberId(9),
        timing: Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
        },
        lane: Rc::new(Outgoing::new(lane)),
        reader: engine::wal::FrameReader::new(disk.shared(), "wal"),
        log: GroupLog::default(),
        covered: None,
        members: None,
        decreed: Some(Entry {
            id: LogId::default(),
            payload,
        }),
        unapplied_bytes_max: 1 << 20,
        cache_bytes: 4 << 20,
        lockstep: Default::default(),
        apply_step_bytes: 1 << 20,
        seed: 1,
        owner: witness.clone(),
    });
    (group.await.unwrap(), witness)
}

async fn settle() {
    tasks::sleep(Duration::from_millis(50)).await;
}

/// Has member 1 agree to each vote and heartbeat that was sent, and returns the answers.
fn answers(witness: &Witness) -> Vec<LogMessage> {
    let answer = |sent| match sent {
        (
            MemberId(1),
            LogMessage::AskVote {
                token,
                kind,
                term,
                last,
            },
        ) => Some(LogMessage::Voted {
            token,
            kind,
            is_granted: true,
            ballot: Ballot::new(term, MemberId(9)),
            last,
        }),
        (MemberId(1), LogMessage::Heartbeat { token, head }) => Some(LogMessage::Heard {
            token,
            term: head.term,
            outcome: Outcome::Accepted,
            is_whole: true,
        }),
        _ => None,
    };
    witness.1.take().into_iter().filter_map(answer).collect()
}

async fn elect(group: &Group, witness: &Witness) -> u64 {
    group.takeover.stand_for_election();
    for _ in 0..3 {
        settle().await;
        answers(witness)
            .into_iter()
            .for_each(|it| group.inbound.receive(MemberId(1), it));
    }
    group.led_term().unwrap()
}

#[test]
fn only_a_heartbeat_sent_after_a_read_confirms_it() {
    tasks::run(async {
        let (group, witness) = open().await;
        let term = elect(&group, &witness).await;
        let [mut first, mut second] = [(); 2].map(|()| ReadQuorum::new(&group, term).gather());
        assert_eq!((&mut first).now_or_never(), None);
        let early = answers(&witness).remove(0);
        assert_eq!((&mut second).now_or_never(), None);
        group.inbound.receive(MemberId(1), early.clone());
        assert_eq!(first.now_or_never(), Some(true));
        assert_eq!((&mut second).now_or_never(), None);
        group.inbound.receive(MemberId(1), early);
        assert_eq!((&mut second).now_or_never(), None);
        group
            .inbound
            .receive(MemberId(1), answers(&witness).remove(0));
        assert_eq!(second.now_or_never(), Some(true));
    });
}

#[test]
fn asker_counts_only_as_another_voter_in_the_term_that_this_node_leads() {
    tasks::run(async {
        let (group, witness) = open().await;
        let term = elect(&group, &witness).await;
        let counts = |asker, its_term| ReadQuorum::new(&group, term).is_made_by(asker, its_term);
        assert!(counts(MemberId(1), term));
        for (asker, its_term) in [(1, term + 1), (1, term - 1), (9, term), (3, term)] {
            assert!(
                !counts(MemberId(asker), its_term),
                "{asker} in term {its_term}"
            );
        }
        group.takeover.resign(term);
        settle().await;
        assert!(!counts(MemberId(1), term));
    });
}

#[test]
fn former_leader_stops_asking_silent_members() {
    tasks::run(async {
        let (group, witness) = open().await;
        let term = elect(&group, &witness).await;
        group.send_heartbeats();
        group.takeover.resign(term);
        for _ in 0..400 {
            witness.1.take();
            group.tick(None);
            settle().await;
        }
        assert_eq!(witness.1.take(), []);
    });
}

#[test]
fn follower_purges_what_it_applied_ahead_of_openraft() {
    tasks::run(async {
        let (group, witness) = open().await;
        let id = |index| LogId { term: 1, index };
        let head = |after, index| Head {
            term: 1,
            after: Some(after),
            committed: Some(id(index)),
        };
        let entry = |index| Entry {
            id: id(index),
            payload: Payload::Blank,
        };
        let append = LogMessage::Append {
            token: 1,
            number: 1,
            head: head(LogId::default(), 1),
            entries: (1..=4).map(entry).collect(),
        };
        group.inbound.receive(MemberId(1), append);
        settle().await;
        group
            .inbound
            .receive(MemberId(1), LogMessage::Commit(head(id(4), 3)));
        assert_eq!(group.status(), (4, 3));
        group.checkpointed(id(3), Some(id(3)));
        assert_eq!(group.log().purged(), Some(id(1)));
        group.inbound.flush_commits();
        settle().await;
        group.checkpointed(id(3), Some(id(3)));
        settle().await;
        assert_eq!(group.log().purged(), Some(id(3)));
        assert_eq!(witness.0.take(), None);
    });
}

#[test]
fn node_stops_when_openraft_ends() {
    tasks::run(async {
        let (group, witness) = open().await;
        tasks::sleep(Duration::from_secs(1)).await;
        assert_eq!(witness.0.take(), None);

        group.raft().shutdown().await.unwrap();
        tasks::sleep(Duration::from_secs(1)).await;
        let failure = witness.0.take().expect("the node is told").to_string();
        assert!(failure.contains("group 1: Raft has failed"), "{failure}");
    });
}

/// Has member 1, whose log ends at `end`, answer for one tick. Returns how many entries it got.
async fn follow(
    group: &Group,
    witness: &Witness,
    end: &mut Option<LogId>,
    has_room: bool,
) -> usize {
    group.tick(None);
    settle().await;
    let mut count = 0;
    for sent in witness.1.take() {
        let (
            MemberId(1),
            LogMessage::Append {
                token,
                number,
                head,
                entries,
            },
        ) = sent
        else {
            continue;
        };
        count += entries.len();
        let outcome = match head.after {
            _ if !entries.is_empty() && !has_room => continue,
            Some(after) if head.after > *end => Outcome::Lacks(after),
            _ => {
                *end = entries.last().map(|it| it.id).max(*end);
                Outcome::Accepted
            }
        };
        let term = head.term;
        group.inbound.receive(
            MemberId(1),
            LogMessage::Appended {
                token,
                number,
                term,
                outcome,
            },
        );
    }
    count
}

#[test]
fn member_that_drops_entries_gets_one_message_at_a_time() {
    tasks::run(async {
        let (group, witness) = open().await;
        let (term, mut end) = (elect(&group, &witness).await, Some(LogId::default()));
        let mut most_at_once = async |has_room| {
            let mut most = 0;
            for _ in 0..10 {
                most = most.max(follow(&group, &witness, &mut end, has_room).await);
            }
            most
        };
        most_at_once(true).await;
        // Each fills a message.
        for _ in 0..8 {
            group
                .proposals()
                .propose(term, vec![0; 300 << 10].into())
                .await
                .unwrap();
        }
        assert_eq!(most_at_once(false).await, 8);
        assert_eq!(most_at_once(false).await, 1);
        assert_eq!(most_at_once(true).await, 7);
    });
}
