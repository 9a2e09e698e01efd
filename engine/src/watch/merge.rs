//! Merges the shards' histories into one response, which ends at the same revision however the keys
//! are spread over them.

use crate::event::Event;
use crate::watch::batch::event_wire_bytes;
use crate::watch::catch_up::Job;

/// The result of a [`Job`] so far.
#[derive(Debug)]
pub struct Merge<'a> {
    job: &'a Job,
    /// By shard, the revision through which its events were added.
    through: Vec<i64>,
    /// In order up to `taken`, where those that belong to the response end.
    events: Vec<Event>,
    taken: usize,
    revisions: usize,
    bytes: usize,
}

impl<'a> Merge<'a> {
    pub fn new(job: &'a Job, shards: usize) -> Self {
        Self {
            job,
            through: vec![job.from - 1; shards],
            events: Vec::new(),
            taken: 0,
            revisions: 0,
            bytes: 0,
        }
    }

    /// The revision through which the events of all shards were added.
    fn complete(&self) -> i64 {
        let least = self.through.iter().min();
        least.copied().unwrap_or(self.job.through)
    }

    /// The first revision that is incomplete, and the shards that it is still needed from.
    pub fn behind(&self) -> (i64, Vec<usize>) {
        let complete = self.complete();
        let shards = (0..self.through.len()).filter(|at| self.through[*at] == complete);
        (complete + 1, shards.collect())
    }

    /// Adds a shard's next events, which are complete through revision `through`.
    pub fn add(&mut self, shard: usize, mut events: Vec<Event>, through: i64) {
        self.through[shard] = through;
        self.events.append(&mut events);
    }

    /// Takes the complete revisions. Once the response is full or the job is done, returns its
    /// events and the revision through which they are complete.
    pub fn advance(&mut self) -> Option<(Vec<Event>, i64)> {
        let (job, mut through) = (self.job, self.complete());
        let mut is_done = through >= job.through;
        let rest = &mut self.events[self.taken..];
        rest.sort_by_key(|event| event.revision);
        let whole = rest.partition_point(|event| event.revision.main <= through);
        for revision in rest[..whole].chunk_by(|a, b| a.revision.main == b.revision.main) {
            let admitted = revision.iter().filter(|it| job.filters.admits(it.delete));
            let bytes = admitted.map(|event| event_wire_bytes(event, job.prev_kv));
            self.bytes += bytes.sum::<usize>();
            self.taken += revision.len();
            self.revisions += 1;
            if self.revisions >= job.revisions_max || self.bytes >= job.bytes_max {
                (is_done, through) = (true, revision[0].revision.main);
                break;
            }
        }
        is_done.then(|| (self.events.drain(..self.taken).collect(), through))
    }
}
