//! Parses CRLs and generates self-signed certificates.

use std::collections::BTreeSet;
use std::path::Path;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};
use time::{Duration, OffsetDateTime};

use crate::whole_file;

/// Serial numbers: big-endian, without leading zeros.
pub type Serials = BTreeSet<Vec<u8>>;

/// Unix seconds.
pub fn now() -> i64 {
    OffsetDateTime::now_utc().unix_timestamp()
}

/// The revoked serial numbers in a CRL file: one DER list, as etcd expects, or any number in PEM.
/// `None` if the file is malformed.
pub fn revoked(file: &[u8]) -> Option<Serials> {
    let blocks = crypto::pem::blocks(file);
    let lists = blocks.iter().filter(|block| block.label.ends_with("CRL"));
    let mut lists: Vec<_> = lists.map(|it| it.decode().ok()).collect::<Option<_>>()?;
    if lists.is_empty() {
        lists.push(file.to_vec());
    }
    let mut all = BTreeSet::new();
    for list in &lists {
        let (_, list) = x509_parser::parse_x509_crl(list).ok()?;
        for entry in list.iter_revoked_certificates() {
            let digits = entry.raw_serial().iter().skip_while(|byte| **byte == 0);
            all.insert(digits.copied().collect());
        }
    }
    Some(all)
}

/// Generates a key and a self-signed certificate for the given host names and addresses.
pub fn generate(cert: &Path, key: &Path, hosts: Vec<String>, years: u32) -> Result<(), String> {
    let now = OffsetDateTime::now_utc();
    // The sum saturates at the end of the year 9999, the last date that X.509 can express.
    let expiry = now.saturating_add(Duration::days(365 * i64::from(years)));
    let sign = || -> Result<(String, String), rcgen::Error> {
        let mut params = CertificateParams::new(hosts)?;
        (params.not_before, params.not_after) = (now, expiry);
        params
            .distinguished_name
            .push(DnType::OrganizationName, "etcd");
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((params.self_signed(&pair)?.pem(), pair.serialize_pem()))
    };
    let (certificate, pair) =
        sign().map_err(|error| format!("cannot generate a certificate: {error}"))?;
    let write = |path: &Path, text: &str| {
        let dir = path.parent().unwrap_or(Path::new("."));
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let written = whole_file::create_dir(dir);
        let written = written.and_then(|()| whole_file::write(dir, &name, text));
        written.map_err(|error| format!("{}: {error}", path.display()))
    };
    // Write the key first, so that a certificate never exists without it.
    write(key, &pair)?;
    write(cert, &certificate)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// CRLs in the format of `openssl ca -gencrl`.
    const LISTS: &str = include_str!("revoked.pem");

    #[test]
    fn validity_past_the_year_9999_is_capped() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        for years in [9999, u32::MAX] {
            generate(&cert, &key, vec!["localhost".to_owned()], years).unwrap();
            let text = std::fs::read(&cert).unwrap();
            let der = crypto::pem::blocks(&text)[0].decode().unwrap();
            let (_, made) = x509_parser::parse_x509_certificate(&der).unwrap();
            assert_eq!(made.validity().not_after.timestamp(), 253_402_300_799);
        }
    }

    #[test]
    fn all_crls_in_a_file_are_used() {
        let all = BTreeSet::from([vec![5], vec![7], vec![9]]);
        assert_eq!(revoked(LISTS.as_bytes()), Some(all));
        let first = crypto::pem::blocks(LISTS.as_bytes())[0].decode().unwrap();
        assert_eq!(revoked(&first), Some(BTreeSet::from([vec![5]])));
        assert_eq!(revoked(b"text"), None);
        let (sound, last) = LISTS.rsplit_once("MIH").unwrap();
        assert_eq!(revoked(format!("{sound}AAA{last}").as_bytes()), None);
    }
}
