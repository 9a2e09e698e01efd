//! Discovery settings: finding a new cluster's members through DNS or an etcd discovery service.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::span;

use super::tls::{Allowed, Offer, TlsConfig, file};
use super::urls;

/// Matches etcd's error message.
const CONFLICT: &str = "multiple discovery or bootstrap flags are set. Choose one of \
                        \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"";

/// The raw discovery flags.
#[derive(Clone, Debug, Args)]
pub struct DiscoveryFlags {
    /// Domain whose DNS SRV records list the members of the new cluster.
    #[arg(long, value_name = "DOMAIN", default_value = "")]
    pub discovery_srv: String,
    /// Suffix of the SRV service name, to distinguish clusters in one domain.
    #[arg(long, value_name = "NAME", default_value = "")]
    pub discovery_srv_name: String,
    /// Comma-separated endpoints of another cluster, with which the new members register to find
    /// each other. Requires --discovery-token.
    #[arg(long, value_name = "URLS", default_value = "")]
    pub discovery_endpoints: String,
    /// Token that identifies this cluster to the discovery service.
    #[arg(long, value_name = "TOKEN", default_value = "")]
    pub discovery_token: String,
    /// Timeout for connecting to the discovery service.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "2s")]
    pub discovery_dial_timeout: Duration,
    /// Timeout for discovery requests.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "5s")]
    pub discovery_request_timeout: Duration,
    /// Connect without TLS to discovery endpoints that have no URL scheme, unless another discovery
    /// flag configures TLS.
    #[arg(long, default_value = "true")]
    pub discovery_insecure_transport: bool,
    /// Skip verification of the discovery service's certificate; for testing only.
    #[arg(long)]
    pub discovery_insecure_skip_tls_verify: bool,
    /// Client certificate for the discovery service (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub discovery_cert: String,
    /// Private key for --discovery-cert (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub discovery_key: String,
    /// CA certificates for verifying the discovery service (PEM).
    #[arg(long, value_name = "FILE", default_value = "")]
    pub discovery_cacert: String,
    /// User name for the discovery service, or NAME:PASSWORD.
    #[arg(long, value_name = "NAME", default_value = "")]
    pub discovery_user: String,
    /// Password for --discovery-user.
    #[arg(long, value_name = "PASSWORD", default_value = "")]
    pub discovery_password: String,
}

/// The source of the initial membership.
#[derive(Clone, Debug)]
pub enum Discovery {
    Dns {
        domain: String,
        /// Suffix of the SRV service name including its leading dash, or empty.
        suffix: String,
    },
    Registry(Box<Registry>),
}

/// An etcd discovery service.
#[derive(Clone, Debug)]
pub struct Registry {
    /// Not empty; each is `http://` or `https://`.
    pub endpoints: Vec<urls::Url>,
    pub token: String,
    /// Used for `https://` endpoints.
    pub tls: TlsConfig,
    /// Name and password.
    pub user: Option<(String, String)>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
}

impl DiscoveryFlags {
    /// Validates the flags. `None` if discovery is not configured.
    ///
    /// # Errors
    /// A one-line message naming the conflicting flags.
    pub fn check(&self, initial_cluster: &str) -> Result<Option<Discovery>, String> {
        let ways = [
            initial_cluster,
            &self.discovery_endpoints,
            &self.discovery_srv,
        ];
        if ways.iter().filter(|way| !way.is_empty()).count() > 1 {
            return Err(CONFLICT.to_owned());
        }
        if self.discovery_token.is_empty() != self.discovery_endpoints.is_empty() {
            return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
        }
        if !self.discovery_srv.is_empty() {
            let suffix = match &*self.discovery_srv_name {
                "" => String::new(),
                name => format!("-{name}"),
            };
            return Ok(Some(Discovery::Dns {
                domain: self.discovery_srv.clone(),
                suffix,
            }));
        }
        match self.discovery_endpoints.is_empty() {
            true => Ok(None),
            false => self
                .registry()
                .map(|it| Some(Discovery::Registry(it.into()))),
        }
    }

    fn registry(&self) -> Result<Registry, String> {
        let tls = self.tls()?;
        let is_secure = !self.discovery_insecure_transport
            || tls.client.is_some()
            || tls.trusted_ca.is_some()
            || self.discovery_insecure_skip_tls_verify;
        let scheme = if is_secure { "https" } else { "http" };
        let endpoint = |text: &str| match text.trim().trim_end_matches('/') {
            "" => Err("--discovery-endpoints must not contain empty endpoints".to_owned()),
            text if text.contains("://") => urls::Url::of_host(text),
            text => urls::Url::of_host(&format!("{scheme}://{text}")),
        };
        let endpoints = self.discovery_endpoints.split(',').map(endpoint);
        let user = match (
            self.discovery_user.split_once(':'),
            &*self.discovery_password,
        ) {
            (Some((name, password)), "") => Some((name, password)),
            _ => Some((&*self.discovery_user, &*self.discovery_password)),
        };
        let user = user.filter(|(name, _)| !name.is_empty());
        Ok(Registry {
            endpoints: endpoints.collect::<Result<_, _>>()?,
            token: self.discovery_token.clone(),
            tls,
            user: user.map(|(name, password)| (name.to_owned(), password.to_owned())),
            dial_timeout: self.discovery_dial_timeout,
            request_timeout: self.discovery_request_timeout,
        })
    }

    fn tls(&self) -> Result<TlsConfig, String> {
        let client = match (file(&self.discovery_cert), file(&self.discovery_key)) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            _ => return Err("--discovery-cert and --discovery-key must be set together".to_owned()),
        };
        Ok(TlsConfig {
            // This config is client-only and needs no server certificate.
            cert: PathBuf::new(),
            key: PathBuf::new(),
            client,
            trusted_ca: file(&self.discovery_cacert),
            asks_for_cert: false,
            names_users: false,
            crl: None,
            allowed: Allowed::All,
            checks_addresses: false,
            server_name: None,
            offer: Offer {
                tls12: true,
                tls13: true,
                suites: Vec::new(),
            },
            own_years: self.discovery_insecure_skip_tls_verify.then_some(1),
        })
    }
}
