//! Searches for a valid chain from a certificate to a trusted one. As in Go, a trusted certificate
//! is bound by its own validity, usages and constraints like any other.

use rustls::CertificateError;

use super::{Certificate, Role, policy, refusal, signature};

/// How many issuers are tried for one certificate, as in Go. This also bounds a chain's length.
const ISSUERS_MAX: usize = 100;

/// How many comparisons of a name with a constraint one certificate may cost.
const COMPARISONS_MAX: usize = 1 << 20;

/// Verifies that `leaf` is one of `roots`, or chains to one through any of `intermediates`, for
/// `role` at the Unix time `now`.
///
/// # Errors
/// There is no such chain. The error tells why the first correctly signed candidate failed.
pub fn verify(
    leaf: &Certificate,
    intermediates: &[Certificate],
    roots: &[Certificate],
    role: Role,
    now: i64,
) -> Result<(), CertificateError> {
    let mut search = Search {
        intermediates,
        roots,
        role,
        now,
        issuers_left: ISSUERS_MAX,
        comparisons_left: COMPARISONS_MAX,
        failure: None,
    };
    search.check_alone(leaf)?;
    if roots.iter().any(|root| root.signed == leaf.signed) || search.extend(&mut vec![leaf]) {
        return Ok(());
    }
    Err(search.failure.unwrap_or(CertificateError::UnknownIssuer))
}

struct Search<'a> {
    intermediates: &'a [Certificate],
    roots: &'a [Certificate],
    role: Role,
    now: i64,
    issuers_left: usize,
    comparisons_left: usize,
    failure: Option<CertificateError>,
}

impl<'a> Search<'a> {
    /// Whether `chain`, which begins with the leaf, can be completed.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(&subject) = chain.last() else {
            return false;
        };
        for (is_root, issuer) in self.candidates(subject) {
            let Some(left) = self.issuers_left.checked_sub(1) else {
                return false;
            };
            self.issuers_left = left;
            let is_loop = chain.iter().any(|it| is_same_entity(it, issuer));
            if is_loop || !signature::is_issued_by(subject, issuer) {
                continue;
            }
            let mut checked = self.check_issuer(issuer, is_root, chain.len() - 1);
            chain.push(issuer);
            if is_root {
                checked = checked.and_then(|()| self.check_whole(chain));
            }
            match checked {
                Ok(()) if is_root || self.extend(chain) => return true,
                Ok(()) => {}
                Err(failure) => drop(self.failure.get_or_insert(failure)),
            }
            chain.pop();
        }
        false
    }

    /// The possible issuers of `subject`, likeliest first, and whether each is a root.
    fn candidates(&self, subject: &Certificate) -> Vec<(bool, &'a Certificate)> {
        let roots = self.roots.iter().map(|it| (true, it));
        let all = roots.chain(self.intermediates.iter().map(|it| (false, it)));
        let mut named: Vec<_> = all.filter(|(_, it)| it.subject == subject.issuer).collect();
        let key_id = &subject.extensions.issuer_key_id;
        named.sort_by_key(|(is_root, it)| (!is_root, it.extensions.key_id != *key_id));
        named
    }

    /// The checks that apply to a certificate at any position.
    fn check_alone(&self, it: &Certificate) -> Result<(), CertificateError> {
        if let Some(oid) = &it.extensions.unhandled {
            return Err(fault(
                it,
                &format!("has the unhandled critical extension {oid}"),
            ));
        }
        if self.now < it.not_before {
            return Err(CertificateError::NotValidYet);
        }
        if self.now > it.not_after {
            return Err(CertificateError::Expired);
        }
        match (
            it.extensions.forbidden_roles.contains(&self.role),
            self.role,
        ) {
            (false, _) => Ok(()),
            (true, Role::Server) => Err(fault(it, "has an incompatible key usage: no serverAuth")),
            (true, Role::Client) => Err(fault(it, "has an incompatible key usage: no clientAuth")),
        }
    }

    /// `below` is the number of intermediates between `it` and the leaf.
    fn check_issuer(
        &self,
        it: &Certificate,
        is_root: bool,
        below: usize,
    ) -> Result<(), CertificateError> {
        let extensions = &it.extensions;
        // Before version 3 there are no basic constraints, and only a root is believed to be a CA.
        if !extensions.is_ca.unwrap_or(is_root && !it.is_v3) {
            return Err(fault(it, "may not sign certificates: it is not a CA"));
        }
        if extensions.forbids_signing {
            return Err(fault(it, "may not sign certificates: it lacks keyCertSign"));
        }
        if extensions
            .path_len
            .is_some_and(|most| below > most as usize)
        {
            return Err(fault(it, "has more intermediates below it than it allows"));
        }
        self.check_alone(it)
    }

    /// The checks that need the chain up to its root.
    fn check_whole(&mut self, chain: &[&Certificate]) -> Result<(), CertificateError> {
        let policies: Vec<_> = chain
            .iter()
            .map(|it| (&it.extensions.policies, it.subject == it.issuer))
            .collect();
        if !policy::is_valid(&policies) {
            return Err(fault(chain[0], "lacks a policy that its chain requires"));
        }
        for (position, ca) in chain.iter().enumerate() {
            let Some(constraints) = &ca.extensions.name_constraints else {
                continue;
            };
            for names in chain[..position].iter().map(|it| it.alt_names()) {
                let cost = names.count() * constraints.count();
                let left = self.comparisons_left.checked_sub(cost);
                self.comparisons_left =
                    left.ok_or_else(|| fault(ca, "has too many constraints"))?;
                if let Some(name) = constraints.violation(names) {
                    return Err(fault(ca, &format!("may not sign for the name {name:?}")));
                }
            }
        }
        Ok(())
    }
}

fn is_same_entity(a: &Certificate, b: &Certificate) -> bool {
    a.subject == b.subject && a.spki == b.spki && a.alt_names() == b.alt_names()
}

fn fault(certificate: &Certificate, what: &str) -> CertificateError {
    refusal(format!("certificate {:?} {what}", certificate.common_name))
}
