//! Parses certificates and CRLs, and generates self-signed certificates.

use std::collections::BTreeSet;
use std::path::Path;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use time::{Duration, OffsetDateTime};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::X509Certificate;

use crate::whole_file;

/// Unix seconds.
pub fn now() -> i64 {
    OffsetDateTime::now_utc().unix_timestamp()
}

/// The expiry time in Unix seconds. `None` if the certificate cannot be parsed.
pub fn end(certificate: &CertificateDer<'_>) -> Option<i64> {
    let certificate = read(certificate)?;
    Some(certificate.validity().not_after.timestamp())
}

/// Seconds until expiry. `None` if the certificate cannot be parsed.
pub fn seconds_left(certificate: &CertificateDer<'_>) -> Option<i64> {
    Some(end(certificate)? - now())
}

pub fn serial(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    read(certificate).map(|certificate| certificate.raw_serial().to_vec())
}

/// Returns whether the certificate has IP SANs, and its DNS SANs.
pub fn names(certificate: &CertificateDer<'_>) -> (bool, Vec<String>) {
    let mut found = (false, Vec::new());
    let certificate = read(certificate);
    let names = certificate
        .as_ref()
        .and_then(|it| it.subject_alternative_name().ok()?);
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::IPAddress(_) => found.0 = true,
            GeneralName::DNSName(host) => found.1.push((*host).to_owned()),
            _ => {}
        }
    }
    found
}

/// The subject's common name. If there are several, the last one, as in Go.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = read(certificate)?;
    let name = certificate.subject().iter_common_name().last()?;
    name.as_str().ok().map(str::to_owned)
}

pub(super) fn read<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let read = x509_parser::parse_x509_certificate(certificate);
    read.ok().map(|(_, certificate)| certificate)
}

/// The revoked serial numbers in a CRL file: one DER list, as etcd expects, or any number in PEM.
/// `None` if the file is malformed.
pub fn revoked(file: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(file).collect();
    let lists = match lists.ok()? {
        none if none.is_empty() => vec![file.into()],
        lists => lists,
    };
    let mut all = BTreeSet::new();
    for list in &lists {
        let (_, list) = x509_parser::parse_x509_crl(list).ok()?;
        let revoked = list.iter_revoked_certificates();
        all.extend(revoked.map(|one| one.raw_serial().to_vec()));
    }
    Some(all)
}

/// Generates a key and a self-signed certificate for the given host names and addresses.
pub fn make(cert: &Path, key: &Path, hosts: Vec<String>, years: u32) -> Result<(), String> {
    let now = OffsetDateTime::now_utc();
    let expiry = now.checked_add(Duration::days(365 * i64::from(years)));
    let expiry = expiry.ok_or("--self-signed-cert-validity ends after 9999; give fewer years")?;
    let made = || -> Result<(String, String), rcgen::Error> {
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
        made().map_err(|error| format!("no certificate was made: {error}"))?;
    let write = |path: &Path, text: &str| {
        let dir = path.parent().unwrap_or(Path::new("."));
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let written = std::fs::create_dir_all(dir);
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
    fn all_lists_of_a_file_count() {
        let all = BTreeSet::from([vec![5], vec![7], vec![9]]);
        assert_eq!(revoked(LISTS.as_bytes()), Some(all));
        let first = CertificateRevocationListDer::from_pem_slice(LISTS.as_bytes()).unwrap();
        assert_eq!(revoked(&first), Some(BTreeSet::from([vec![5]])));
        assert_eq!(revoked(b"text"), None);
        let (sound, last) = LISTS.rsplit_once("MIH").unwrap();
        assert_eq!(revoked(format!("{sound}AAA{last}").as_bytes()), None);
    }
}
