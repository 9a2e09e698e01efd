//! Certificate verification: a certificate must chain to a trusted one, must not be revoked, and
//! must match the allowed names.

use std::sync::Arc;

use crypto::x509::{self, Certificate, Role, refusal};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::Serials;
use super::material::Material;
use crate::config::tls::{Allowed, TlsConfig};

/// Verifies the other side of a connection, whichever side opened it.
#[derive(Debug)]
pub struct Verifier {
    roots: Arc<[Certificate]>,
    revoked: Result<Arc<Serials>, String>,
    allowed: Allowed,
    /// As in etcd, auto TLS does not verify servers, whose certificates are self-signed too.
    trusts_all_servers: bool,
    /// The subjects in the CA file, by which a client chooses among its certificates.
    hints: Vec<DistinguishedName>,
    schemes: Vec<SignatureScheme>,
}

impl Verifier {
    pub fn new(config: &TlsConfig, material: &Material) -> Self {
        let named = material
            .roots
            .iter()
            .filter(|_| config.trusted_ca.is_some());
        let algorithms = crypto::provider().signature_verification_algorithms;
        Self {
            roots: material.roots.clone(),
            revoked: material.revoked.clone(),
            allowed: config.allowed.clone(),
            trusts_all_servers: config.own_years.is_some(),
            hints: named.map(|root| root.subject.clone().into()).collect(),
            schemes: algorithms.supported_schemes(),
        }
    }

    /// Returns the verified leaf.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<Certificate, CertificateError> {
        let leaf = parse(leaf)?;
        let others = others.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        x509::verify(&leaf, &others, &self.roots, role, now)?;
        // As in etcd, the CRL applies to every certificate that was presented.
        let revoked = self.revoked.clone().map_err(refusal)?;
        if others
            .iter()
            .chain([&leaf])
            .any(|it| revoked.contains(&it.serial))
        {
            return Err(CertificateError::Revoked);
        }
        let is_allowed = match &self.allowed {
            Allowed::All => true,
            Allowed::Hosts(hosts) => hosts.iter().any(|host| leaf.alt_names().cover(host)),
            Allowed::Names(names) => names.contains(&leaf.common_name),
        };
        match is_allowed {
            true => Ok(leaf),
            // Chosen to produce the same alert as Go.
            false => Err(CertificateError::NotValidForName),
        }
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    let why = match Certificate::parse(der) {
        Ok(it) if it.has_oversized_key() => "its RSA key has more than 8192 bits".to_owned(),
        Ok(it) => return Ok(it),
        Err(why) => why,
    };
    Err(refusal(format!("malformed certificate: {why}")))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trusts_all_servers {
            let (leaf, host) = (self.verify(leaf, others, Role::Server, now)?, host.to_str());
            let names = leaf.alt_names();
            if !names.cover(&host) {
                let (dns, addresses) = (&names.dns, &names.addresses);
                let why = format!("certificate is valid for {dns:?} and {addresses:?}, not {host}");
                return Err(refusal(why).into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        signer: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_tls12_signature(message, &parse(signer)?, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        signer: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_tls13_signature(message, &parse(signer)?, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, others, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        signer: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_tls12_signature(message, &parse(signer)?, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        signer: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_tls13_signature(message, &parse(signer)?, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}
