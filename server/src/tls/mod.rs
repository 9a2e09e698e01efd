//! TLS for client and peer connections. The rustls configurations are built from the flags and
//! rebuilt when a file changes; a reload applies to new connections.

mod address;
pub mod certificate;
mod configs;
pub mod expiry;
mod files;
pub mod go_errors;
mod handshake;
mod material;
mod offer;
mod tickets;
mod verify;
pub mod watched;

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crypto::x509::Certificate;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_rustls::{TlsConnector, client, server};

use crate::config::tls::{Allowed, TlsConfig};
use expiry::{DaysLeft, PresentedCerts};
use material::{Material, Reloader};
use watched::{POLL_INTERVAL, spawn_watcher};

/// Number of file polls between certificate expiry reports.
const POLLS_PER_REPORT: u32 = 150;

/// The ALPN name of HTTP/1.1.
const HTTP_1: &[u8] = b"http/1.1";

/// The TLS state of one kind of listener.
#[derive(Debug)]
pub struct Tls {
    config: TlsConfig,
    current: RwLock<RustlsConfigs>,
    provider: Arc<CryptoProvider>,
    files: Mutex<Reloader>,
    presented: PresentedCerts,
}

/// The rustls configurations built from the files.
#[derive(Clone, Debug)]
struct RustlsConfigs {
    server: Arc<ServerConfig>,
    /// Like `server`, but offers only HTTP/1.1.
    http1_server: Arc<ServerConfig>,
    /// For outgoing peer connections.
    client: Option<Arc<ClientConfig>>,
}

impl RustlsConfigs {
    fn new(
        config: &TlsConfig,
        files: &Reloader,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let (pair, material) = (files.server_pair.clone(), &files.material);
        let server = configs::server(config, pair, material, provider.clone())?;
        let client = || -> Result<_, String> {
            let client = configs::client(config, material, provider.clone())?;
            let mut client = Arc::unwrap_or_clone(client);
            client.alpn_protocols = vec![HTTP_1.to_vec()];
            Ok(Arc::new(client))
        };
        let mut http1_server = ServerConfig::clone(&server);
        http1_server.alpn_protocols = vec![HTTP_1.to_vec()];
        Ok(Self {
            server,
            http1_server: Arc::new(http1_server),
            client: config.client.is_some().then(client).transpose()?,
        })
    }
}

impl Tls {
    /// Loads the files. With auto TLS, generates a missing certificate for `hosts`.
    ///
    /// # Errors
    /// A one-line message naming the file and the problem.
    pub fn load(
        config: TlsConfig,
        hosts: impl FnOnce() -> Vec<String>,
    ) -> Result<Arc<Self>, String> {
        if let Some(years) = config.own_years {
            ensure_self_signed(&config, years, hosts)?;
        }
        if !config.asks_for_cert && (config.allowed != Allowed::All || config.crl.is_some()) {
            tracing::warn!(
                certificate = %config.cert.display(),
                "allowed names and the CRL do not restrict incoming connections, because no \
                 certificate is required of them; give a trusted CA file"
            );
        }
        let provider = offer::provider(&config.offer)?;
        let files = Reloader::load(&config)?;
        Ok(Arc::new(Self {
            current: RwLock::new(RustlsConfigs::new(&config, &files, &provider)?),
            provider,
            files: Mutex::new(files),
            presented: PresentedCerts::default(),
            config,
        }))
    }

    /// Days until expiry of the local, CA and remotely presented certificates.
    fn days_left(&self) -> DaysLeft {
        let client = self.config.client.as_ref().map(|(cert, _)| cert);
        let files = [
            Some(&self.config.cert),
            client,
            self.config.trusted_ca.as_ref(),
        ];
        let files = files.into_iter().flatten();
        let files = files.map(|file| expiry::of_file(file));
        files.chain(self.presented.days_left()).collect()
    }

    /// Starts a thread that reloads changed files. It also passes the days until expiry to `report`
    /// and warns about certificates that expire soon.
    pub fn reload_on_change(self: &Arc<Self>, report: impl Fn(DaysLeft) + Send + 'static) {
        let tls = self.clone();
        spawn_watcher("TLS files", move || {
            let mut warned = DaysLeft::new();
            loop {
                let left = tls.days_left();
                expiry::warn(&left, &mut warned);
                report(left);
                for _ in 0..POLLS_PER_REPORT {
                    std::thread::sleep(POLL_INTERVAL);
                    if tls.reload_if_changed() || tls.presented.take_new() {
                        break;
                    }
                }
            }
        });
    }

    /// Reloads the files if they changed. Returns whether the configuration was replaced.
    fn reload_if_changed(&self) -> bool {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if !files.reload(&self.config) {
            return false;
        }
        match RustlsConfigs::new(&self.config, &files, &self.provider) {
            Ok(new) => *self.current.write().unwrap_or_else(PoisonError::into_inner) = new,
            Err(error) => tracing::error!(error, "cannot apply the reloaded TLS files"),
        }
        true
    }

    fn current(&self) -> RustlsConfigs {
        let current = self.current.read();
        current.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Performs the server handshake. The client's certificate must match `peer`, if that is given
    /// and the check is not switched off. HTTP/2 is offered only if `offers_http2`.
    ///
    /// # Errors
    /// The client's certificate is missing or rejected, or the handshake is malformed.
    pub async fn accept<IO>(
        &self,
        io: IO,
        peer: Option<SocketAddr>,
        offers_http2: bool,
    ) -> io::Result<server::TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let current = self.current();
        let config = match offers_http2 {
            true => current.server,
            false => current.http1_server,
        };
        let io = handshake::accept(config, io).await?;
        let Some([leaf, ..]) = io.get_ref().1.peer_certificates() else {
            return Ok(io);
        };
        let leaf = Certificate::parse(leaf).map_err(io::Error::other)?;
        if let (true, Some(peer)) = (self.config.checks_addresses, peer) {
            let checked = address::check(leaf.alt_names(), peer.ip()).await;
            checked.map_err(io::Error::other)?;
        }
        self.presented.add(&leaf);
        Ok(io)
    }

    /// Continues on `io` a connection whose handshake ran on another core.
    ///
    /// # Errors
    /// The connection has failed.
    pub async fn resume<IO>(
        &self,
        io: IO,
        connection: ServerConnection,
    ) -> io::Result<server::TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        handshake::wrap(self.current().http1_server, io, connection).await
    }

    /// The user named by the client certificate, if certificate authentication is enabled. As in
    /// etcd, a certificate without a common name yields the empty user name.
    pub fn user_of<IO>(&self, io: &server::TlsStream<IO>) -> Option<Arc<str>> {
        let chain = io.get_ref().1.peer_certificates()?;
        let leaf = chain.first().filter(|_| self.config.names_users)?;
        Some(Certificate::parse(leaf).ok()?.common_name.into())
    }

    /// Performs the client handshake with the member at `host`.
    ///
    /// # Errors
    /// Either side rejects the other's certificate.
    pub async fn connect<IO>(&self, io: IO, host: &str) -> io::Result<client::TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let (client, host) = self.client_for(host)?;
        let connecting = TlsConnector::from(client).connect(host, io);
        match connecting.into_fallible().await {
            Ok(io) => Ok(io),
            Err((error, mut io)) => {
                // Try to deliver the alert so that the peer can log the reason.
                let _ = io.flush().await;
                Err(error)
            }
        }
    }

    /// Like [`Tls::connect`], for a blocking socket.
    pub fn connect_blocking<IO: Read + Write>(
        &self,
        io: IO,
        host: &str,
    ) -> io::Result<StreamOwned<ClientConnection, IO>> {
        let (client, host) = self.client_for(host)?;
        let connection = ClientConnection::new(client, host).map_err(io::Error::other)?;
        Ok(StreamOwned::new(connection, io))
    }

    fn client_for(&self, host: &str) -> io::Result<(Arc<ClientConfig>, ServerName<'static>)> {
        let client = self.current().client;
        let client = client.ok_or_else(|| io::Error::from(io::ErrorKind::Unsupported))?;
        let host = self.config.server_name.as_deref().unwrap_or(host);
        let host = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok((client, host))
    }
}

/// The configuration of a client that accepts no connections and reloads nothing.
pub fn client_config(config: &TlsConfig) -> Result<Arc<ClientConfig>, String> {
    let material = Material::load(config, true)?;
    configs::client(config, &material, offer::provider(&config.offer)?)
}

/// Auto TLS: generates a certificate unless a usable one exists.
fn ensure_self_signed(
    config: &TlsConfig,
    years: u32,
    hosts: impl FnOnce() -> Vec<String>,
) -> Result<(), String> {
    let (cert, key) = (&config.cert, &config.key);
    if let Err(why) = files::key_pair(cert, key) {
        if cert.exists() && key.exists() {
            for file in [cert, key] {
                let former = file.with_extension("pem.former");
                let moved = std::fs::rename(file, &former);
                moved.map_err(|error| format!("{}: {error}", file.display()))?;
            }
            tracing::warn!(
                error = why,
                "existing auto-TLS certificate or key is unusable; renamed both to *.pem.former"
            );
        }
        certificate::generate(cert, key, hosts(), years)?;
        tracing::warn!(file = %cert.display(), years, "generated a self-signed certificate");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
