//! The TLS flags, named as in etcd, and their validation. The `tls` module builds rustls
//! configurations from the result.

use std::path::{Path, PathBuf};

use clap::Args;

use super::number::go_limit;

/// Subdirectory of the data directory for self-signed certificates, as in etcd.
pub const AUTO_TLS_DIR: &str = "fixtures";

/// The comma-separated values of one flag, without empty ones.
pub type Names = Vec<String>;

fn names(text: &str) -> Result<Names, String> {
    let names = text
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());
    Ok(names.map(str::to_owned).collect())
}

/// Like [`names`], but text without a name does not pass for "no restriction".
fn allowed_names(text: &str) -> Result<Names, String> {
    match names(text)? {
        none if none.is_empty() && !text.is_empty() => Err(
            "the list has no names; give at least one, or omit the setting to allow all".to_owned(),
        ),
        names => Ok(names),
    }
}

/// TLS flags for the client and metrics listeners.
#[derive(Clone, Debug, Args)]
pub struct ClientFlags {
    /// Server certificate chain presented to clients (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub cert_file: String,
    /// Private key for --cert-file (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub key_file: String,
    /// Require client certificates, and take a certificate's common name as the user's name.
    #[arg(long)]
    pub client_cert_auth: bool,
    /// CA certificates for verifying clients (PEM). If it is set, clients must present a
    /// certificate.
    #[arg(long, value_name = "FILE", default_value = "")]
    pub trusted_ca_file: String,
    /// Certificate revocation list for clients (DER or PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub client_crl_file: String,
    /// Accept only client certificates that are valid for one of these hosts.
    #[arg(long, value_name = "HOSTS", value_parser = allowed_names, default_value = "")]
    pub client_cert_allowed_hostname: Names,
    /// Accept only client certificates with one of these common names. etcd has this setting only
    /// in its configuration file, as `allowed-cn`.
    #[arg(long, value_name = "NAMES", value_parser = allowed_names, default_value = "")]
    pub client_cert_allowed_cn: Names,
    /// Do not check the address of a metrics client against the SANs in its certificate. etcd has
    /// this setting only in its configuration file, as `skip-client-san-verification`.
    #[arg(long)]
    pub client_skip_client_san_verification: bool,
    /// Unused: etcd needs this certificate to connect to itself, which this server never does.
    #[arg(long, value_name = "FILE", default_value = "")]
    pub client_cert_file: String,
    /// Private key for --client-cert-file.
    #[arg(long, value_name = "FILE", default_value = "")]
    pub client_key_file: String,
    /// Generate a self-signed certificate for the client listeners if --cert-file is not set.
    #[arg(long)]
    pub auto_tls: bool,
}

/// TLS flags for peer connections.
#[derive(Clone, Debug, Args)]
pub struct PeerFlags {
    /// Certificate chain presented to peers (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub peer_cert_file: String,
    /// Private key for --peer-cert-file (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub peer_key_file: String,
    /// Require certificates from peers. They are always required if --peer-trusted-ca-file is set.
    #[arg(long)]
    pub peer_client_cert_auth: bool,
    /// CA certificates for verifying peers (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub peer_trusted_ca_file: String,
    /// Certificate revocation list for peers (DER or PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub peer_crl_file: String,
    /// Accept only peer certificates with one of these common names.
    #[arg(long, value_name = "NAMES", value_parser = allowed_names, default_value = "")]
    pub peer_cert_allowed_cn: Names,
    /// Accept only peer certificates that are valid for one of these hosts.
    #[arg(long, value_name = "HOSTS", value_parser = allowed_names, default_value = "")]
    pub peer_cert_allowed_hostname: Names,
    /// Certificate for outgoing peer connections [default: same as --peer-cert-file]
    #[arg(long, value_name = "FILE", default_value = "")]
    pub peer_client_cert_file: String,
    /// Private key for --peer-client-cert-file [default: same as --peer-key-file]
    #[arg(long, value_name = "FILE", default_value = "")]
    pub peer_client_key_file: String,
    /// Generate a self-signed certificate for peer connections if --peer-cert-file is not set.
    #[arg(long)]
    pub peer_auto_tls: bool,
    /// Do not check a connecting peer's address against the SANs in its certificate.
    #[arg(long)]
    pub peer_skip_client_san_verification: bool,
}

/// TLS flags for all listeners.
#[derive(Clone, Debug, Args)]
pub struct CommonFlags {
    /// Validity of generated self-signed certificates, in years; they end by the year 9999.
    #[arg(long, value_name = "YEARS", value_parser = go_limit, default_value = "1")]
    pub self_signed_cert_validity: u32,
    /// Comma-separated TLS 1.2 cipher suites, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    /// [default: all secure suites]
    #[arg(long, value_name = "NAMES", value_parser = names, default_value = "")]
    pub cipher_suites: Names,
    /// Minimum TLS version: TLS1.2 or TLS1.3.
    #[arg(long, value_name = "VERSION", value_parser = ["", "TLS1.2", "TLS1.3"],
          default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// Maximum TLS version: TLS1.2 or TLS1.3 [default: TLS1.3]
    #[arg(long, value_name = "VERSION", value_parser = ["", "TLS1.2", "TLS1.3"],
          default_value = "")]
    pub tls_max_version: String,
}

/// The enabled TLS versions and cipher suites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub tls12: bool,
    pub tls13: bool,
    /// TLS 1.2 suites by name. Empty enables all.
    pub suites: Names,
}

/// Name restrictions on remote certificates, in addition to CA verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    #[default]
    All,
    /// The certificate must be valid for one of these hosts.
    Hosts(Names),
    /// The certificate must have one of these common names.
    Names(Names),
}

impl Allowed {
    /// From the two flags whose names begin with `prefix`.
    fn of(prefix: &str, names: &Names, hosts: &Names) -> Result<Self, String> {
        match (names.is_empty(), hosts.is_empty()) {
            (true, true) => Ok(Self::All),
            (false, true) => Ok(Self::Names(names.clone())),
            (true, false) => Ok(Self::Hosts(hosts.clone())),
            (false, false) => Err(format!(
                "--{prefix}-cert-allowed-cn and --{prefix}-cert-allowed-hostname are mutually \
                 exclusive; remove one"
            )),
        }
    }
}

/// The local certificates and the requirements on remote ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// Certificate and key for outgoing connections, if any.
    pub client: Option<(PathBuf, PathBuf)>,
    /// CA file for verifying the remote certificate.
    pub trusted_ca: Option<PathBuf>,
    /// Whether incoming connections must present a certificate.
    pub asks_for_cert: bool,
    /// Whether a client certificate's common name authenticates that user.
    pub names_users: bool,
    pub crl: Option<PathBuf>,
    pub allowed: Allowed,
    /// Whether the address of a peer or metrics client must match the certificate's SANs.
    pub checks_addresses: bool,
    /// The name that servers' certificates must be valid for, in place of the host dialled.
    pub server_name: Option<String>,
    pub offer: Offer,
    /// If set, missing files are generated self-signed and valid for this many years.
    pub own_years: Option<u32>,
}

impl TlsConfig {
    /// Whether the certificate is self-signed, while other flags say who may connect.
    pub(super) fn is_auto_with_checks(&self) -> bool {
        let has_checks = self.asks_for_cert || self.crl.is_some() || self.allowed != Allowed::All;
        self.own_years.is_some() && has_checks
    }
}

/// The path in a flag, or `None` if the flag is empty.
pub(super) fn file(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

impl CommonFlags {
    fn offer(&self) -> Result<Offer, String> {
        let (min, max) = (&*self.tls_min_version, &*self.tls_max_version);
        if (min, max) == ("TLS1.3", "TLS1.2") {
            return Err("--tls-min-version is above --tls-max-version".to_owned());
        }
        if min == "TLS1.3" && !self.cipher_suites.is_empty() {
            return Err(
                "--cipher-suites applies only to TLS 1.2, which --tls-min-version disables; remove \
                 one of the flags"
                    .to_owned(),
            );
        }
        Ok(Offer {
            tls12: min != "TLS1.3",
            tls13: max != "TLS1.2",
            suites: self.cipher_suites.clone(),
        })
    }
}

/// The certificate and key flags of one kind of listener, and their name prefix.
struct Files<'a> {
    prefix: &'a str,
    own: (&'a str, &'a str),
    client: (&'a str, &'a str),
    /// Where to generate a self-signed pair, if auto TLS is on.
    made_in: Option<PathBuf>,
}

impl Files<'_> {
    /// Builds a config without remote checks. `None` if there is no certificate and no auto TLS.
    fn check(self, common: &CommonFlags) -> Result<Option<TlsConfig>, String> {
        let offer = common.offer()?;
        let Self {
            prefix,
            own,
            client,
            made_in,
        } = self;
        let pair = |(cert, key): (&str, &str), name: &str| match (file(cert), file(key)) {
            (Some(cert), Some(key)) => Ok(Some((cert, key))),
            (None, None) => Ok(None),
            _ => Err(format!(
                "--{prefix}{name}cert-file and --{prefix}{name}key-file must be set together"
            )),
        };
        let client = pair(client, "client-")?;
        let (pair, own_years) = match (pair(own, "")?, made_in) {
            (Some(own), _) => (own, None),
            (None, Some(_)) if common.self_signed_cert_validity == 0 => {
                return Err(
                    "--self-signed-cert-validity is 0; it must be at least 1 year".to_owned(),
                );
            }
            (None, Some(dir)) => {
                let pair = (dir.join("cert.pem"), dir.join("key.pem"));
                (pair, Some(common.self_signed_cert_validity))
            }
            (None, None) => return Ok(None),
        };
        Ok(Some(TlsConfig {
            client: client.or_else(|| Some(pair.clone())),
            cert: pair.0,
            key: pair.1,
            trusted_ca: None,
            asks_for_cert: false,
            names_users: false,
            crl: None,
            allowed: Allowed::All,
            checks_addresses: false,
            server_name: None,
            offer,
            own_years,
        }))
    }
}

impl ClientFlags {
    /// The TLS config for client listeners. `None` if there is no certificate and no auto TLS.
    pub fn check(
        &self,
        common: &CommonFlags,
        data_dir: &Path,
    ) -> Result<Option<TlsConfig>, String> {
        let files = Files {
            prefix: "",
            own: (&self.cert_file, &self.key_file),
            client: (&self.client_cert_file, &self.client_key_file),
            made_in: self
                .auto_tls
                .then(|| data_dir.join(AUTO_TLS_DIR).join("client")),
        };
        let (names, hosts) = (
            &self.client_cert_allowed_cn,
            &self.client_cert_allowed_hostname,
        );
        let allowed = Allowed::of("client", names, hosts)?;
        let trusted_ca = file(&self.trusted_ca_file);
        Ok(files.check(common)?.map(|tls| TlsConfig {
            client: None,
            // As in etcd, a CA file implies that client certificates are required.
            asks_for_cert: self.client_cert_auth || trusted_ca.is_some(),
            names_users: self.client_cert_auth,
            trusted_ca,
            crl: file(&self.client_crl_file),
            allowed,
            checks_addresses: !self.client_skip_client_san_verification,
            ..tls
        }))
    }
}

impl PeerFlags {
    /// The TLS config for peers. `None` if there is no certificate and no auto TLS.
    pub fn check(
        &self,
        common: &CommonFlags,
        data_dir: &Path,
    ) -> Result<Option<TlsConfig>, String> {
        let files = Files {
            prefix: "peer-",
            own: (&self.peer_cert_file, &self.peer_key_file),
            client: (&self.peer_client_cert_file, &self.peer_client_key_file),
            made_in: self
                .peer_auto_tls
                .then(|| data_dir.join(AUTO_TLS_DIR).join("peer")),
        };
        let (names, hosts) = (&self.peer_cert_allowed_cn, &self.peer_cert_allowed_hostname);
        let allowed = Allowed::of("peer", names, hosts)?;
        let trusted_ca = file(&self.peer_trusted_ca_file);
        Ok(files.check(common)?.map(|tls| TlsConfig {
            asks_for_cert: self.peer_client_cert_auth || trusted_ca.is_some(),
            trusted_ca,
            crl: file(&self.peer_crl_file),
            allowed,
            checks_addresses: !self.peer_skip_client_san_verification,
            ..tls
        }))
    }
}
