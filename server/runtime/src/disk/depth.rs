//! How many background operations a disk may have at once. A device serves them in the order of
//! their arrival, so this is as many as it completes in little more than the time of a lone one.

const DEPTH_MAX: u64 = 256;

/// How long they may queue on the device, beyond half of the time of a lone one.
const DELAY_NS: u64 = 500_000;

/// An average takes 1/N of each sample.
const SMOOTHING: u64 = 16;

/// At a depth of one, every Nth operation is joined by another, to see whether the disk has room.
const TRIAL_EVERY: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Depth {
    /// The mean latency of an operation that is alone.
    alone_ns: u64,
    /// The mean time for each of several, by Little's law.
    each_ns: u64,
    /// The operations in a row that were alone.
    lone_run: u64,
}

impl Depth {
    pub fn get(&self) -> u64 {
        let target_ns = self.alone_ns * 3 / 2 + DELAY_NS;
        let least = if self.lone_run >= TRIAL_EVERY { 2 } else { 1 };
        let depth = target_ns.checked_div(self.each_ns).unwrap_or(2);
        depth.clamp(least, DEPTH_MAX)
    }

    /// Takes the latency of an operation that began as the last of `depth`.
    pub fn note(&mut self, depth: u64, took_ns: u64) {
        self.lone_run = if depth == 1 { self.lone_run + 1 } else { 0 };
        let mean = match depth {
            1 => &mut self.alone_ns,
            _ => &mut self.each_ns,
        };
        *mean = match *mean {
            0 => took_ns / depth,
            mean => (mean * (SMOOTHING - 1) + took_ns / depth) / SMOOTHING,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn disk_is_kept_busy_and_a_sync_waits_little() {
        for (iops, latency_us, wait_us) in [
            (150, 500, 13_400),
            (3000, 1000, 1500),
            (3000, 8000, 5000),
            (200_000, 100, 600),
        ] {
            let (mut depth, mut running) = (Depth::default(), VecDeque::new());
            let (mut now, mut busy_until, mut longest) = (0, 0, 0);
            for done in 0..20_000 {
                while (running.len() as u64) < depth.get() {
                    busy_until = now.max(busy_until) + SECOND / iops;
                    running.push_back((
                        now,
                        busy_until.max(now + 1000 * latency_us),
                        running.len() as u64 + 1,
                    ));
                }
                // It overshoots while it finds the depth.
                if done > 1000 {
                    longest = longest.max(busy_until - now);
                }
                let (began, ended, among) = running.pop_front().unwrap();
                now = ended;
                depth.note(among, ended - began);
            }
            let rate = 20_000 * SECOND / now;
            assert!(rate >= iops * 9 / 10, "{rate} of {iops} a second");
            assert!(
                longest / 1000 <= latency_us + wait_us,
                "{longest} ns at {iops}"
            );
        }
    }
}
