//! Enforces the constraints in root certificates. webpki treats every root as an unrestricted CA,
//! whereas Go, and therefore etcd, honours its fields. Without this check, the holder of a directly
//! trusted leaf certificate could issue certificates for any name.

use rustls::pki_types::CertificateDer;
use webpki::KeyUsage;
use x509_parser::prelude::{X509Certificate, X509Version};

use super::certificate;

/// The role of the side whose certificate is being verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

impl Role {
    pub fn usage(self) -> KeyUsage {
        match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The validity period, in Unix seconds.
    begin: i64,
    end: i64,
    /// Whether it may issue certificates.
    signs: bool,
    for_servers: bool,
    for_clients: bool,
    /// Path length constraint: the maximum number of intermediate CAs.
    between: usize,
}

impl Limits {
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let none = Self {
            begin: i64::MIN,
            end: i64::MAX,
            signs: true,
            for_servers: true,
            for_clients: true,
            between: usize::MAX,
        };
        certificate::read(certificate).map_or(none, |certificate| none.within(&certificate))
    }

    fn within(self, certificate: &X509Certificate<'_>) -> Self {
        let basic = certificate.basic_constraints().ok().flatten();
        let usage = certificate.key_usage().ok().flatten();
        let purposes = certificate.extended_key_usage().ok().flatten();
        let is_for = |role: Role| {
            purposes.as_ref().is_none_or(|purposes| {
                let named = match role {
                    Role::Server => purposes.value.server_auth,
                    Role::Client => purposes.value.client_auth,
                };
                named || purposes.value.any
            })
        };
        let is_authority = match &basic {
            Some(basic) => basic.value.ca,
            // Certificates before X.509 v3 have no basic constraints.
            None => certificate.version() != X509Version::V3,
        };
        let between = basic.and_then(|basic| basic.value.path_len_constraint);
        Self {
            begin: certificate.validity().not_before.timestamp(),
            end: certificate.validity().not_after.timestamp(),
            signs: is_authority && usage.is_none_or(|usage| usage.value.key_cert_sign()),
            for_servers: is_for(Role::Server),
            for_clients: is_for(Role::Client),
            between: between.map_or(usize::MAX, |most| most as usize),
        }
    }

    /// Whether the certificate is valid at `now_s` and its extended key usage allows `role`.
    pub fn holds(&self, role: Role, now_s: i64) -> bool {
        let is_for = match role {
            Role::Server => self.for_servers,
            Role::Client => self.for_clients,
        };
        is_for && (self.begin..self.end).contains(&now_s)
    }

    /// Whether it can anchor a chain for `role` with `between` intermediates at `now_s`.
    pub fn vouches(&self, role: Role, now_s: i64, between: usize) -> bool {
        self.signs && self.holds(role, now_s) && between <= self.between
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair,
        KeyUsagePurpose,
    };

    use super::*;

    fn limits(change: fn(&mut CertificateParams)) -> Limits {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let made = params.self_signed(&KeyPair::generate().unwrap());
        Limits::of(made.unwrap().der())
    }

    /// In 2027.
    const NOW: i64 = 1_800_000_000;

    #[test]
    fn an_authority_vouches_for_what_stands_in_it() {
        let whole = limits(|_| ());
        assert!(whole.vouches(Role::Client, NOW, 7) && whole.vouches(Role::Server, NOW, 7));
        assert!(!whole.vouches(Role::Client, i64::MAX, 0), "it is over");
        assert!(!whole.vouches(Role::Client, 0, 0), "it does not hold yet");
        for not in [
            limits(|it| it.is_ca = IsCa::NoCa),
            limits(|it| it.is_ca = IsCa::ExplicitNoCa),
            limits(|it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature]),
        ] {
            assert!(!not.vouches(Role::Client, NOW, 0) && not.holds(Role::Client, NOW));
        }
        let of_servers =
            limits(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
        assert!(of_servers.holds(Role::Server, NOW) && !of_servers.holds(Role::Client, NOW));
        let last = limits(|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
        assert!(last.vouches(Role::Client, NOW, 0) && !last.vouches(Role::Client, NOW, 1));
    }
}
