//! Finds the revision of a moment. The clock may have been set at any time, so this goes through
//! all that the backup saw, in the order in which it did.

use std::collections::BTreeSet;
use std::time::Duration;

use super::directory::{Directory, Entry, Kind};
use super::error::{Error, Refusal};
use super::moment::{CLOCK_STEP_MIN_MS, Moment};
use super::segment::{Place, Reader};

/// A moment is refused if the cluster was last seen this long before, and has changed since.
const UNSEEN_MAX: Duration = Duration::from_secs(3);

/// A longer time between sightings is an outage.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A longer one, if the clock showed its moments elsewhere too, is a step between two runs.
const OUTAGE_MAX: Duration = Duration::from_hours(24);

/// One look at the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Sighting {
    pub timeline: u32,
    pub revision: i64,
    pub time: Moment,
    pub place: Place,
    clock_step_ms: i64,
}

impl Sighting {
    pub fn is_stale_at(&self, time: Moment) -> bool {
        time.since(self.time) > UNSEEN_MAX
    }
}

struct Search {
    time: Moment,
    last: Option<Sighting>,
    /// Whether damage follows `last`.
    is_broken: bool,
    /// Successive sightings between which the clock showed `time`.
    spans: Vec<(Sighting, Sighting)>,
    /// The first sighting after each step of the clock.
    steps: Vec<Sighting>,
}

/// The last sighting up to `time`, or `None` if no timeline has that moment.
pub fn at(
    directory: &Directory,
    time: Moment,
    timeline: Option<u32>,
    warnings: &mut Vec<String>,
) -> Result<Option<Sighting>, Error> {
    let mut search = Search {
        time,
        last: None,
        is_broken: false,
        spans: Vec::new(),
        steps: Vec::new(),
    };
    let is_wanted = |it: &&Entry| timeline.is_none_or(|timeline| timeline == it.timeline);
    for entry in directory.entries.iter().filter(is_wanted) {
        match search.read(directory, entry) {
            Err(error) if error.is_damage() => search.is_broken = true,
            other => other?,
        }
    }
    Ok(search.choose(warnings)?)
}

impl Search {
    fn read(&mut self, directory: &Directory, entry: &Entry) -> Result<(), Error> {
        let named = Sighting {
            timeline: entry.timeline,
            revision: entry.revision,
            time: entry.time,
            place: (entry.sequence, 0),
            clock_step_ms: 0,
        };
        if entry.kind == Kind::Changes {
            let mut reader = Reader::open(directory, entry)?;
            while let Some(batch) = reader.next_batch()? {
                self.see(Sighting {
                    revision: batch.revision,
                    time: Moment(batch.time_ms),
                    place: reader.place(),
                    clock_step_ms: batch.clock_step_ms,
                    ..named
                });
            }
        // Other snapshots were taken during the segment before them.
        } else if entry.kind == Kind::Snapshot
            && self
                .last
                .is_none_or(|it| it.timeline != entry.timeline || it.time < entry.time)
        {
            let revision = self
                .leading_to(&named)
                .map_or(0, |it| it.revision)
                .max(named.revision);
            self.see(Sighting { revision, ..named });
        }
        Ok(())
    }

    /// The last sighting, unless a gap lies between it and `next`.
    fn leading_to(&self, next: &Sighting) -> Option<Sighting> {
        self.last
            .filter(|it| it.timeline == next.timeline && !self.is_broken)
    }

    fn see(&mut self, mut next: Sighting) {
        // A step between two runs is not recorded.
        if let Some(last) = self.last.filter(|_| next.clock_step_ms == 0) {
            next.clock_step_ms =
                0i64.saturating_sub_unsigned(last.time.0.saturating_sub(next.time.0));
        }
        if next.clock_step_ms.unsigned_abs() >= CLOCK_STEP_MIN_MS {
            self.steps.push(next);
        }
        match self.leading_to(&next) {
            Some(last) if last.time == self.time && next.time == self.time => {
                self.spans.pop();
                self.spans.push((next, next));
            }
            _ if next.time == self.time => self.spans.push((next, next)),
            Some(last) if last.time < self.time && self.time < next.time => {
                self.spans.push((last, next));
            }
            _ => {}
        }
        (self.last, self.is_broken) = (Some(next), false);
    }

    fn choose(mut self, warnings: &mut Vec<String>) -> Result<Option<Sighting>, Refusal> {
        let time = self.time;
        let was_shown = |(from, to): &(Sighting, Sighting)| {
            to.clock_step_ms <= 0 && to.time.since(from.time) <= OUTAGE_MAX
        };
        if self.spans.iter().any(was_shown) {
            self.spans.retain(was_shown);
        }
        let Some(&(from, to)) = self.spans.last() else {
            return Ok(None);
        };
        // The clock was about to show the moment once more.
        let end = self.last.filter(|it| it.time < time);
        let all = self.spans.iter().map(|it| it.0).chain(end);
        let states = BTreeSet::from_iter(all.map(|it| (it.timeline, it.revision)));
        if states.len() > 1 {
            let flags =
                |(timeline, revision)| format!("--timeline {timeline} --revision {revision}");
            let choices = states.into_iter().map(flags).collect();
            return Err(Refusal::Ambiguous { time, choices });
        }
        if to.revision > from.revision && from.is_stale_at(time) {
            let [from, to] = [from, to].map(|it| (it.time, it.revision));
            return Err(Refusal::Unseen { from, to });
        }
        if to.revision > from.revision && to.time.since(from.time) > PAUSE_MAX {
            warnings.push(format!(
                "revisions {} to {} are left out, but the backup only knows that they were written \
                 between {} and {}",
                from.revision + 1,
                to.revision,
                from.time,
                to.time
            ));
        }
        let later = self.steps.iter().filter(|it| it.place > from.place);
        let off_ms = later
            .map(|it| it.clock_step_ms)
            .fold(0, i64::saturating_add);
        if off_ms.unsigned_abs() >= CLOCK_STEP_MIN_MS {
            warnings.push(format!(
                "the backup's clock has been set by {:+.1} s since; by the clock as it is now, \
                 this is the state of {}",
                off_ms as f64 / 1e3,
                Moment(time.0.saturating_add_signed(off_ms))
            ));
        }
        Ok(Some(from))
    }
}
