//! The contents of the TLS files. Each part is reloaded by itself, so that one unreadable file does
//! not hold up the others.

use std::path::PathBuf;
use std::sync::Arc;

use crypto::x509::Certificate;
use rustls::sign::CertifiedKey;

use super::certificate::Serials;
use super::files;
use super::watched::Watched;
use crate::config::tls::TlsConfig;

/// What verifies the other side, and what is presented on outgoing connections.
#[derive(Debug)]
pub struct Material {
    pub client_pair: Option<Arc<CertifiedKey>>,
    /// Empty if nobody is verified.
    pub roots: Arc<[Certificate]>,
    /// An error while the CRL cannot be read. As in etcd, every certificate is refused then.
    pub revoked: Result<Arc<Serials>, String>,
}

impl Material {
    /// `dials` tells whether there are outgoing connections.
    pub fn load(config: &TlsConfig, dials: bool) -> Result<Self, String> {
        let pair = config.client.as_ref();
        let pair = pair.map(|(cert, key)| files::key_pair(cert, key));
        let mut material = Self {
            client_pair: pair.transpose()?,
            roots: Arc::default(),
            revoked: Ok(Arc::default()),
        };
        if config.asks_for_cert || dials && config.own_years.is_none() {
            material.roots = files::roots(config.trusted_ca.as_deref())?;
            if let Some(path) = &config.crl {
                material.revoked = Ok(files::revoked(path)?);
            }
        }
        Ok(material)
    }
}

/// The material of a listener, kept in step with its files.
#[derive(Debug)]
pub struct Reloader {
    pub server_pair: Arc<CertifiedKey>,
    pub material: Material,
    server_files: Watched,
    client_files: Watched,
    ca_file: Watched,
    crl_file: Watched,
}

impl Reloader {
    pub fn load(config: &TlsConfig) -> Result<Self, String> {
        let server = vec![config.cert.clone(), config.key.clone()];
        let client = config.client.clone().map(<[PathBuf; 2]>::from);
        let optional = |file: &Option<PathBuf>| file.iter().cloned().collect();
        Ok(Self {
            // First, so that a change during the load is noticed.
            server_files: Watched::new("TLS certificate and key", server),
            client_files: Watched::new(
                "TLS client certificate and key",
                client.into_iter().flatten().collect(),
            ),
            ca_file: Watched::new("trusted CAs", optional(&config.trusted_ca)),
            crl_file: Watched::new("CRL", optional(&config.crl)),
            server_pair: files::key_pair(&config.cert, &config.key)?,
            material: Material::load(config, config.client.is_some())?,
        })
    }

    /// Reads the files that changed. Returns whether anything was replaced.
    pub fn reload(&mut self, config: &TlsConfig) -> bool {
        let mut is_new = self.reload_crl(config);
        let server = || files::key_pair(&config.cert, &config.key);
        if let Some(pair) = self.server_files.load_if_changed(server) {
            (self.server_pair, is_new) = (pair, true);
        }
        if let Some((cert, key)) = &config.client
            && let Some(pair) = self
                .client_files
                .load_if_changed(|| files::key_pair(cert, key))
        {
            (self.material.client_pair, is_new) = (Some(pair), true);
        }
        let roots = || files::roots(config.trusted_ca.as_deref());
        if let Some(roots) = self.ca_file.load_if_changed(roots) {
            (self.material.roots, is_new) = (roots, true);
        }
        is_new
    }

    /// Unlike the other files, an unreadable CRL does not leave its predecessor in force: it may
    /// be the one that revokes a certificate.
    fn reload_crl(&mut self, config: &TlsConfig) -> bool {
        let verifies = !self.material.roots.is_empty();
        let Some(path) = config.crl.as_deref().filter(|_| verifies) else {
            return false;
        };
        if !self.crl_file.take_change() && self.material.revoked.is_ok() {
            return false;
        }
        let revoked = files::revoked(path);
        if revoked == self.material.revoked {
            return false;
        }
        match &revoked {
            Ok(serials) => {
                tracing::info!(file = %path.display(), revoked = serials.len(), "reloaded the CRL");
            }
            Err(error) => tracing::error!(
                error,
                "cannot read the CRL: new connections are refused until the file is repaired"
            ),
        }
        self.material.revoked = revoked;
        true
    }
}
