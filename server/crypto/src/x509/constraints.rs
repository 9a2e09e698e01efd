//! Name constraints (RFC 5280, 4.2.1.10). As in Go, they bind the alternative names of all
//! certificates below the CA, and not their subjects.

use std::net::IpAddr;

use x509_parser::extensions::{self, GeneralName, GeneralSubtree};

use super::AltNames;
use super::names::{is_domain, is_malformed};

#[derive(Clone, Debug)]
pub struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

#[derive(Clone, Debug, Default)]
struct Subtrees {
    dns: Vec<String>,
    /// Each is an address followed by its mask.
    networks: Vec<Vec<u8>>,
    /// Mailboxes and domains.
    emails: Vec<String>,
    uri_hosts: Vec<String>,
    /// Whether there are constraints of other kinds, such as on directory names.
    has_others: bool,
}

impl NameConstraints {
    /// `None` if a constraint is malformed.
    pub fn parse(constraints: &extensions::NameConstraints<'_>) -> Option<Self> {
        Some(Self {
            permitted: Subtrees::parse(constraints.permitted_subtrees.as_deref())?,
            excluded: Subtrees::parse(constraints.excluded_subtrees.as_deref())?,
        })
    }

    pub fn are_all_known(&self) -> bool {
        !self.permitted.has_others && !self.excluded.has_others
    }

    pub fn count(&self) -> usize {
        self.permitted.count() + self.excluded.count()
    }

    /// The first of `names` that is not allowed. A malformed name is never allowed.
    pub fn violation(&self, names: &AltNames) -> Option<String> {
        let (permitted, excluded) = (&self.permitted, &self.excluded);
        let address = names.addresses.iter().find(|address| {
            let contains = |network: &Vec<u8>| contains(network, address);
            !is_permitted(&permitted.networks, contains) || excluded.networks.iter().any(contains)
        });
        let allows = |name: &str, permitted: &[String], excluded: &[String]| {
            is_domain(name)
                && is_permitted(permitted, |domain| is_within(name, domain))
                && !excluded.iter().any(|domain| overlaps(name, domain))
        };
        let dns = (names.dns.iter()).find(|name| !allows(name, &permitted.dns, &excluded.dns));
        let uri = names.uri_hosts.iter().find(|host| {
            let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
            host.is_empty()
                || is_address
                || !allows(host, &permitted.uri_hosts, &excluded.uri_hosts)
        });
        let email = names.emails.iter().find(|email| {
            let Some(email) = Mailbox::parse(email) else {
                return true;
            };
            !is_permitted(&permitted.emails, |it| email.matches(it, is_within))
                || excluded.emails.iter().any(|it| email.matches(it, overlaps))
        });
        let name = dns.or(uri).or(email).cloned();
        name.or(address.map(IpAddr::to_string))
    }
}

impl Subtrees {
    fn parse(subtrees: Option<&[GeneralSubtree<'_>]>) -> Option<Self> {
        let mut found = Self::default();
        let domain = |text: &str| {
            let is_valid = text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
            is_valid.then(|| text.to_owned())
        };
        for subtree in subtrees.unwrap_or_default() {
            match &subtree.base {
                GeneralName::DNSName(name) => found.dns.push(domain(name)?),
                GeneralName::URI(host) if host.parse::<IpAddr>().is_ok() => return None,
                GeneralName::URI(host) => found.uri_hosts.push(domain(host)?),
                GeneralName::RFC822Name(name) if name.contains('@') => {
                    Mailbox::parse(name)?;
                    found.emails.push((*name).to_owned());
                }
                GeneralName::RFC822Name(name) => found.emails.push(domain(name)?),
                GeneralName::IPAddress(bytes) if is_network(bytes) => {
                    found.networks.push(bytes.to_vec());
                }
                GeneralName::IPAddress(_) => return None,
                name if is_malformed(name) => return None,
                _ => found.has_others = true,
            }
        }
        Some(found)
    }

    fn count(&self) -> usize {
        self.dns.len() + self.networks.len() + self.emails.len() + self.uri_hosts.len()
    }
}

/// Without constraints of its kind, every name is permitted.
fn is_permitted<T>(constraints: &[T], matches: impl FnMut(&T) -> bool) -> bool {
    constraints.is_empty() || constraints.iter().any(matches)
}

fn is_network(bytes: &[u8]) -> bool {
    let mask = bytes[bytes.len() / 2..].iter();
    let mut rest = mask.skip_while(|byte| **byte == 0xff);
    let is_prefix = |byte: &u8| byte.leading_ones() + byte.trailing_zeros() == 8;
    matches!(bytes.len(), 8 | 32) && rest.next().is_none_or(is_prefix) && rest.all(|it| *it == 0)
}

fn contains(network: &[u8], address: &IpAddr) -> bool {
    let address = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let (base, mask) = network.split_at(network.len() / 2);
    let mut bytes = base.iter().zip(&address).zip(mask);
    base.len() == address.len() && bytes.all(|((base, byte), mask)| (base ^ byte) & mask == 0)
}

/// Whether `name` is `domain` or below it. A domain with a leading dot covers only those below.
fn is_within(name: &str, domain: &str) -> bool {
    let start = name.len().checked_sub(domain.len());
    let Some((head, tail)) = start.and_then(|start| name.split_at_checked(start)) else {
        return false;
    };
    let is_at_label = head.is_empty() || head.ends_with('.') || domain.starts_with('.');
    domain.is_empty() || is_at_label && tail.eq_ignore_ascii_case(domain)
}

/// Like [`is_within`], but also if `name` is a wildcard that could stand for `domain`.
fn overlaps(name: &str, domain: &str) -> bool {
    let parents = name.split_once('.').zip(domain.split_once('.'));
    let is_sibling = parents.is_some_and(|((_, a), (_, b))| a.eq_ignore_ascii_case(b));
    is_within(name, domain) || name.starts_with('*') && is_sibling
}

/// An email address (RFC 5321, 4.1.2).
struct Mailbox<'a> {
    /// Without quotes.
    local: &'a str,
    domain: &'a str,
}

impl<'a> Mailbox<'a> {
    /// `None` also for a local part with backslashes, which could spell one mailbox in two ways.
    fn parse(text: &'a str) -> Option<Self> {
        let (local, domain) = text.rsplit_once('@')?;
        let quoted = local.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        let is_valid = match quoted {
            Some(local) => local.is_ascii() && !local.contains(['"', '\\']),
            None => {
                let is_special = |it: char| "\"(),:;<>@[\\]".contains(it);
                !local.is_empty() && is_domain(local) && !local.contains(is_special)
            }
        };
        let local = quoted.unwrap_or(local);
        (is_valid && is_domain(domain)).then_some(Self { local, domain })
    }

    fn matches(&self, constraint: &str, in_domain: fn(&str, &str) -> bool) -> bool {
        match Mailbox::parse(constraint) {
            Some(it) => it.local == self.local && it.domain.eq_ignore_ascii_case(self.domain),
            None => in_domain(self.domain, constraint),
        }
    }
}
