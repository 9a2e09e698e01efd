//! Follows a cluster's leader through the statuses that the guard reads anyway, and adds its
//! changes to a report.

use std::time::Instant;

use client::plural;
use proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use crate::report::{Part, Plot, Report, Tone};

/// An entry of the JSON key `leader_changes`. Its times count from the start of the measurement,
/// and are negative in the setup.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LeaderChange {
    /// When the former leader was last reported, and the new one first.
    from_seconds: f64,
    to_seconds: f64,
    term: u64,
    /// How many terms have begun. More than one means that elections failed, or came quickly.
    terms: u64,
    /// The new leader's ID, in hexadecimal.
    leader: String,
}

/// A member's word that `leader` leads in `term`.
#[derive(Clone, Copy)]
struct Sighting {
    at: Instant,
    term: u64,
    leader: u64,
}

#[derive(Default)]
pub struct Leaders {
    last: Option<Sighting>,
    /// The sightings before and after each change.
    changes: Vec<[Sighting; 2]>,
}

impl Leaders {
    /// Takes in a status that has just arrived. One of a member that lags is ignored.
    pub fn see(&mut self, status: &pb::StatusResponse) {
        let (at, term, leader) = (Instant::now(), status.raft_term, status.leader);
        if leader == 0 || self.last.is_some_and(|last| term < last.term) {
            return;
        }
        let seen = Sighting { at, term, leader };
        let former = self.last.replace(seen).filter(|last| last.term < term);
        self.changes.extend(former.map(|former| [former, seen]));
    }

    /// The changes so far, timed from `zero`.
    pub fn changes(&self, zero: Instant) -> Vec<LeaderChange> {
        let seconds = |at: Instant| (at - zero).as_secs_f64() - (zero - at).as_secs_f64();
        let change = |[former, new]: &[Sighting; 2]| LeaderChange {
            from_seconds: seconds(former.at),
            to_seconds: seconds(new.at),
            term: new.term,
            terms: new.term - former.term,
            leader: format!("{:x}", new.leader),
        };
        self.changes.iter().map(change).collect()
    }
}

/// Counts the `changes` in the verdict, and marks them on the plots over time.
pub fn add_leader_changes(changes: &[LeaderChange], mut report: Report) -> Report {
    let mut count = changes.len().to_string();
    if !changes.is_empty() {
        let times = match changes {
            [_] => "once".to_owned(),
            _ => plural(changes.len(), "time"),
        };
        report.qualify(
            Tone::Plain,
            &format!("The leader changed {times} during the run."),
        );
    }
    let terms: u64 = changes.iter().map(|it| it.terms).sum();
    if terms > changes.len() as u64 {
        count += &format!(", after {terms} elections");
    }
    report.facts.push(("leader changes".to_owned(), count));
    for part in &mut report.parts {
        let Part::Plot(Plot::Timeline { series, marks, .. }) = part else {
            continue;
        };
        let points = series.iter().flat_map(|(_, points)| points);
        // A point stands for up to a second.
        let end = points.map(|point| point.0).fold(0.0, f64::max) + 1.0;
        let within = changes
            .iter()
            .filter(|it| it.to_seconds >= 0.0 && it.from_seconds <= end);
        marks.extend(within.map(|it| {
            let label = format!("new leader, term {}", it.term);
            (it.from_seconds.max(0.0), it.to_seconds, label)
        }));
    }
    report.json["leader_changes"] = serde_json::json!(changes);
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_lag_or_know_no_leader_add_no_change() {
        let mut leaders = Leaders::default();
        for (raft_term, leader) in [(2, 1), (2, 1), (3, 0), (4, 2), (2, 1), (4, 2), (5, 2)] {
            leaders.see(&pb::StatusResponse {
                raft_term,
                leader,
                ..Default::default()
            });
        }
        let changes = leaders.changes(Instant::now());
        let terms = changes.iter().map(|it| (it.term, it.terms));
        assert_eq!(Vec::from_iter(terms), [(4, 2), (5, 1)]);
    }
}
