//! Randomized cluster tests. Messages are lost, duplicated and reordered; nodes crash and lose
//! their latest writes. Committed entries must survive, and the cluster must recover once the
//! faults stop.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod world;

use raft::{NodeId, Timing};
use testkit::random::Random;
use world::{Step, World};

const TIMING: Timing = Timing {
    heartbeat: 100,
    election: 1000,
};

struct Run {
    world: World,
    random: Random,
    trace: Vec<Step>,
    reminded: u64,
    /// Blocked links as (from, to). Their messages stay queued.
    stuck: Vec<(NodeId, NodeId)>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let nodes = random.pick(&[1, 3, 3, 5]);
        let logs = random.between(1, 4) as usize;
        let voters = random.between(1, nodes);
        Self {
            world: World::new(nodes, voters, logs, TIMING, seed),
            random,
            trace: Vec::new(),
            reminded: 0,
            stuck: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) {
        self.trace.push(step);
        if let Err(why) = self.world.apply(step) {
            let from = self.trace.len().saturating_sub(40);
            panic!(
                "{why}\nafter {} steps, the last: {:?}",
                self.trace.len(),
                &self.trace[from..]
            );
        }
    }

    /// Advances time a little and fires the timers that are due.
    fn pass(&mut self) {
        self.world.now += self.random.between(1, 30);
        let now = self.world.now;
        let due: Vec<NodeId> = self
            .world
            .nodes
            .iter()
            .filter(|node| node.election.due() <= now)
            .map(|node| node.id)
            .collect();
        due.into_iter().for_each(|id| self.step(Step::Tick(id)));
        if now - self.reminded > 200 {
            self.reminded = now;
            (1..=self.world.nodes.len() as u64).for_each(|id| self.step(Step::Remind(id)));
        }
    }

    fn propose(&mut self) {
        let node = self.random.between(1, self.world.nodes.len() as u64);
        let log = self.random.index(self.world.committed.len());
        self.step(Step::Propose(node, log));
    }

    /// Picks a new partition: random links, or all links of one node.
    fn cut(&mut self) {
        let nodes = self.world.nodes.len() as u64;
        let links = (1..=nodes).flat_map(|a| (1..=nodes).map(move |b| (a, b)));
        let (odds, alone) = (self.random.between(1, 8), self.random.between(0, nodes));
        let mut random = Random(self.random.bits());
        let is_stuck = |(a, b): &(NodeId, NodeId)| match alone {
            0 => random.one_in(odds),
            alone => *a == alone || *b == alone,
        };
        self.stuck = links.filter(is_stuck).collect();
    }

    /// The enabled steps, excluding deliveries over blocked links.
    fn due(&self) -> Vec<Step> {
        let mut due = self.world.due();
        due.retain(|step| match step {
            Step::Deliver(at) => {
                let (from, to, _) = &self.world.network[*at];
                !self.stuck.contains(&(*from, *to))
            }
            _ => true,
        });
        due
    }

    fn with_faults(&mut self, steps: u64) {
        let (loss, crash) = (self.random.between(2, 60), self.random.between(50, 2000));
        for _ in 0..steps {
            if self.due().is_empty() || self.random.one_in(12) {
                self.pass();
            }
            if self.random.one_in(150) {
                self.cut();
            }
            if self.random.one_in(crash) {
                let node = self.random.between(1, self.world.nodes.len() as u64);
                let kept = self.random.index(6);
                self.step(Step::Crash(node, kept));
                continue;
            }
            if self.random.one_in(6) {
                self.propose();
            }
            if self.random.one_in(40) {
                let nodes = self.world.nodes.len() as u64;
                let (at, who) = (self.random.between(1, nodes), self.random.between(1, nodes));
                self.step(Step::Change(at, who));
            }
            let due = self.due();
            if due.is_empty() {
                continue;
            }
            let step = match self.random.pick(&due) {
                Step::Deliver(at) if self.random.one_in(loss) => Step::Lose(at),
                Step::Deliver(at) if self.random.one_in(loss) => Step::Repeat(at),
                step => step,
            };
            self.step(step);
        }
    }

    /// The next enabled step that is not a disk write.
    fn quick(&self) -> Option<Step> {
        let is_quick = |step: &Step| !matches!(step, Step::Write(..));
        self.world.due().into_iter().find(is_quick)
    }

    /// Runs until no step is enabled.
    fn settle(&mut self) {
        for _ in 0..100_000 {
            let Some(step) = self.world.due().first().copied() else {
                return;
            };
            self.step(step);
        }
        panic!("the cluster is not quiet: {:?}", self.world.network.last());
    }

    /// Stops all faults. The cluster must settle on a working leader, and every node must learn the
    /// commit count without further writes.
    fn heal(&mut self) {
        self.stuck.clear();
        let (nodes, logs) = (self.world.nodes.len() as u64, self.world.committed.len());
        let mut is_served = false;
        for _ in 0..2000 {
            self.settle();
            if !is_served {
                let written = self.world.written;
                for log in 0..logs {
                    (1..=nodes).for_each(|id| self.step(Step::Propose(id, log)));
                }
                is_served = self.world.written == written + logs as u64;
                self.settle();
            }
            let is_same = |log: usize| {
                let committed = self.world.committed[log].len();
                let of = |node: &world::Node| node.logs[log].committed().len();
                self.world.nodes.iter().all(|node| of(node) == committed)
            };
            if is_served && (0..logs).all(is_same) {
                return;
            }
            self.pass();
        }
        panic!("the cluster did not heal");
    }
}

/// An election must complete even when a busy disk is slow to persist votes.
#[test]
fn a_slow_promise_ends_in_an_election_all_the_same() {
    let mut run = Run::new(3);
    run.world = World::new(3, 3, 2, TIMING, 3);
    for _ in 0..2000 {
        // Disk writes complete every 800 ms, everything else immediately.
        for _ in 0..8 {
            run.world.now += 100;
            let now = run.world.now;
            for id in 1..=3 {
                if run.world.nodes[id as usize - 1].election.due() <= now {
                    run.step(Step::Tick(id));
                }
            }
            while let Some(step) = run.quick() {
                run.step(step);
            }
        }
        run.settle();
        if run.world.nodes.iter().any(|node| node.leads().is_some()) {
            break;
        }
    }
    assert!(run.world.now < 20_000, "{} ms", run.world.now);
}

#[test]
fn what_is_committed_stays_and_clusters_heal() {
    let seeds: u64 = std::env::var("STOA_SEEDS").map_or(200, |seeds| seeds.parse().unwrap());
    let (mut terms, mut entries, mut changes) = (0, 0, 0);
    for seed in 0..seeds {
        let caught = std::panic::catch_unwind(|| {
            let mut run = Run::new(seed);
            run.with_faults(3000);
            run.heal();
            let written = run.world.committed.iter().map(Vec::len).sum::<usize>();
            let members = run.world.nodes[0].election.members();
            (run.world.leaders.len(), written, members.version)
        });
        let (led, written, version) = caught.unwrap_or_else(|_| panic!("seed {seed}"));
        terms += led;
        entries += written;
        changes += version;
    }
    assert!(
        terms as u64 > 2 * seeds && entries as u64 > 20 * seeds && changes > seeds,
        "{terms} {entries} {changes}"
    );
}
