//! The time at which several generators start together.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A later start is more likely a slip than a plan.
const AHEAD_MAX: Duration = Duration::from_secs(3600);

/// Clap value parser for what `date -Is` and `date +%s` print.
pub fn parse(text: &str) -> Result<SystemTime, String> {
    let text = text.trim();
    let seconds = text
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let at = match seconds {
        Some(seconds) => UNIX_EPOCH.checked_add(seconds),
        None => OffsetDateTime::parse(text, &Rfc3339)
            .ok()
            .map(SystemTime::from),
    };
    let at = at.ok_or(
        "expected a time with its zone, such as 2027-01-31T14:30:00Z, or seconds since 1970",
    )?;
    let now = SystemTime::now();
    let clock = humantime::format_rfc3339_seconds(now);
    match at.duration_since(now) {
        Ok(ahead) if ahead <= AHEAD_MAX => Ok(at),
        Ok(_) => Err(format!(
            "that is more than an hour ahead of this clock, at {clock}"
        )),
        Err(_) => Err(format!("that has passed; this clock is at {clock}")),
    }
}

/// `at` on the monotonic clock. A late generator would not measure the same time as the others.
pub fn instant(at: SystemTime) -> Result<Instant, String> {
    match at.duration_since(SystemTime::now()) {
        Ok(ahead) => Ok(Instant::now() + ahead),
        Err(late) => Err(format!(
            "connecting and filling the keys ended {:.1?} after --start-at; give a later time",
            late.duration()
        )),
    }
}
