//! Wall-clock times, as the archive stores them and as operators write them.

use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// A smaller change of the wall clock is taken for drift.
pub const CLOCK_STEP_MIN_MS: u64 = 500;

/// Beside ISO 8601, with the zone as an offset: what `date -R`, `date`, git and systemd write.
const FORMS: [&str; 6] = [
    "%a, %d %b %Y %T %z",
    "%a %b %e %T %z %Y",
    "%a %b %e %I:%M:%S %p %z %Y",
    "%a %e %b %T %z %Y",
    "%a %b %e %T %Y %z",
    "%a %F %T%.f %z",
];

/// Milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    /// Rounds up, so that whatever has happened was not later.
    pub fn now() -> Self {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self(since.as_millis() as u64 + 1)
    }

    /// Zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub fn seconds(self) -> f64 {
        self.0 as f64 / 1e3
    }

    /// Parses a time with its zone. That is required, since a guess would be off by hours.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim().to_uppercase();
        let time = match text.strip_prefix('@') {
            Some(seconds) => Timestamp::strptime("%s%.f", seconds)
                .ok()
                .and_then(|whole| {
                    let fraction = seconds.split_once('.').map_or("", |it| it.1);
                    let millis: i64 = format!("{fraction:0<3.3}").parse().ok()?;
                    Timestamp::from_millisecond(whole.as_second() * 1000 + millis).ok()
                }),
            None => read(&text),
        };
        let time = time.and_then(|it| it.as_millisecond().try_into().ok());
        time.map(Self).ok_or(
            "expected a time with its zone, such as 2030-01-31T14:05:00Z, \
             '2030-01-31 15:05 +01:00' or @1896098700",
        )
    }
}

fn read(text: &str) -> Option<Timestamp> {
    let mut words: Vec<_> = text.split_whitespace().collect();
    // Go names the zone after its offset.
    if let [.., offset, name] = words[..]
        && offset.starts_with(['+', '-'])
        && name.len() > 2
        && name.chars().all(char::is_alphabetic)
    {
        words.pop();
    }
    // Other names are ambiguous.
    let text = words
        .join(" ")
        .replace("UTC", "+0000")
        .replace("GMT", "+0000");
    let mut iso = text
        .replace(" +", "+")
        .replace(" -", "-")
        .replace(" Z", "Z");
    // The backup's file names have no colons.
    if let Some([b'.', _, _, b'.']) = iso.as_bytes().get(13..17) {
        iso = iso.replacen('.', ":", 2);
    }
    let other = || {
        FORMS
            .iter()
            .find_map(|form| Timestamp::strptime(form, &text).ok())
    };
    iso.parse().ok().or_else(other)
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = Timestamp::UNIX_EPOCH.checked_add(Duration::from_millis(self.0));
        write!(f, "{:.3}", time.unwrap_or(Timestamp::MAX))
    }
}

/// Reads the wall clock, and notices when it is set.
#[derive(Default)]
pub struct Clock {
    last: Option<(Moment, Instant)>,
}

impl Clock {
    /// The time, and the milliseconds by which the clock was set since the last call.
    pub fn read(&mut self) -> (Moment, i64) {
        let (time, now) = (Moment::now(), Instant::now());
        let (before, then) = self.last.replace((time, now)).unwrap_or((time, now));
        let step_ms = time.0 as i64 - before.0 as i64 - (now - then).as_millis() as i64;
        if step_ms.unsigned_abs() < CLOCK_STEP_MIN_MS {
            return (time, 0);
        }
        tracing::warn!(step_ms, "the clock was set");
        (time, step_ms)
    }
}
