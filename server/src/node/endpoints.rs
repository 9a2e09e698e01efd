//! The node's listen addresses, each checked before any core starts serving.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::{Config, Destination, Url};
use crate::fatal::Exit;
use crate::net::endpoint::Endpoint;
use crate::net::{TlsMode, port};

/// How long to retry an address that is in use. Like the data directory lock, it may be held by a
/// dead process that the kernel has not torn down yet.
const PATIENCE: Duration = crate::fatal::lock::PATIENCE;

/// The listen addresses of one flag, each serving TLS, plaintext or both.
#[derive(Debug)]
pub(super) struct Kind {
    pub flag: &'static str,
    pub all: Vec<(Endpoint, TlsMode)>,
}

impl Kind {
    fn new(flag: &'static str, urls: &[Url]) -> Result<Self, Exit> {
        let mut speeches: Vec<(&Url, TlsMode)> = Vec::new();
        for url in urls {
            let place = url.place();
            let shares =
                |(other, _): &&mut (&Url, TlsMode)| place.is_some() && other.place() == place;
            match speeches.iter_mut().find(shares) {
                Some((_, speech)) => *speech = TlsMode::Both,
                None if url.is_tls() => speeches.push((url, TlsMode::Tls)),
                None => speeches.push((url, TlsMode::Plain)),
            }
        }
        let place = |(url, speech): (&Url, TlsMode)| {
            let (place, name) = match url.socket() {
                Some(path) => (Endpoint::file(path), path.display().to_string()),
                None => {
                    let addr = url.bind_addr().map_err(Exit::BadConfig)?;
                    (Endpoint::address(addr, PATIENCE), addr.to_string())
                }
            };
            let place = place.map_err(|error| Exit::of_listener(name, &error, flag))?;
            Ok((place, speech))
        };
        let all = speeches.into_iter().map(place).collect::<Result<_, _>>()?;
        Ok(Self { flag, all })
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

/// The client and metrics listen addresses.
#[derive(Debug)]
pub(super) struct Endpoints {
    pub clients: Kind,
    /// HTTP-only addresses. If there are any, `clients` serves only gRPC.
    pub http: Kind,
    pub metrics: Kind,
    /// The Unix sockets for peers.
    peer_files: Vec<PathBuf>,
}

impl Endpoints {
    pub fn new(config: &Config) -> Result<Self, Exit> {
        let peer_files = config.flags.listen_peer_urls.iter().filter_map(Url::socket);
        Ok(Self {
            peer_files: peer_files.map(PathBuf::from).collect(),
            clients: Kind::new("--listen-client-urls", &config.listen_client_urls)?,
            http: Kind::new("--listen-client-http-urls", &config.listen_http_urls)?,
            metrics: Kind::new("--listen-metrics-urls", &config.listen_metrics_urls)?,
        })
    }

    /// Removes the Unix socket files.
    pub fn leave(&self) {
        let all = [&self.clients, &self.http, &self.metrics];
        all.into_iter()
            .flat_map(|kind| &kind.all)
            .for_each(|(place, _)| place.leave());
        for path in &self.peer_files {
            // If this fails, the next server replaces the file.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// The peer listen addresses, and whether each uses TLS.
pub(super) fn of_members(config: &Config) -> Result<Vec<(Destination, bool)>, Exit> {
    let place = |url: &Url| {
        if let Some(path) = url.socket() {
            let checked = port::retry(path.display(), PATIENCE, || Endpoint::file(path));
            let flag = "--listen-peer-urls";
            checked
                .map_err(|error| Exit::of_listener(path.display(), &error, flag))?
                .leave();
            return Ok((Destination::File(path.into()), url.is_tls()));
        }
        let mut addr = url.bind_addr().map_err(Exit::BadConfig)?;
        if config.expects_members() {
            let checked = port::check_with_retry(addr, PATIENCE);
            addr =
                checked.map_err(|error| Exit::of_listener(addr, &error, "--listen-peer-urls"))?;
        }
        Ok((Destination::Address(addr), url.is_tls()))
    };
    config.flags.listen_peer_urls.iter().map(place).collect()
}
