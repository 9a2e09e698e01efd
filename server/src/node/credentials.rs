//! Loads the node's certificates and keys from the configured files.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::auth::Authenticator;
use crate::config::discovery::Discovery;
use crate::config::tls::TlsConfig;
use crate::config::{Config, Url};
use crate::fatal::Exit;
use crate::metrics::Metrics;
use crate::tls::Tls;

/// TLS for the client and metrics listeners.
pub(super) fn for_clients(config: &Config) -> Result<Option<Arc<Tls>>, Exit> {
    let urls = config.listen_client_urls.iter();
    let urls = urls.chain(&config.advertise_client_urls);
    load(config.client_tls.as_ref(), urls)
}

/// TLS for peer connections.
pub(super) fn for_members(config: &Config) -> Result<Option<Arc<Tls>>, Exit> {
    let urls = config.flags.listen_peer_urls.iter();
    let urls = urls.chain(&config.flags.initial_advertise_peer_urls);
    let mut tls = config.peer_tls.clone();
    // DNS answers are not authenticated, and the system's CAs vouch for any host that they name. As
    // in etcd, a new member therefore asks for certificates that are valid for the domain itself.
    if let (Some(tls), Some(Discovery::Dns { domain, .. })) = (&mut tls, &config.discovery)
        && tls.trusted_ca.is_none()
        && super::is_new(config)
    {
        tls.server_name = Some(domain.clone());
    }
    load(tls.as_ref(), urls)
}

/// The authenticator, with its JWT keys if configured.
pub(super) fn for_users(config: &Config) -> Result<Arc<Authenticator>, Exit> {
    let made = Authenticator::new(&config.auth);
    made.map_err(|why| Exit::BadConfig(format!("--auth-token: {why}")))
}

/// If a self-signed certificate is generated, it covers the hosts of `urls`.
fn load<'a>(
    config: Option<&TlsConfig>,
    urls: impl Iterator<Item = &'a Url>,
) -> Result<Option<Arc<Tls>>, Exit> {
    let hosts = urls.filter(|url| url.socket().is_none());
    let hosts: BTreeSet<String> = hosts.map(|url| url.host().to_owned()).collect();
    let load = |config: &TlsConfig| Tls::load(config.clone(), || hosts.into_iter().collect());
    config.map(load).transpose().map_err(Exit::BadConfig)
}

/// Starts reloading changed TLS files and exporting certificate expiry as metrics.
pub(super) fn reload_on_change(all: [&Option<Arc<Tls>>; 2], metrics: &Metrics) {
    for (listeners, tls) in all.into_iter().enumerate() {
        let metrics = metrics.clone();
        let report = move |left| metrics.node().set_certificates(listeners, left);
        tls.iter()
            .for_each(|tls| tls.reload_on_change(report.clone()));
    }
}
