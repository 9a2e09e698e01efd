//! Draws a day's disturbances from a seed.

use serde::Serialize;
use testkit::random::Random;

/// The floods of one disturbance, each on a connection of its own.
pub const FLOODS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    StalledDisk,
    NarrowLink,
    SlowCpu,
    MemoryHog,
    Floods,
    Relists,
    Update,
    Snapshot,
    SilentLeader,
    KilledLeader,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::StalledDisk => "stalled disk",
            Kind::NarrowLink => "narrow link",
            Kind::SlowCpu => "slow CPU",
            Kind::MemoryHog => "memory hog",
            Kind::Floods => "floods",
            Kind::Relists => "relists",
            Kind::Update => "update",
            Kind::Snapshot => "snapshot",
            Kind::SilentLeader => "silent leader",
            Kind::KilledLeader => "killed leader",
        }
    }

    pub fn ends_leadership(self) -> bool {
        matches!(self, Kind::SilentLeader | Kind::KilledLeader)
    }

    /// The least and the greatest length.
    fn length_ms(self) -> (u64, u64) {
        match self {
            // A stall ends within the deadline of the steady clients, but takes most of it.
            Kind::StalledDisk => (3600, 3900),
            Kind::NarrowLink | Kind::SlowCpu => (10_000, 15_000),
            Kind::MemoryHog => (20_000, 25_000),
            Kind::Floods => (36_000, 44_000),
            Kind::Relists | Kind::Update | Kind::Snapshot => (8000, 12_000),
            // etcd may take two election timeouts to campaign.
            Kind::SilentLeader => (8000, 10_000),
            Kind::KilledLeader => (4000, 8000),
        }
    }
}

/// Whom a disturbance strikes, by the roles when it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    Leader,
    /// The follower that serves the steady clients.
    Home,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Planned {
    pub kind: Kind,
    pub whom: Whom,
    /// From the beginning of its episode.
    pub after_s: f64,
    /// An update and a snapshot end when they are done. A killed member starts again after this
    /// time, and its disturbance ends once it serves.
    pub length_s: f64,
}

/// Disturbances that overlap, with calm before and after them.
pub type Episode = Vec<Planned>;

/// The part of the floods' time that has passed when flood `number` begins.
pub fn flood_start(number: usize) -> f64 {
    number as f64 / (2 * FLOODS) as f64
}

/// The episodes of the first period, in which each of `kinds` comes alone, and those of the later
/// periods, in which they overlap.
pub fn draw(seed: u64, kinds: &[Kind]) -> [Vec<Episode>; 2] {
    let random = &mut Random(seed);
    let order = shuffled(kinds, random).into_iter();
    let alone = order
        .map(|kind| vec![planned(kind, true, random)])
        .collect();

    let (mut overlapping, mut size) = (Vec::<Episode>::new(), 0);
    for kind in shuffled(kinds, random) {
        let mut next = planned(kind, false, random);
        // The loss of two leaders at once would leave no quorum.
        let clashes = |other: &Planned| kind.ends_leadership() && other.kind.ends_leadership();
        match overlapping.last_mut() {
            Some(episode) if episode.len() < size && !episode.iter().any(clashes) => {
                next.after_s = episode[0].length_s * random.below(75) as f64 / 100.0;
                episode.push(next);
            }
            _ => {
                overlapping.push(vec![next]);
                size = random.pick(&[2, 2, 3]);
            }
        }
    }
    [alone, overlapping]
}

fn planned(kind: Kind, is_alone: bool, random: &mut Random) -> Planned {
    let whom = match kind {
        // Only the stall of a quorum's disks is sure to hold up writes.
        Kind::StalledDisk if is_alone => Whom::All,
        Kind::StalledDisk => random.pick(&[Whom::Leader, Whom::Home, Whom::All]),
        Kind::SlowCpu | Kind::MemoryHog => random.pick(&[Whom::Leader, Whom::Home]),
        Kind::SilentLeader | Kind::KilledLeader => Whom::Leader,
        Kind::NarrowLink | Kind::Floods | Kind::Relists | Kind::Update | Kind::Snapshot => {
            Whom::All
        }
    };
    let (least_ms, most_ms) = kind.length_ms();
    Planned {
        kind,
        whom,
        after_s: 0.0,
        length_s: random.between(least_ms, most_ms) as f64 / 1000.0,
    }
}

fn shuffled(kinds: &[Kind], random: &mut Random) -> Vec<Kind> {
    let mut all = kinds.to_vec();
    all.sort_by_cached_key(|_| random.bits());
    all
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_period_of_every_seed_has_each_kind_and_keeps_a_quorum() {
        let all = Kind::value_variants();
        for seed in 0..500 {
            let periods = draw(seed, all);
            assert_eq!(periods, draw(seed, all));
            assert_ne!(periods, draw(seed + 1, all));
            for period in &periods {
                let mut kinds = Vec::from_iter(period.iter().flatten().map(|it| it.kind));
                kinds.sort();
                assert_eq!(kinds, all);
            }
            let [alone, overlapping] = periods;
            assert_eq!(alone.len(), all.len());
            assert!(overlapping.len() < all.len());
            for episode in overlapping {
                assert!(episode.iter().all(|it| it.after_s < episode[0].length_s));
                let leaders = episode.iter().filter(|it| it.kind.ends_leadership());
                assert!(leaders.count() <= 1);
            }
        }
    }
}
