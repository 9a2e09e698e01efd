//! Damaged pages are repaired, but only with values that the peers agree on.

use super::*;
use crate::damage::forge;
use crate::sim::cluster::plan::frequent_checks;

impl Cluster {
    /// Starts three members that have one value in a page.
    pub(super) fn with_page(&self) -> [&Member; 3] {
        let members = self.started();
        assert!(self.put(1).is_some());
        self.members().for_each(|member| self.checkpoint(member));
        members
    }

    /// Empties the member's cache.
    pub(super) fn restart(&self, member: &Member) {
        self.crash(member, true);
        self.start(member);
        self.wait(5);
    }

    pub(super) fn read_value(&self, member: &Member) -> Result<(), Error> {
        let cores = self.net.serving(member.id).unwrap();
        let mut request = RangeRequest::all(KeyRange::One(key_in(1).into()));
        request.serializable = true;
        let read = async move { cores[0].reads.range(&request).await.map(drop) };
        let read = self.drive("the read", spawn_in(member.life.get(), read));
        read.unwrap()
    }
}

/// Only the script's own reads load pages.
fn uncached(script: impl Fn(&Cluster)) {
    (0..4).for_each(|seed| run_script(3, seed, |it| it.page_cache_bytes = 0, &script));
}

/// Changes the member's page file, and returns its path.
fn alter(member: &Member, change: impl Fn(&mut [u8])) -> String {
    let disk = member.disk.borrow();
    let mut files = disk.contents().into_iter();
    let (path, old) = files.find(|it| it.0.starts_with("pages/1/")).unwrap();
    let mut new = old.clone();
    change(&mut new);
    for (at, bit) in (0..old.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        if (old[at] ^ new[at]) >> bit & 1 == 1 {
            disk.flip_bit(&path, at as u64, bit);
        }
    }
    path
}

pub(super) fn has_file(member: &Member, path: &str) -> bool {
    let files = member.disk.borrow().contents();
    files.iter().any(|it| it.0 == path)
}

#[test]
fn the_scrubber_finds_damage_to_a_cached_page() {
    // The header, the value and the padding.
    for at in [3, 200, 8000] {
        run_script(
            3,
            at as u64,
            |_| (),
            |cluster| {
                cluster.checks.set(frequent_checks());
                let [leader, ..] = cluster.with_page();
                let path = alter(leader, |page| page[at] ^= 1);
                cluster.wait(5);
                assert!(!has_file(leader, &path));
                cluster.restart(leader);
            },
        );
    }
}

#[test]
fn two_damaged_members_are_repaired_when_the_third_returns() {
    uncached(|cluster| {
        let [sound, one, other] = cluster.with_page();
        for member in [one, other] {
            alter(member, |page| page[200] ^= 1);
            cluster.restart(member);
        }
        cluster.crash(sound, true);
        for _ in 0..2 {
            assert!(matches!(cluster.read_value(one), Err(Error::Damaged(_))));
            cluster.wait(5);
        }
        cluster.start(sound);
        cluster.wait(20);
        assert_eq!(cluster.read_value(one), Ok(()));
        assert_eq!(cluster.read_value(other), Ok(()));
    });
}

#[test]
fn a_value_that_the_peers_disagree_on_is_not_taken() {
    uncached(|cluster| {
        let [_, diverged, damaged] = cluster.with_page();
        alter(diverged, |page| forge(page, 200));
        alter(damaged, |page| page[200] ^= 1);
        cluster.restart(diverged);
        cluster.restart(damaged);
        for _ in 0..2 {
            assert!(cluster.read_value(damaged).is_err());
            cluster.wait(5);
        }
        alter(diverged, |page| forge(page, 200));
        cluster.wait(20);
        assert_eq!(cluster.read_value(damaged), Ok(()));
    });
}

#[test]
#[ignore = "tests/run system"]
fn a_repair_survives_a_power_cut_at_any_step() {
    let (is_cut_short, mut step) = (Cell::new(true), 0);
    while is_cut_short.get() {
        step += 2;
        run_script(
            3,
            step,
            |it| it.page_cache_bytes = 0,
            |cluster| {
                let [_, hit, _] = cluster.with_page();
                let path = alter(hit, |page| page[200] ^= 1);
                cluster.restart(hit);
                assert!(cluster.read_value(hit).is_err());
                let disk = hit.disk.borrow().clone();
                let last = disk.operations() + step;
                let late = spawn_in(OUTSIDE, tasks::sleep(Duration::from_secs(2)));
                let is_due = || (disk.operations() >= last).then_some(()).or(late.take());
                cluster.drive_until("the step", is_due).unwrap();
                is_cut_short.set(has_file(hit, &path) && step < 200);
                cluster.checks.set(frequent_checks());
                cluster.restart(hit);
                assert!(!has_file(hit, &path), "step {step}");
            },
        );
    }
    assert!((6..200).contains(&step), "{step} steps");
}
