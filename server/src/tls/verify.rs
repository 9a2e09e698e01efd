//! Certificate verification: a certificate must chain to a trusted one, must not be revoked, and
//! must match the allowed names.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::constraints::{Limits, Role};
use super::{certificate, end_entity};
use crate::config::tls::Allowed;

#[derive(Debug)]
pub struct Rules {
    pub allowed: Allowed,
    /// Serial numbers.
    pub revoked: BTreeSet<Vec<u8>>,
}

impl Rules {
    /// Checks the CRL and the allowed names. As in etcd, the CRL applies to the whole chain.
    fn check(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let is_revoked = |certificate: &CertificateDer<'_>| {
            let serial = certificate::serial(certificate);
            serial.is_some_and(|serial| self.revoked.contains(&serial))
        };
        if !self.revoked.is_empty() && (is_revoked(own) || others.iter().any(is_revoked)) {
            return Err(CertificateError::Revoked);
        }
        match &self.allowed {
            Allowed::All => Ok(()),
            Allowed::Hosts(hosts) if hosts.iter().any(|host| is_for(own, host)) => Ok(()),
            Allowed::Names(names)
                if certificate::common_name(own).is_some_and(|it| names.contains(&it)) =>
            {
                Ok(())
            }
            // Chosen to produce the same alert as Go.
            _ => Err(CertificateError::NotValidForName),
        }
    }
}

/// Whether the certificate is valid for `host`, a DNS name or IP address.
pub fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let name = ServerName::try_from(host);
    let parsed = ParsedCertificate::try_from(certificate);
    matches!((name, parsed), (Ok(name), Ok(parsed)) if verify_server_name(&parsed, &name).is_ok())
}

/// The trusted certificates and the additional rules.
#[derive(Debug)]
pub struct Trust {
    pub trusted: Vec<CertificateDer<'static>>,
    /// `trusted` as trust anchors.
    pub roots: Arc<RootCertStore>,
    /// The constraints of each of `roots`, in the same order.
    pub limits: Vec<Limits>,
    pub algorithms: WebPkiSupportedAlgorithms,
    pub rules: Rules,
}

impl Trust {
    /// Adjusts rustls's verdict to match Go's, then applies the rules.
    fn conclude<T>(
        &self,
        verified: Result<T, Error>,
        (own, others): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        (role, now): (Role, UnixTime),
    ) -> Result<(), Error> {
        // Many deployments use a self-signed CA certificate as the leaf. Go accepts it if it is
        // itself in the trusted set.
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let is_trusted = || {
            let holds = Limits::of(own).holds(role, now_s);
            holds && self.trusted.iter().any(|trusted| trusted == own)
        };
        let vouches = |limits: &Limits| limits.vouches(role, now_s, others.len());
        let is_settled = match verified {
            Ok(_) => self.limits.iter().all(vouches) || is_trusted(),
            Err(_) if is_trusted() => true,
            Err(error) if !end_entity::vouches(own) => return Err(error),
            Err(_) => false,
        };
        if !is_settled {
            self.verify((own, others), (role, now), now_s)?;
        }
        Ok(self.rules.check(own, others)?)
    }

    /// Verifies the chain against only those roots whose constraints allow it.
    fn verify(
        &self,
        (own, others): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        (role, now): (Role, UnixTime),
        now_s: i64,
    ) -> Result<(), CertificateError> {
        let all = self.roots.roots.iter().zip(&self.limits);
        let able: Vec<_> = all.filter(|(_, it)| it.vouches(role, now_s, 0)).collect();
        let roots: Vec<_> = able.iter().map(|(root, _)| (*root).clone()).collect();
        let reaches = |anchor: &TrustAnchor<'_>, between| {
            let mut found = able.iter().filter(|(root, _)| *root == anchor);
            found.any(|(_, limits)| limits.vouches(role, now_s, between))
        };
        let (usage, algorithms) = (role.usage(), &self.algorithms);
        end_entity::verify((own, others), (usage, now), (&roots, &reaches), algorithms)
    }
}

/// Verifies the certificates of incoming connections.
#[derive(Debug)]
pub struct Clients {
    pub inner: Arc<dyn ClientCertVerifier>,
    pub trust: Trust,
}

/// Verifies the certificates of servers. Accepts any certificate if `inner` is `None`.
#[derive(Debug)]
pub struct Servers {
    pub inner: Option<Arc<dyn ServerCertVerifier>>,
    pub trust: Trust,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(inner) = &self.inner {
            let verified = inner.verify_server_cert(own, others, host, ocsp, now);
            let server = (Role::Server, now);
            self.trust.conclude(verified, (own, others), server)?;
            // A directly trusted certificate must also match the host.
            verify_server_name(&ParsedCertificate::try_from(own)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.trust.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(own, others, now);
        let client = (Role::Client, now);
        self.trust.conclude(verified, (own, others), client)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
