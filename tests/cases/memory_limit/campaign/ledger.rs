//! Compares the memory that a member counts with what the kernel says it holds.

use std::fmt;

use crate::memory_limit::member::Member;

const MIB: f64 = 1024.0 * 1024.0;
const DEVIATION_MAX: f64 = 0.15;

#[derive(Default)]
pub struct Ledger {
    samples: u64,
    resident_bytes_max: f64,
    deviation_max: f64,
    /// The greatest of two samples in a row. One alone can miss a peak between its readings.
    repeated_max: f64,
    last: f64,
    /// Samples beyond [`DEVIATION_MAX`].
    outliers: u64,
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
        self.repeated_max = self.repeated_max.max(self.last.min(deviation));
        self.last = deviation;
        self.outliers += u64::from(deviation > DEVIATION_MAX);
        if deviation >= self.deviation_max {
            self.deviation_max = deviation;
            let [used, low, high] = [used, low, high].map(|bytes| bytes / MIB);
            self.worst = format!("{used:.1} MiB counted, {low:.1} to {high:.1} resident");
        }
        let share = allocated / allocated.clamp(low, high);
        let (least, most) = self.allocated.unwrap_or((share, share));
        self.allocated = Some((least.min(share), most.max(share)));
    }

    pub fn is_close(&self) -> bool {
        self.samples > 0 && self.repeated_max <= DEVIATION_MAX
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (peak, percent) = (self.resident_bytes_max / MIB, 100.0 * self.deviation_max);
        let (least, most) = self.allocated.unwrap_or_default();
        write!(f, "{} samples, peak RssAnon {peak:.0} MiB, ", self.samples)?;
        write!(f, "worst deviation {percent:.1}% ({}), ", self.worst)?;
        write!(f, "repeated {:.1}%, ", 100.0 * self.repeated_max)?;
        write!(f, "{} outliers, ", self.outliers)?;
        write!(f, "allocated/RssAnon {least:.2} to {most:.2}")
    }
}

/// Whether a member at rest holds what it counts as allocated.
pub fn count_is_resident(member: &Member) -> bool {
    let [_, high, _, allocated] = measure(member).unwrap();
    allocated <= high * (1.0 + DEVIATION_MAX)
}

/// The lowest and the highest `RssAnon` around a scrape, and the used and allocated bytes in it.
/// `None` if the member is down or restarts meanwhile.
fn measure(member: &Member) -> Option<[f64; 4]> {
    let pid = member.cgroup.pid()?;
    let before = member.cgroup.resident_bytes()? as f64;
    let metrics = member.metrics();
    let after = member.cgroup.resident_bytes()? as f64;
    let used = *metrics.get("stoa_memory_used_bytes")?;
    let allocated = *metrics.get("stoa_memory_allocated_bytes")?;
    let during =
        metrics.get("process_resident_memory_bytes")? - member.cgroup.mapped_bytes()? as f64;
    let figures = [
        before.min(during).min(after),
        before.max(during).max(after),
        used,
        allocated,
    ];
    (member.cgroup.pid()? == pid).then_some(figures)
}
