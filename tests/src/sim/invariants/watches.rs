//! Watchers get every event in their range once, in order and with the right previous value. A
//! progress notification never runs ahead of the events.

use engine::event::{Event, Previous};

use crate::sim::model::{Model, Watched};

impl Model {
    /// Records events from the observer, which watches all keys, and checks their order.
    pub fn show(&mut self, events: &[Event]) -> Result<(), String> {
        for event in events {
            let at = event.revision.main;
            if at < self.shown_through || at > self.shown_through + 1 {
                let through = self.shown_through;
                return Err(format!(
                    "an event of {at} was shown after those of {through}"
                ));
            }
            let of_revision = self.shown.entry(at).or_default();
            if event.revision.sub != of_revision.len() as i64 {
                return Err(format!("event {:?} was shown out of turn", event.revision));
            }
            of_revision.push(event.clone());
            self.shown_through = at;
            self.told(at);
        }
        Ok(())
    }

    /// Checks that the observer has seen exactly the settled revisions.
    pub(super) fn check_observed(&self, settled: i64) -> Result<(), String> {
        let through = self.shown_through;
        if through != settled {
            return Err(format!(
                "{settled} is settled; a watcher was shown through {through}"
            ));
        }
        Ok(())
    }

    /// Checks that the watcher got every event in its range since its start, once and in order.
    pub fn check_watched(&self, watched: &Watched) -> Result<(), String> {
        let want = self.events(&watched.range, watched.start, watched.through);
        let who = || format!("a watcher of {:?} from {}", watched.range, watched.start);
        for (got, want) in watched.events.iter().zip(&want) {
            if got.kv != want.kv || got.delete != want.delete {
                return Err(format!(
                    "{}: {:?}, not {:?}",
                    who(),
                    got.revision,
                    want.revision
                ));
            }
            if watched.prev_kv {
                self.check_previous(got)
                    .map_err(|error| format!("{}: {error}", who()))?;
            }
        }
        if watched.events.len() != want.len() {
            let (got, want, last) = (watched.events.len(), want.len(), watched.through);
            return Err(format!(
                "{}: {got} events through {last}, not {want}",
                who()
            ));
        }
        Ok(())
    }

    fn check_previous(&self, event: &Event) -> Result<(), String> {
        let before = self.versions.get(&event.kv.key).and_then(|versions| {
            let at = versions.partition_point(|(at, _)| *at < event.revision.main);
            versions[..at].last().cloned()
        });
        let compacted = before.as_ref().is_some_and(|(at, _)| *at < self.compacting);
        let want = before.and_then(|(_, kv)| kv);
        match (&event.prev, want) {
            (Previous::Known(got), Some(want)) if **got == want => Ok(()),
            (Previous::Absent, None) => Ok(()),
            // A put that creates its key has no previous value, so the engine skips the lookup.
            (Previous::Unknown, None) if event.kv.version == 1 => Ok(()),
            (Previous::Absent, Some(_)) if compacted => Ok(()),
            (got, want) => Err(format!("{:?}: prev {got:?}, not {want:?}", event.revision)),
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::keys::KeyRange;

    use super::*;
    use crate::sim::invariants::examples::{acknowledged, assert_violation, created};

    #[test]
    fn event_gaps_and_duplicates_are_detected() {
        let mut model = Model::new();
        assert_violation(model.show(&[created("a", "1", 3, 0)]), "was shown after");
        let mut model = Model::new();
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        assert_violation(model.show(&[created("a", "1", 2, 0)]), "out of turn");
        assert_violation(model.show(&[created("b", "1", 3, 1)]), "out of turn");
    }

    #[test]
    fn a_watcher_that_missed_an_event_or_saw_it_twice_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        model.close(2).unwrap();
        let mut watched = Watched {
            range: KeyRange::From("\0".into()),
            start: 2,
            prev_kv: false,
            events: Vec::new(),
            through: 2,
        };
        assert_violation(model.check_watched(&watched), "0 events through 2, not 1");
        watched.events.push(created("a", "1", 2, 0));
        model.check_watched(&watched).unwrap();
        watched.events.push(created("a", "1", 2, 0));
        assert_violation(model.check_watched(&watched), "2 events through 2, not 1");
    }
}
