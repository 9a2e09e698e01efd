//! Certificate policies (RFC 5280, 6.1). Any policy is acceptable, so the only question is whether
//! one runs through the whole chain when a CA requires that. The deepest level of the policy tree
//! is enough to answer it.

use std::collections::BTreeSet;

use x509_parser::extensions::ParsedExtension;

/// `anyPolicy`.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The policy extensions of one certificate. Policies are encoded OIDs.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    asserted: BTreeSet<Vec<u8>>,
    /// The issuer's policy and the subject's equivalent.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// After how many more certificates each restriction applies.
    require_explicit: Option<u32>,
    inhibit_mapping: Option<u32>,
    inhibit_any: Option<u32>,
}

impl Policies {
    /// Returns whether the extension is about policies, or `None` if it is invalid.
    pub fn add(&mut self, extension: &ParsedExtension<'_>) -> Option<bool> {
        match extension {
            ParsedExtension::CertificatePolicies(all) => {
                let ids = all.iter().map(|it| it.policy_id.as_bytes().to_vec());
                self.asserted = ids.collect();
                return (self.asserted.len() == all.len()).then_some(true);
            }
            ParsedExtension::PolicyMappings(all) => {
                for mapping in &all.mappings {
                    let from = mapping.issuer_domain_policy.as_bytes().to_vec();
                    let to = mapping.subject_domain_policy.as_bytes().to_vec();
                    self.mappings.push((from, to));
                }
            }
            ParsedExtension::PolicyConstraints(constraints) => {
                self.require_explicit = constraints.require_explicit_policy;
                self.inhibit_mapping = constraints.inhibit_policy_mapping;
            }
            ParsedExtension::InhibitAnyPolicy(inhibit) => {
                self.inhibit_any = Some(inhibit.skip_certs);
            }
            _ => return Some(false),
        }
        Some(true)
    }

    /// The policies that hold for this certificate, given those that its issuer expects.
    fn valid<'a>(&'a self, expected: &BTreeSet<&'a [u8]>, allows_any: bool) -> BTreeSet<&'a [u8]> {
        let named = self.asserted.iter().map(Vec::as_slice);
        let is_expected = |it: &&[u8]| expected.contains(it) || expected.contains(ANY);
        let mut valid: BTreeSet<_> = named.filter(|it| *it != ANY).filter(is_expected).collect();
        if allows_any && self.asserted.contains(ANY) {
            valid.extend(expected);
        }
        valid
    }

    /// The policies that this CA expects of its subjects.
    fn map<'a>(&'a self, valid: &BTreeSet<&'a [u8]>, allows_mapping: bool) -> BTreeSet<&'a [u8]> {
        let mut expected = valid.clone();
        for (from, _) in &self.mappings {
            expected.remove(from.as_slice());
        }
        for (from, to) in self.mappings.iter().filter(|_| allows_mapping) {
            if valid.contains(from.as_slice()) || valid.contains(ANY) {
                expected.insert(to);
            }
        }
        expected
    }
}

/// Whether the policies of `chain`, from leaf to root, are consistent. The root's do not count.
/// Each entry also tells whether its certificate is self-issued.
pub fn is_valid(chain: &[(&Policies, bool)]) -> bool {
    let [(leaf, _), intermediates @ .., _root] = chain else {
        return true;
    };
    let mut expected = BTreeSet::from([ANY]);
    // How many more certificates may pass before each restriction applies.
    let [mut explicit, mut mapping, mut any] = [u32::MAX; 3];
    let mut all_have_policies = true;
    for &(policies, is_self_issued) in intermediates.iter().rev() {
        all_have_policies &= !policies.asserted.is_empty();
        let maps_any = (policies.mappings.iter()).any(|(from, to)| from == ANY || to == ANY);
        if maps_any && mapping > 0 && all_have_policies {
            return false;
        }
        let valid = policies.valid(&expected, any > 0 || is_self_issued);
        expected = policies.map(&valid, mapping > 0);
        for (left, limit) in [
            (&mut explicit, policies.require_explicit),
            (&mut mapping, policies.inhibit_mapping),
            (&mut any, policies.inhibit_any),
        ] {
            let counted = left.saturating_sub(u32::from(!is_self_issued));
            *left = counted.min(limit.unwrap_or(u32::MAX));
        }
    }
    let is_required = explicit <= 1 || leaf.require_explicit == Some(0);
    !is_required || !leaf.valid(&expected, any > 0).is_empty()
}
