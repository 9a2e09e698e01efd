//! Recognizes unknown names that are meant as security settings. etcd ignores them and leaves the
//! server open; here they stop the start.

/// The keys of the configuration file that decide who gets in.
const KEYS: [&str; 16] = [
    "allowed-cn",
    "allowed-hostname",
    "auth-token",
    "auth-token-ttl",
    "auto-tls",
    "cert-file",
    "cipher-suites",
    "client-cert-auth",
    "client-transport-security",
    "cors",
    "host-whitelist",
    "key-file",
    "peer-transport-security",
    "tls-max-version",
    "tls-min-version",
    "trusted-ca-file",
];

/// Parts of a name, in lower case and without punctuation, that give it away.
const FRAGMENTS: [&str; 13] = [
    "allowedcn",
    "allowedhost",
    "autotls",
    "cacert",
    "cafile",
    "certauth",
    "certfile",
    "crlfile",
    "keyfile",
    "security",
    "tlsinfo",
    "transportsec",
    "trustedca",
];

const WORDS: [&str; 7] = ["ca", "cert", "crl", "mtls", "secure", "ssl", "tls"];

/// The flags that keep callers out. The environment is shared with scripts and clients, whose
/// variables also begin with `ETCD_`, so only a near miss of one of these counts there.
const RESTRICTIONS: [&str; 8] = [
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "trusted-ca-file",
];

fn letters(name: &str) -> String {
    let kept = name.chars().filter(char::is_ascii_alphanumeric);
    kept.map(|letter| letter.to_ascii_lowercase()).collect()
}

fn nearest(name: &str, among: &[&'static str], typos_max: usize) -> Option<&'static str> {
    let name = letters(name);
    let near = among.iter().filter_map(|known| {
        let spelt = letters(known);
        let typos = strsim::osa_distance(&name, &spelt);
        (typos <= typos_max.min(spelt.len() / 5)).then_some((typos, *known))
    });
    near.min().map(|(_, known)| known)
}

/// The security key that `key` is, or is a misspelling of.
pub fn meant_key(key: &str) -> Option<&'static str> {
    nearest(key, &KEYS, 3)
}

/// Whether a key that nothing reads looks like a security setting.
pub fn is_about_security(key: &str) -> bool {
    let (spelt, lower) = (letters(key), key.to_ascii_lowercase());
    let mut words = lower.split(|c: char| !c.is_ascii_alphanumeric());
    meant_key(key).is_some()
        || FRAGMENTS.iter().any(|part| spelt.contains(part))
        || words.any(|word| WORDS.contains(&word))
}

/// The restricting flag that a variable misspells. `suffix` is its name after `ETCD_`.
pub fn meant_flag(suffix: &str) -> Option<&'static str> {
    // One typo away from these are the `..._CRT_FILE` variables of scripts.
    let lists = ["client-crl-file", "peer-crl-file"];
    nearest(suffix, &RESTRICTIONS, 1).or_else(|| nearest(suffix, &lists, 0))
}
