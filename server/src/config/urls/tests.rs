//! Tests of URL validation.
#![allow(clippy::unwrap_used)]

use super::{Url, join, parse_list};
use crate::config::Destination;

#[test]
fn parses_http_urls_and_keeps_text() {
    for (text, host, port) in [
        ("http://127.0.0.1:2379", "127.0.0.1", 2379),
        ("http://localhost:2380", "localhost", 2380),
        ("http://[::1]:80", "::1", 80),
        ("http://[fe80::1%25eth0]:80", "fe80::1%eth0", 80),
        (" http://node-1.example:0 ", "node-1.example", 0),
    ] {
        let url = Url::parse(text).unwrap();
        assert_eq!(
            (&*url.host, url.port, url.as_str()),
            (host, port, text.trim())
        );
    }
}

#[test]
fn parses_unix_socket_urls() {
    for (text, path, is_tls) in [
        ("unix:///run/stoa.sock", "/run/stoa.sock", false),
        ("unixs://stoa.sock", "stoa.sock", true),
        ("unix:/run/stoa.sock", "/run/stoa.sock", false),
        ("unix://localhost:2379", "localhost:2379", false),
    ] {
        let url = Url::parse(text).unwrap();
        assert_eq!(url.socket().unwrap().to_str(), Some(path));
        assert_eq!((url.is_tls(), url.as_str()), (is_tls, text));
        assert_eq!(url.destinations(), [Destination::File(path.into())]);
        assert_eq!(url.server_name(), "localhost");
        assert!(Url::of_host(text).unwrap_err().contains("Unix socket"));
    }
}

#[test]
fn invalid_urls_give_one_line_error() {
    for (text, why) in [
        ("127.0.0.1:2379", "not a URL"),
        ("", "not a URL"),
        ("unix://", "path of the socket"),
        ("unixs:", "path of the socket"),
        ("ftp://127.0.0.1:21", "unknown scheme"),
        ("http://127.0.0.1", "host:port"),
        ("http://127.0.0.1:", "host:port"),
        ("http://127.0.0.1:http", "host:port"),
        ("http://127.0.0.1:70000", "host:port"),
        ("http://::1:2379", "host:port"),
        ("http://[::1:2379", "host:port"),
        ("http://[zz]:2379", "host:port"),
        ("http://[::1]x:2379", "host:port"),
        ("http://127.0.0.1:2379/", "must not have a path"),
        ("http://127.0.0.1:2379/v3", "must not have a path"),
        ("http://u:p@127.0.0.1:2379", "must not have a user name"),
        ("http://a b:1", "whitespace"),
    ] {
        let error = Url::parse(text).unwrap_err();
        assert!(
            error.contains(why) && !error.contains('\n'),
            "{text}: {error}"
        );
    }
}

#[test]
fn binds_to_addresses_and_localhost_only() {
    let bind = |text: &str| Url::parse(text).unwrap().bind_addr();
    assert_eq!(
        bind("http://localhost:1").unwrap().to_string(),
        "127.0.0.1:1"
    );
    assert_eq!(bind("http://0.0.0.0:2").unwrap().to_string(), "0.0.0.0:2");
    let mapped = bind("http://[::ffff:10.0.0.1]:2").unwrap();
    assert_eq!(mapped.to_string(), "10.0.0.1:2");
    assert_eq!(bind("http://[::]:3").unwrap().to_string(), "[::]:3");
    assert!(
        bind("http://example.com:4")
            .unwrap_err()
            .contains("IP address")
    );
    assert!(bind("http://:5").is_err());
}

#[test]
fn zone_of_a_link_local_address_selects_the_interface() {
    let url = Url::parse("https://[fe80::1%25lo]:80").unwrap();
    assert_eq!(
        url.addresses(),
        ["[fe80::1%1]:80".parse::<std::net::SocketAddr>().unwrap()]
    );
    assert_eq!(url.server_name(), "fe80::1");
}

#[test]
fn url_list_is_sorted_and_deduplicated() {
    let urls = parse_list("http://b:2,http://a:1,http://b:2").unwrap();
    assert_eq!(join(&urls), "http://a:1,http://b:2");
    assert!(parse_list("").is_err());
    assert!(parse_list("http://a:1,").is_err());
}
