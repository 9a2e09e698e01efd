//! TLS settings for a client that shows a certificate of a [`TestCa`].
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::authority::TestCa;

/// Trusts `authority`, and shows its certificate `name` if one is given.
pub fn config(authority: &TestCa, name: Option<&str>) -> ClientConfig {
    let certificate = |name| CertificateDer::from_pem_file(authority.file(&format!("{name}.pem")));
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca").unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_root_certificates(roots);
    let Some(name) = name else {
        return builder.with_no_client_auth();
    };
    let key = PrivateKeyDer::from_pem_file(authority.file(&format!("{name}.key")));
    let chain = vec![certificate(name).unwrap()];
    builder.with_client_auth_cert(chain, key.unwrap()).unwrap()
}
