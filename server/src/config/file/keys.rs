//! The layout of etcd's configuration file: which key of which section sets which flag. etcd
//! decodes the file into Go structs, so case does not matter, and a field without a documented key
//! can be set by its Go name.

use crate::config::argv::kind_of;
use crate::config::kind::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Top,
    /// `client-transport-security` or `peer-transport-security`.
    Security(Side),
    /// The Go fields `ClientTLSInfo` and `PeerTLSInfo`.
    TlsInfo(Side),
    Socket,
    /// `discovery-config` and its `client`.
    Discovery,
    /// `secure` and `auth` within `discovery-config`.
    DiscoverySecurity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Client,
    Peer,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Key {
    Section(Section),
    Flag(String, Kind),
    /// A list of Go's `url.URL` structs, which counts unless the flag's own key is given.
    GoUrls(&'static str),
    Unknown,
}

pub const PEER_SECTION: &str = "peer-transport-security";

/// Keys of both TLS sections that are also the names of the flags for clients.
pub const OF_BOTH_SIDES: [&str; 7] = [
    "auto-tls",
    "cert-file",
    "client-cert-auth",
    "client-cert-file",
    "client-key-file",
    "key-file",
    "trusted-ca-file",
];

/// TLS flags that etcd's sections lack, but that are read in the one for clients.
const CLIENT_EXTRAS: [&str; 6] = [
    "cipher-suites",
    "client-cert-allowed-hostname",
    "client-crl-file",
    "self-signed-cert-validity",
    "tls-max-version",
    "tls-min-version",
];

/// Lower case, including the two letters outside ASCII that Go's JSON decoder folds into it.
pub fn fold(key: &str) -> String {
    let key = key.replace('\u{17f}', "s").replace('\u{212a}', "k");
    key.to_ascii_lowercase()
}

impl Section {
    /// Whether every key in it is a security setting.
    pub fn is_about_security(self) -> bool {
        matches!(
            self,
            Self::Security(_) | Self::TlsInfo(_) | Self::DiscoverySecurity
        )
    }

    /// Looks up a key that [`fold`] returned.
    pub fn find(self, key: &str) -> Key {
        let flag = match (self, key) {
            (Self::Top, _) => return top(key),
            (Self::Security(side), _) => side.security_flag(key),
            (Self::TlsInfo(side), _) => side.tls_info_flag(key),
            (Self::Socket, _) => Some(format!("socket-{key}")),
            (Self::Discovery, "client") => return Key::Section(Self::Discovery),
            (Self::Discovery, "secure" | "auth") => return Key::Section(Self::DiscoverySecurity),
            // A login token, not the discovery token.
            (Self::DiscoverySecurity, "token") => None,
            (_, "username") => Some("discovery-user".to_owned()),
            (Self::Discovery | Self::DiscoverySecurity, _) => Some(format!("discovery-{key}")),
        };
        flag.map_or(Key::Unknown, known)
    }
}

fn known(flag: String) -> Key {
    kind_of(&flag).map_or(Key::Unknown, |kind| Key::Flag(flag, kind))
}

fn top(key: &str) -> Key {
    match key {
        "client-transport-security" => Key::Section(Section::Security(Side::Client)),
        PEER_SECTION => Key::Section(Section::Security(Side::Peer)),
        "clienttlsinfo" => Key::Section(Section::TlsInfo(Side::Client)),
        "peertlsinfo" => Key::Section(Section::TlsInfo(Side::Peer)),
        "socket-options" => Key::Section(Section::Socket),
        "discovery-config" => Key::Section(Section::Discovery),
        "advertiseclienturls" => Key::GoUrls("advertise-client-urls"),
        "advertisepeerurls" => Key::GoUrls("initial-advertise-peer-urls"),
        "listenclienthttpurls" => Key::GoUrls("listen-client-http-urls"),
        "listenclienturls" => Key::GoUrls("listen-client-urls"),
        "listenmetricsurls" => Key::GoUrls("listen-metrics-urls"),
        "listenpeerurls" => Key::GoUrls("listen-peer-urls"),
        // etcd 3.7 does not look at the values of these two in a file.
        "discovery-fallback" | "v2-deprecation" => Key::Unknown,
        _ => known(key.to_owned()),
    }
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }

    fn security_flag(self, key: &str) -> Option<String> {
        let side = self.name();
        match (self, key) {
            (_, "allowed-cn" | "allowed-hostname") => Some(format!("{side}-cert-{key}")),
            (_, "crl-file" | "skip-client-san-verification") | (Self::Peer, _) => {
                Some(format!("{side}-{key}"))
            }
            (Self::Client, _) => {
                let is_read = OF_BOTH_SIDES.contains(&key) || CLIENT_EXTRAS.contains(&key);
                is_read.then(|| key.to_owned())
            }
        }
    }

    /// etcd overwrites most other fields with the keys of the transport-security section.
    fn tls_info_flag(self, field: &str) -> Option<String> {
        self.security_flag(match field {
            "crlfile" => "crl-file",
            "allowedcn" => "allowed-cn",
            "allowedhostname" => "allowed-hostname",
            _ => return None,
        })
    }
}
