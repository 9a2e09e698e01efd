//! If the server listens on all addresses and the advertise URLs are the defaults, it advertises
//! the host's address, as etcd does, because other hosts cannot reach it at `localhost`.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use super::urls::Url;

/// A non-local address from the range reserved for documentation (RFC 5737).
const ANYWHERE: (Ipv4Addr, u16) = (Ipv4Addr::new(192, 0, 2, 1), 9);

/// The URLs that replace `advertised`, if it is the default and `listened` is on 0.0.0.0.
pub fn replacement(advertised: &[Url], default: &str, listened: &[Url]) -> Option<Vec<Url>> {
    let is_default = advertised.len() == 1 && advertised[0].as_str() == default;
    let listens = listened.first().filter(|url| url.host() == "0.0.0.0")?;
    let port = listens.bind_addr().ok().filter(|_| is_default)?.port();
    let host = address()?;
    tracing::info!(target: "debug", %host, "detected default host for advertise");
    let url = Url::parse(&format!("http://{host}:{port}")).ok()?;
    Some(vec![url])
}

/// The host's outbound address. Connecting a UDP socket selects a route but sends nothing.
fn address() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(ANYWHERE).ok()?;
    let own = socket.local_addr().ok()?.ip();
    (!own.is_unspecified()).then_some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_urls_use_host_address_on_wildcard_listen() {
        let url = |text: &str| vec![Url::parse(text).expect("well formed")];
        let default = "http://localhost:2380";
        let of = |advertised: &str, listened: &str| {
            replacement(&url(advertised), default, &url(listened))
        };
        assert_eq!(of(default, "http://127.0.0.1:1"), None);
        assert_eq!(of("http://127.0.0.1:2380", "http://0.0.0.0:1"), None);
        // A host without a default route has no address to substitute.
        if let Some(host) = address() {
            let expected = url(&format!("http://{host}:1"));
            assert_eq!(of(default, "http://0.0.0.0:1"), Some(expected));
        }
    }
}
