//! Compares the memory that a member counts with what the kernel says it holds.

use std::fmt;

use crate::memory_limit::member::Member;

const MIB: f64 = 1024.0 * 1024.0;
/// The ledger learns only at its next poll that the allocator has given memory back. So many
/// samples span two polls.
const LASTING_SAMPLES: usize = 10;

#[derive(Default)]
pub struct Ledger {
    samples: u64,
    resident_bytes_max: f64,
    deviation_max: f64,
    /// The greatest that all of `last` had.
    lasting_max: f64,
    last: [f64; LASTING_SAMPLES],
    /// The figures behind `deviation_max`.
    worst: String,
    /// The least and the most live heap, as a share of the resident memory.
    allocated: Option<(f64, f64)>,
}

impl Ledger {
    pub fn sample(&mut self, member: &Member) {
        let Some([low, high, used, allocated]) = measure(member) else {
            return;
        };
        self.samples += 1;
        self.resident_bytes_max = self.resident_bytes_max.max(high);
        // A buffer is resident only once it is written.
        let deviation = (used / used.clamp(low, high.max(allocated)) - 1.0).abs();
        self.last[self.samples as usize % LASTING_SAMPLES] = deviation;
        self.lasting_max = self
            .lasting_max
            .max(self.last.into_iter().fold(deviation, f64::min));
        if deviation >= self.deviation_max {
            self.deviation_max = deviation;
            let [used, low, high] = [used, low, high].map(|bytes| bytes / MIB);
            self.worst = format!("{used:.1} MiB counted, {low:.1} to {high:.1} resident");
        }
        let share = allocated / allocated.clamp(low, high);
        let (least, most) = self.allocated.unwrap_or((share, share));
        self.allocated = Some((least.min(share), most.max(share)));
    }

    pub fn is_within(&self, deviation: f64) -> bool {
        self.samples > 0 && self.lasting_max <= deviation
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (peak, percent) = (self.resident_bytes_max / MIB, 100.0 * self.deviation_max);
        let (least, most) = self.allocated.unwrap_or_default();
        write!(f, "{} samples, peak RssAnon {peak:.0} MiB, ", self.samples)?;
        write!(f, "worst deviation {percent:.1}% ({}), ", self.worst)?;
        write!(f, "lasting {:.1}%, ", 100.0 * self.lasting_max)?;
        write!(f, "allocated/RssAnon {least:.2} to {most:.2}")
    }
}

/// The lower and the higher `RssAnon` around a scrape, and the used and allocated bytes in it.
/// `None` if the member is down or restarts meanwhile.
fn measure(member: &Member) -> Option<[f64; 4]> {
    let pid = member.cgroup.pid()?;
    let before = member.cgroup.resident_bytes()? as f64;
    let metrics = member.metrics();
    let after = member.cgroup.resident_bytes()? as f64;
    let used = *metrics.get("stoa_memory_used_bytes")?;
    let allocated = *metrics.get("stoa_memory_allocated_bytes")?;
    let figures = [before.min(after), before.max(after), used, allocated];
    (member.cgroup.pid()? == pid).then_some(figures)
}
