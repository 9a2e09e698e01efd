//! Tracks the days until expiry of this node's certificates and of those presented by clients and
//! peers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use crypto::x509::Certificate;

use super::{certificate, files};

/// Identifies a certificate: by `file`, or by common `name` if a remote side presented it.
pub type Known = (&'static str, String);

/// Days until each certificate expires; negative if it has expired.
pub type DaysLeft = BTreeMap<Known, i64>;

/// Warn when fewer than this many days remain.
const SHORT: i64 = 7;

/// Maximum common names tracked. Those that expire first are kept.
const NAMES_MAX: usize = 100;

fn days(seconds: i64) -> i64 {
    seconds.div_euclid(24 * 3600)
}

/// Days left for the earliest-expiring certificate in `file`, or 0 if none can be read.
pub fn of_file(file: &Path) -> (Known, i64) {
    let found = files::certificates(file).unwrap_or_default();
    let left = found
        .iter()
        .map(|it| it.not_after - certificate::now())
        .min();
    let known = ("file", file.display().to_string());
    (known, days(left.unwrap_or(0)))
}

/// Warns once a day about each certificate close to expiry. `told` holds the previous values.
pub fn warn(now: &DaysLeft, told: &mut DaysLeft) {
    for (known, left) in now {
        if *left < SHORT && told.get(known) != Some(left) {
            tracing::warn!(
                certificate = known.1,
                days = left,
                "a certificate expires soon, or has: it is refused from then on"
            );
        }
    }
    told.clone_from(now);
}

/// The certificates presented by clients or peers.
#[derive(Debug, Default)]
pub struct PresentedCerts {
    /// Expiry in Unix seconds of the latest certificate presented under each common name.
    ends: Mutex<BTreeMap<String, i64>>,
    is_new: AtomicBool,
}

impl PresentedCerts {
    pub fn add(&self, shown: &Certificate) {
        let (name, end) = (shown.common_name.clone(), shown.not_after);
        let mut ends = self.ends.lock().unwrap_or_else(PoisonError::into_inner);
        if ends.insert(name, end) == Some(end) {
            return;
        }
        if ends.len() > NAMES_MAX {
            let last = ends.iter().max_by_key(|(_, end)| **end);
            let last = last.map(|(name, _)| name.clone());
            last.and_then(|name| ends.remove(&name));
        }
        self.is_new.store(true, Relaxed);
    }

    /// Whether anything changed since the last call.
    pub fn take_new(&self) -> bool {
        self.is_new.swap(false, Relaxed)
    }

    /// Also forgets expired certificates, since they can no longer pass a handshake.
    pub fn days_left(&self) -> DaysLeft {
        let now = certificate::now();
        let mut ends = self.ends.lock().unwrap_or_else(PoisonError::into_inner);
        ends.retain(|_, end| *end > now);
        let left = |(name, end): (&String, &i64)| (("name", name.clone()), days(end - now));
        ends.iter().map(left).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};
    use time::{Duration, OffsetDateTime};

    use super::*;

    fn made(name: &str, hours: i64) -> Certificate {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = OffsetDateTime::now_utc() + Duration::hours(hours);
        let key = KeyPair::generate().unwrap();
        Certificate::parse(params.self_signed(&key).unwrap().der()).unwrap()
    }

    #[test]
    fn the_last_certificate_of_a_name_counts_until_it_is_over() {
        let shown = PresentedCerts::default();
        let left = |name: &str| shown.days_left().get(&("name", name.to_owned())).copied();
        shown.add(&made("ann", 36));
        assert_eq!(left("ann"), Some(1));
        assert!(shown.take_new() && !shown.take_new());
        shown.add(&made("ann", 60));
        shown.add(&made("ben", -1));
        assert_eq!(left("ann"), Some(2));
        assert_eq!(left("ben"), None);
        for number in 0..2 * NAMES_MAX {
            shown.add(&made(&number.to_string(), 24 * 30));
        }
        assert_eq!(shown.days_left().len(), NAMES_MAX);
        assert_eq!(left("ann"), Some(2));
    }
}
