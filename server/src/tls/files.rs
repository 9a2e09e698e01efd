//! Reads certificates, keys and CRLs. Errors name the file and the problem.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use crypto::pem;
use crypto::x509::Certificate;
use rustls::sign::CertifiedKey;

use super::certificate::{self, Serials};

const CERTIFICATE: &str = "CERTIFICATE";
const NO_CERTIFICATE: &str = "no PEM certificate found";

fn file_error(path: &Path, why: impl Display) -> String {
    format!("{}: {why}", path.display())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| file_error(path, error))
}

fn parse(block: &pem::Block) -> Result<Certificate, String> {
    let line = block.line;
    let parsed = Certificate::parse(&block.decode()?);
    parsed.map_err(|why| format!("the certificate at line {line} cannot be used: {why}"))
}

/// The blocks of a file, without those that are cut short or not base64. As etcd passes over them,
/// they are only an error if the file has no other certificate.
fn sound_blocks(path: &Path, warns: bool) -> Result<Vec<pem::Block>, String> {
    let (mut sound, mut damage) = (Vec::new(), Vec::new());
    for block in pem::blocks(&read(path)?) {
        match block.decode() {
            Ok(_) => sound.push(block),
            Err(why) if block.label == CERTIFICATE => damage.push(why),
            Err(_) => {}
        }
    }
    for error in damage {
        if !sound.iter().any(|block| block.label.contains(CERTIFICATE)) {
            return Err(file_error(path, error));
        } else if warns {
            tracing::warn!(file = %path.display(), error, "ignoring a damaged certificate");
        }
    }
    Ok(sound)
}

/// The certificates in a file. As in etcd's CA files, a block counts under any label if it holds a
/// certificate. Logs the damaged ones if it `warns`.
pub fn certificates(path: &Path, warns: bool) -> Result<Vec<Certificate>, String> {
    let mut found = Vec::new();
    for block in sound_blocks(path, warns)? {
        match parse(&block) {
            Ok(certificate) => found.push(certificate),
            Err(why) if block.label == CERTIFICATE => return Err(file_error(path, why)),
            Err(_) => {}
        }
    }
    match found.is_empty() {
        true => Err(file_error(path, NO_CERTIFICATE)),
        false => Ok(found),
    }
}

/// The certificates in a CA file or, as in etcd, the system's if there is no such file.
pub fn roots(path: Option<&Path>) -> Result<Arc<[Certificate]>, String> {
    if let Some(path) = path {
        return certificates(path, true).map(Arc::from);
    }
    let system = rustls_native_certs::load_native_certs().certs;
    let usable = system.iter().filter_map(|der| Certificate::parse(der).ok());
    let usable: Arc<[Certificate]> = usable.collect();
    if usable.is_empty() {
        let flags = "--trusted-ca-file, --peer-trusted-ca-file or --discovery-cacert";
        return Err(format!("the system has no CA certificates; give {flags}"));
    }
    Ok(usable)
}

/// A chain, leaf first, with the leaf's private key. Both may be in one file.
///
/// # Errors
/// A file is missing, or the certificate and key are unusable or do not match.
pub fn key_pair(cert: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, String> {
    let mut blocks = sound_blocks(cert, true)?;
    blocks.retain(|block| block.label == CERTIFICATE);
    let leaf = blocks
        .first()
        .ok_or_else(|| file_error(cert, NO_CERTIFICATE))?;
    let leaf = parse(leaf).map_err(|why| file_error(cert, why))?;
    let chain: Result<_, _> = blocks
        .iter()
        .map(|it| it.decode().map(Into::into))
        .collect();
    let chain = chain.map_err(|why| file_error(cert, why))?;
    let key = pem::private_key(&read(key_file)?).map_err(|why| file_error(key_file, why))?;
    let key = crypto::load_key(&key).ok_or_else(|| file_error(key_file, pem::unsupported_key()))?;
    if key.public_key().as_deref() != Some(leaf.spki.as_slice()) {
        let (cert, key) = (cert.display(), key_file.display());
        return Err(format!("{key} is not the key of the certificate {cert}"));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// The serial numbers in a CRL file.
pub fn revoked(path: &Path) -> Result<Arc<Serials>, String> {
    let serials = certificate::revoked(&read(path)?).map(Arc::new);
    serials.ok_or_else(|| file_error(path, "not a certificate revocation list in DER or PEM"))
}
