//! Calls that have ended, or were given up, leave nothing behind on any member.

use std::collections::BTreeSet;
use std::time::Duration;

use server::admission::Admission;

use super::Cluster;

const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOKS_MAX: u32 = 240;

/// The observer never ends. It holds one of each on the last core of some member.
const OF_THE_OBSERVER: [&str; 3] = ["watch streams", "watchers", "feeds of events"];

/// Counts, by name, what a core's admission holds. All are zero once no call is open.
fn admitted(admission: &Admission) -> [(&'static str, usize); 4] {
    let writes = admission.writes.stats();
    [
        ("permits", admission.heavy.running().0),
        ("admitted responses", admission.responses.reserved()),
        ("waiting writes", writes.waiting_bytes),
        ("running writes", writes.running),
    ]
}

impl Cluster {
    /// A node's own work comes and goes, so only what is held at every look is left behind.
    pub(super) fn check_nothing_is_left(&self) -> Result<(), String> {
        let mut left = self.held_for_calls();
        for _ in 0..LOOKS_MAX {
            if left.is_empty() {
                return Ok(());
            }
            self.pass(LOOK_EVERY * self.settings.get().stretch())?;
            left = &left & &self.held_for_calls();
        }
        Err(format!("calls have left behind {left:?}"))
    }

    fn held_for_calls(&self) -> BTreeSet<String> {
        let (mut all, mut has_met_observer) = (BTreeSet::new(), false);
        for member in self.members() {
            let cores = self.net.serving(member.id).unwrap_or_default();
            for (at, core) in cores.iter().enumerate() {
                let mut held = core.held_for_calls();
                let server = member.servers.borrow().get(at).cloned();
                held.extend(server.iter().flat_map(|it| admitted(&it.clients.admission)));
                let observes =
                    !has_met_observer && at + 1 == cores.len() && held.contains(&("watchers", 1));
                has_met_observer |= observes;
                for (what, count) in held {
                    if count > usize::from(observes && OF_THE_OBSERVER.contains(&what)) {
                        all.insert(format!("{what} on core {at} of node {}", member.id));
                    }
                }
            }
        }
        all
    }
}
