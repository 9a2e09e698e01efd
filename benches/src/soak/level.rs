//! Checks that the members' use of memory, disk and descriptors levels off.

use super::record::{Day, Sample, Span};
use crate::Failure;

pub const FIGURES: [&str; 3] = ["memory without cache, MB", "disk, MB", "descriptors"];
pub const PERIODS_MIN: usize = 3;

/// The peak of the last third may be this many times that of the second.
const GROWTH_MAX: f64 = 1.2;

/// The most of each of [`FIGURES`] in the calms of each period.
pub fn peaks(day: &Day) -> Vec<[u64; 3]> {
    let is_calm = |at: f64| {
        let mut episodes = day.episodes.iter();
        !episodes.any(|it| (it.before.end..it.after.start).contains(&at))
    };
    let peak = |period: &Span| {
        let samples = day.samples.iter();
        let calm = samples.filter(|it| period.contains(&it.at) && is_calm(it.at));
        let higher = |a: [u64; 3], b: [u64; 3]| std::array::from_fn(|at| a[at].max(b[at]));
        calm.filter_map(figures).fold([0; 3], higher)
    };
    day.periods.iter().map(peak).collect()
}

/// What the members use together, since clients move among them.
fn figures(sample: &Sample) -> Option<[u64; 3]> {
    let [mut memory, mut disk, mut descriptors] = [0; 3];
    for member in &sample.members {
        // The cache may take longer than the run to fill.
        memory += member.resident_bytes?.saturating_sub(member.cache_bytes?);
        disk += member.disk_bytes?;
        descriptors += member.descriptors?;
    }
    Some([memory / 1_000_000, disk / 1_000_000, descriptors])
}

pub fn check(peaks: &[[u64; 3]]) -> Result<(), Failure> {
    assert!(peaks.len() >= PERIODS_MIN, "each third has a period");
    for (at, name) in FIGURES.iter().enumerate() {
        let peak = |third: &[[u64; 3]]| third.iter().fold(0, |most, it| it[at].max(most));
        let thirds = Vec::from_iter(peaks.rchunks(peaks.len() / 3).map(peak));
        if thirds[0] as f64 > GROWTH_MAX * thirds[1] as f64 {
            return Err(
                format!("{name}: still growing, from {} to {}", thirds[1], thirds[0]).into(),
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn late_growth_fails_and_early_growth_does_not() {
        let check = |disk: [u64; 6]| super::check(&disk.map(|it| [1, it, 1]));
        assert!(check([10, 50, 90, 100, 95, 110]).is_ok());
        assert!(
            check([50, 60, 70, 80, 90, 100])
                .unwrap_err()
                .to_string()
                .starts_with("disk")
        );
    }
}
