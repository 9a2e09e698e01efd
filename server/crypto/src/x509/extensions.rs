//! The extensions of a certificate that bear on its validation.

use std::collections::BTreeSet;

use x509_parser::asn1_rs::{Tag, oid};
use x509_parser::extensions::{ParsedExtension, X509Extension};

use super::AltNames;
use super::constraints::NameConstraints;
use super::policy::Policies;
use crate::der::fields;

/// The bits of the key usage that are defined.
const KEY_USAGES: u16 = 0x1ff;

/// The side whose certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

#[derive(Clone, Debug, Default)]
pub struct Extensions {
    /// The CA flag. `None` without basic constraints.
    pub is_ca: Option<bool>,
    /// How many intermediates may be below this certificate.
    pub path_len: Option<u32>,
    /// Whether there is a key usage, and it lacks `keyCertSign`.
    pub forbids_signing: bool,
    /// The roles that the extended key usage leaves out.
    pub forbidden_roles: Vec<Role>,
    pub alt_names: AltNames,
    pub name_constraints: Option<NameConstraints>,
    pub policies: Policies,
    /// The identifiers of the subject's key and of the issuer's. They only order the search.
    pub key_id: Option<Vec<u8>>,
    pub issuer_key_id: Option<Vec<u8>>,
    /// The OID of a critical extension that is not understood, and so invalidates the certificate.
    pub unhandled: Option<String>,
}

impl Extensions {
    pub fn parse(all: &[X509Extension<'_>]) -> Result<Self, String> {
        let (mut found, mut seen) = (Self::default(), BTreeSet::new());
        for extension in all {
            let oid = &extension.oid;
            if !seen.insert(oid.as_bytes()) {
                return Err(format!("it has the extension {oid} twice"));
            }
            let is_handled = found.add(extension);
            let is_handled = is_handled.ok_or_else(|| format!("its extension {oid} is invalid"))?;
            if extension.critical && !is_handled {
                found.unhandled = Some(oid.to_string());
            }
        }
        Ok(found)
    }

    /// Returns whether the extension is fully understood, or `None` if it is invalid.
    fn add(&mut self, extension: &X509Extension<'_>) -> Option<bool> {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => {
                (self.is_ca, self.path_len) = (Some(basic.ca), basic.path_len_constraint);
            }
            ParsedExtension::KeyUsage(usage) => {
                self.forbids_signing = usage.flags & KEY_USAGES != 0 && !usage.key_cert_sign();
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                // The parser takes a value of any type for an OID.
                let listed = fields(extension.value)?;
                if listed.iter().any(|it| it.tag() != Tag::Oid) {
                    return None;
                }
                let is_open = usage.any || listed.is_empty();
                let roles = [
                    (Role::Server, usage.server_auth),
                    (Role::Client, usage.client_auth),
                ];
                let forbidden = roles.into_iter().filter(|(_, named)| !is_open && !named);
                self.forbidden_roles = forbidden.map(|(role, _)| role).collect();
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                self.alt_names = AltNames::parse(&names.general_names)?;
                return Some(self.alt_names.count() > 0);
            }
            ParsedExtension::NameConstraints(constraints) => {
                // The parser drops a list that it cannot read, which would lift its constraints.
                let lists = [
                    &constraints.permitted_subtrees,
                    &constraints.excluded_subtrees,
                ];
                let read = lists.into_iter().flatten().count();
                if read == 0 || read != fields(extension.value)?.len() {
                    return None;
                }
                let constraints = NameConstraints::parse(constraints)?;
                return Some(self.name_constraints.insert(constraints).are_all_known());
            }
            ParsedExtension::SubjectKeyIdentifier(id) if !extension.critical => {
                self.key_id = Some(id.0.to_vec());
            }
            ParsedExtension::AuthorityKeyIdentifier(id) if !extension.critical => {
                self.issuer_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
            }
            parsed => return Some(self.policies.add(parsed)? || check_unused(extension)?),
        }
        Some(true)
    }
}

/// Like [`Extensions::add`], for an extension from which nothing was taken.
fn check_unused(extension: &X509Extension<'_>) -> Option<bool> {
    let is_sequence = || fields(extension.value).is_some();
    let is_valid_hint = || (!extension.critical && is_sequence()).then_some(true);
    match extension.oid.as_bytes() {
        // Authority information access and the authority key identifier.
        id if id == oid!(raw 1.3.6.1.5.5.7.1.1) => is_valid_hint(),
        [0x55, 0x1d, 35] => is_valid_hint(),
        // CRL distribution points.
        [0x55, 0x1d, 31] => is_sequence().then_some(true),
        // Those that `add` reads if they are valid.
        [0x55, 0x1d, 14 | 15 | 17 | 19 | 30 | 32 | 33 | 36 | 37 | 54] => None,
        _ => Some(false),
    }
}
