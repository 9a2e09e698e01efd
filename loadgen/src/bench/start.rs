//! The time at which several generators start together, and the check that they did.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::client::{Options, metrics};

/// The earliest and the latest second since 1970 at which a run began, by each member's clock.
pub type Began = BTreeMap<String, [f64; 2]>;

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

/// Dates `begin` by the members' clocks, which all generators share.
pub async fn began(options: &Options, begin: Option<Instant>) -> Began {
    let by_member = async |number| {
        let (begin, asked, mut range) = (begin?, Instant::now(), [f64::MIN, f64::MAX]);
        let header = crate::shape::status(options, number).await.ok()?.header?;
        // HTTP tells whole seconds, so the range narrows when the next one begins.
        loop {
            let sent = begin.elapsed().as_secs_f64();
            let date = metrics::date(options, number).await?.as_secs_f64();
            range[0] = range[0].max(date - begin.elapsed().as_secs_f64());
            range[1] = range[1].min(date + 1.0 - sent);
            if range[1] - range[0] < 0.1 || asked.elapsed().as_secs_f64() > 1.2 {
                return Some((format!("{:x}", header.member_id), range));
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    };
    let all = futures::future::join_all((0..options.endpoints.len()).map(by_member));
    all.await.into_iter().flatten().collect()
}

/// The seconds by which two runs certainly began apart, by a member that both asked if there is
/// one.
pub fn apart(a: &Began, b: &Began) -> f64 {
    let shared = a.iter().find_map(|(id, ours)| Some((ours, b.get(id)?)));
    let both = shared.or(a.values().zip(b.values()).next());
    both.map_or(0.0, |(a, b)| (a[0] - b[1]).max(b[0] - a[1]))
}
