//! Tracks the days until expiry of this node's certificates and of those presented by clients and
//! peers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use crypto::x509::Certificate;

use super::{certificate, files};

/// Identifies a certificate: by `file`, or by common `name` if a remote side presented it.
pub type CertificateId = (&'static str, String);

/// Days until each certificate expires; negative if it has expired.
pub type DaysLeft = BTreeMap<CertificateId, i64>;

/// Warn when fewer than this many days remain.
const WARN_DAYS: i64 = 7;

/// Maximum common names tracked. Those that expire first are kept.
const NAMES_MAX: usize = 100;

fn days(seconds: i64) -> i64 {
    seconds.div_euclid(24 * 3600)
}

/// Days left for the earliest-expiring certificate in `file`, or 0 if none can be read.
pub fn of_file(file: &Path) -> (CertificateId, i64) {
    let found = files::certificates(file, false).unwrap_or_default();
    let left = found
        .iter()
        .map(|it| it.not_after - certificate::now())
        .min();
    let id = ("file", file.display().to_string());
    (id, days(left.unwrap_or(0)))
}

/// Warns once a day about each certificate close to expiry. `warned` holds the previous values.
pub fn warn(now: &DaysLeft, warned: &mut DaysLeft) {
    for (id, left) in now {
        if *left < WARN_DAYS && warned.get(id) != Some(left) {
            tracing::warn!(
                certificate = id.1,
                days = left,
                "certificate expires soon or has expired; renew it"
            );
        }
    }
    warned.clone_from(now);
}

/// The certificates presented by clients or peers.
#[derive(Debug, Default)]
pub struct PresentedCerts {
    /// Expiry in Unix seconds of the latest certificate presented under each common name.
    expiries: Mutex<BTreeMap<String, i64>>,
    is_new: AtomicBool,
}

impl PresentedCerts {
    pub fn add(&self, leaf: &Certificate) {
        let (name, end) = (leaf.common_name.clone(), leaf.not_after);
        let mut expiries = self.expiries.lock().unwrap_or_else(PoisonError::into_inner);
        if expiries.insert(name, end) == Some(end) {
            return;
        }
        if expiries.len() > NAMES_MAX {
            let last = expiries.iter().max_by_key(|(_, end)| **end);
            let last = last.map(|(name, _)| name.clone());
            last.and_then(|name| expiries.remove(&name));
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
        let mut expiries = self.expiries.lock().unwrap_or_else(PoisonError::into_inner);
        expiries.retain(|_, end| *end > now);
        let left = |(name, end): (&String, &i64)| (("name", name.clone()), days(end - now));
        expiries.iter().map(left).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};
    use time::{Duration, OffsetDateTime};

    use super::*;

    fn expiring_in(name: &str, hours: i64) -> Certificate {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = OffsetDateTime::now_utc() + Duration::hours(hours);
        let key = KeyPair::generate().unwrap();
        Certificate::parse(params.self_signed(&key).unwrap().der()).unwrap()
    }

    #[test]
    fn latest_unexpired_certificate_per_name_is_tracked() {
        let presented = PresentedCerts::default();
        let left = |name: &str| {
            presented
                .days_left()
                .get(&("name", name.to_owned()))
                .copied()
        };
        presented.add(&expiring_in("ann", 36));
        assert_eq!(left("ann"), Some(1));
        assert!(presented.take_new() && !presented.take_new());
        presented.add(&expiring_in("ann", 60));
        presented.add(&expiring_in("ben", -1));
        assert_eq!(left("ann"), Some(2));
        assert_eq!(left("ben"), None);
        for number in 0..2 * NAMES_MAX {
            presented.add(&expiring_in(&number.to_string(), 24 * 30));
        }
        assert_eq!(presented.days_left().len(), NAMES_MAX);
        assert_eq!(left("ann"), Some(2));
    }
}
