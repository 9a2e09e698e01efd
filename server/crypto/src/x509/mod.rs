//! Certificate path validation (RFC 5280) with the choices that Go's `crypto/x509` makes, so that
//! Stoa admits whom etcd admits. `x509-parser` decodes the certificates.

mod algorithm;
mod certificate;
mod chain;
mod constraints;
mod extensions;
mod names;
mod policy;
mod signature;

pub(crate) use algorithm::{CURVES, WITHOUT_PARAMETERS};
pub use certificate::Certificate;
pub use chain::verify;
pub use extensions::Role;
pub use names::AltNames;
pub use signature::{verify_tls12_signature, verify_tls13_signature};

use std::sync::Arc;

use rustls::{CertificateError, OtherError};

/// A refusal that rustls has no variant for.
pub fn refusal(why: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(std::io::Error::other(why))))
}
