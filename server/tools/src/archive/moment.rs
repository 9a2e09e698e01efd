//! Wall-clock times, as the archive stores them and as operators write them.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The end of the year 9999, after which RFC 3339 has no dates.
const LAST_MS: u64 = 253_402_300_799_999;

/// Milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    /// Rounds up, so that whatever has happened was not later.
    pub fn now() -> Self {
        Self(Self::of(SystemTime::now()).0 + 1)
    }

    fn of(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(since.as_millis() as u64)
    }

    /// Zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub fn seconds(self) -> f64 {
        self.0 as f64 / 1e3
    }

    /// Parses RFC 3339. The zone is required, since a guess would be off by hours.
    pub fn parse(text: &str) -> Result<Self, String> {
        // `date -Ins` writes a decimal comma.
        let text = text.trim().to_uppercase().replace(',', ".");
        let text = text.replace('Z', "+00:00");
        let read = || {
            let (local, zone) = text.split_at(text.rfind(['+', '-'])?);
            let local = Self::of(humantime::parse_rfc3339_weak(local.trim_end()).ok()?);
            let digits = Some(zone[1..].replace(':', "")).filter(|it| it.len() == 4)?;
            let offset = digits.parse::<u64>().ok();
            let offset = offset.filter(|it| it / 100 < 24 && it % 100 < 60)?;
            let offset_ms = (offset / 100 * 60 + offset % 100) * 60_000;
            match zone.starts_with('+') {
                true => local.0.checked_sub(offset_ms),
                false => local.0.checked_add(offset_ms),
            }
        };
        let expected = "expected a time with its zone, such as 2030-01-31T14:05:00Z or \
                        2030-01-31T15:05:00+01:00";
        read().map(Self).ok_or_else(|| expected.to_owned())
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UNIX_EPOCH + Duration::from_millis(self.0.min(LAST_MS));
        humantime::format_rfc3339_millis(time).fmt(f)
    }
}
