//! A seeded mix of all that takes memory. In each round one [`Event`] strikes the cluster while
//! clients write and read at every member. The seed fixes the choices, but not the interleaving.

mod events;
mod ledger;
mod readers;
mod writer;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use testkit::client::run;
use testkit::env::number;
use testkit::random::Random;

use self::events::Event;
use self::ledger::Ledger;
use self::writer::Writer;
use super::cluster::Cluster;
use super::keys::LARGE;
use super::refusal::Refusal;
use super::{SMALL_MIB, steps};

/// The values that are always there to be listed.
const STORED_MIB: u64 = 48;
const READERS: usize = 2;
/// Paces the clients and the scrapes, so that they leave the servers some CPU.
const PACE: Duration = Duration::from_millis(100);

#[test]
#[ignore = "tests/run system"]
fn equal_members_survive() {
    campaign(
        Cluster::start_apart(&[256; 3], Duration::from_millis(20)),
        &Event::QUICK,
    );
}

#[test]
#[ignore = "tests/run release"]
fn unequal_members_survive() {
    campaign(Cluster::start(&[SMALL_MIB, 192, 512]), &Event::ALL);
}

/// Plays each of `events`, and then any while there is time.
fn campaign(cluster: Cluster, events: &[Event]) {
    let seed = number("STOA_MEMORY_SEED", 1);
    eprintln!("STOA_MEMORY_SEED={seed}");
    // The variable is the test's time limit, which the last round and the checks must meet too.
    let length = Duration::from_secs(60 * number("STOA_TEST_MINUTES", 0)) * 3 / 4;
    let (begun, mut random) = (Instant::now(), Random(seed));
    let mut campaign = Campaign {
        cluster,
        writer: Writer::default(),
        ledgers: Default::default(),
        actions: Mutex::default(),
    };
    run(steps::write(
        &campaign.cluster,
        LARGE,
        0..LARGE.count_in(STORED_MIB),
    ));
    let mut unplayed = events.to_vec();
    while !unplayed.is_empty() || begun.elapsed() < length {
        let event = match unplayed.len() {
            0 => random.pick(&Event::ALL),
            left => unplayed.swap_remove(random.index(left)),
        };
        eprintln!("{:.0?}: {event:?}", begun.elapsed());
        campaign.play(event, &mut random);
        run(campaign.settle());
    }
    run(campaign.check());
}

struct Campaign {
    cluster: Cluster,
    writer: Writer,
    ledgers: [Ledger; 3],
    actions: Mutex<BTreeMap<String, u64>>,
}

impl Campaign {
    fn play(&mut self, event: Event, random: &mut Random) {
        let (members, is_over) = (self.cluster.members.clone(), AtomicBool::new(false));
        let (members, writer, actions) = (&members, &self.writer, &self.actions);
        let (cluster, ledgers) = (&mut self.cluster, &mut self.ledgers);
        let count = |action: String| *actions.lock().unwrap().entry(action).or_default() += 1;
        let goes_on = || {
            thread::sleep(PACE);
            !is_over.load(Ordering::Relaxed)
        };
        thread::scope(|scope| {
            let _ends_the_threads = SetOnDrop(&is_over);
            for (ledger, member) in ledgers.iter_mut().zip(members) {
                scope.spawn(move || {
                    while goes_on() {
                        ledger.sample(member);
                    }
                });
            }
            for _ in 0..READERS {
                let mut random = Random(random.bits());
                scope.spawn(move || {
                    while goes_on() {
                        let member = &members[random.index(members.len())];
                        count(format!("{:?}", run(readers::read(member, &mut random))));
                    }
                });
            }
            let mut choices = Random(random.bits());
            scope.spawn(move || {
                while goes_on() {
                    run(writer.write(&members[choices.index(members.len())]));
                    count("Write".to_owned());
                }
            });
            run(event.strike(cluster, writer, random));
        });
        count(format!("{event:?}"));
    }

    /// Bounds the history, and with it the disk, and waits until every member is well again.
    async fn settle(&self) {
        steps::compact(&self.cluster).await;
        steps::until_writable(&self.cluster).await;
        for at in self.cluster.running() {
            steps::until_caught_up(&self.cluster, at).await;
            steps::until_healthy(&self.cluster, at, "").await;
        }
    }

    async fn check(&self) {
        steps::assert_same_hashes(&self.cluster).await;
        writer::assert_kept(&self.cluster, &self.writer.acknowledged()).await;
        self.cluster.assert_alive("the campaign");
        let members = &self.cluster.members;
        // A follower passes on the leader's refusal, so the cause may be in any log.
        let logs: String = members.iter().map(|it| it.log()).collect();
        let names_cause = |line: &str| line.contains("too many requests") && line.contains("cause");
        for (member, ledger) in members.iter().zip(&self.ledgers) {
            assert!(
                ledger::count_is_resident(member),
                "the count has drifted\n{member}"
            );
            if member.refusals().contains_key(&Refusal::TooManyRequests) {
                assert!(
                    logs.lines().any(names_cause),
                    "no cause is logged\n{member}"
                );
            }
            assert!(ledger.is_close(), "the ledger is off: {ledger}\n{member}");
        }
    }
}

/// Prints the summary, also of a campaign that failed.
impl Drop for Campaign {
    fn drop(&mut self) {
        eprintln!("actions: {:?}", self.actions.lock().unwrap());
        eprintln!("acknowledged: {}", self.writer.acknowledged().len());
        for (at, member) in self.cluster.members.iter().enumerate() {
            let copies = member
                .log()
                .matches("installed checkpoint from peer")
                .count();
            eprintln!("m{}: {}", at + 1, self.ledgers[at]);
            eprintln!(
                "    {copies} checkpoints copied, refusals {:?}",
                member.refusals()
            );
        }
    }
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
