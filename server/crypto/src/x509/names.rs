//! Subject alternative names, and which hosts they cover.

use std::net::IpAddr;

use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;

/// The alternative names of the four kinds that Go reads. All text is ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AltNames {
    pub dns: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub(super) emails: Vec<String>,
    /// The host of each URI, without the port. Empty for a URI without one.
    pub(super) uri_hosts: Vec<String>,
}

impl AltNames {
    /// `None` if a name is malformed.
    pub(super) fn parse(names: &[GeneralName<'_>]) -> Option<Self> {
        let mut found = Self::default();
        let ascii = |text: &str| text.is_ascii().then(|| text.to_owned());
        for name in names {
            match name {
                GeneralName::DNSName(name) => found.dns.push(ascii(name)?),
                GeneralName::RFC822Name(name) => found.emails.push(ascii(name)?),
                GeneralName::URI(uri) => found.uri_hosts.push(uri_host(uri)?.to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                    let any = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                    found.addresses.push(any.ok()?);
                }
                name if is_malformed(name) => return None,
                _ => {}
            }
        }
        Some(found)
    }

    pub(super) fn count(&self) -> usize {
        self.dns.len() + self.addresses.len() + self.emails.len() + self.uri_hosts.len()
    }

    /// Whether `host`, a DNS name or an IP address, is covered. The common name never counts.
    pub fn cover(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        if let Ok(address) = bare.unwrap_or(host).parse::<IpAddr>() {
            let mut addresses = self.addresses.iter();
            return addresses.any(|it| it.to_canonical() == address.to_canonical());
        }
        self.dns.iter().any(|name| matches(name, host))
    }
}

/// Whether this is an email address, DNS name or URI that is not text.
pub(super) fn is_malformed(name: &GeneralName<'_>) -> bool {
    matches!(name, GeneralName::Invalid(Tag(1 | 2 | 6), _))
}

/// A leading `*` stands for one label. Anything that is not a host name must match literally.
fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let parent = pattern.strip_prefix("*.");
    if !is_host_name(relative) || !is_host_name(parent.unwrap_or(pattern)) {
        return !relative.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    match (parent, relative.split_once('.')) {
        (Some(parent), Some((_, rest))) => parent.eq_ignore_ascii_case(rest),
        (Some(_), None) => false,
        (None, _) => pattern.eq_ignore_ascii_case(relative),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let mut labels = name.split('.');
    labels.all(|it| !it.is_empty() && !it.starts_with('-') && it.bytes().all(is_allowed))
}

/// Whether `name` is empty or made of non-empty labels of visible characters.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// The host of a URI, empty if it has none. `None` if the URI is malformed.
fn uri_host(uri: &str) -> Option<&str> {
    if !uri.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return None;
    }
    let uri = uri.split(['#', '?']).next()?;
    let rest = match uri.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') => {
            let is_allowed = |it: char| it.is_ascii_alphanumeric() || "+-.".contains(it);
            let begins_well = scheme.starts_with(|it: char| it.is_ascii_alphabetic());
            (begins_well && scheme.chars().all(is_allowed)).then_some(rest)?
        }
        _ => uri,
    };
    let Some(rest) = rest.strip_prefix("//") else {
        return Some("");
    };
    let is_escape = |it: &str| it.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let authority = rest.split('/').next()?.rsplit('@').next()?;
    let (host, port) = match authority.rsplit_once(':') {
        Some(both) if !authority.ends_with(']') => both,
        _ => (authority, ""),
    };
    let is_valid = rest.split('%').skip(1).all(is_escape)
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && is_domain(authority)
        && (host.starts_with('[') || !host.contains(['%', '\\', '^', '`', '{', '|', '}', ':']));
    is_valid.then_some(host)
}
