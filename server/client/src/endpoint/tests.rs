//! Tests of endpoint parsing.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn endpoints_parse_as_in_etcdctl() {
    let endpoint = |tls, host: &str, port| Endpoint {
        tls,
        host: host.to_owned(),
        port,
        path: None,
    };
    for (text, wanted) in [
        ("127.0.0.1:2379", endpoint(false, "127.0.0.1", 2379)),
        ("http://db", endpoint(false, "db", 2379)),
        ("https://db:443/", endpoint(true, "db", 443)),
        ("HTTPS://db:1/v3", endpoint(true, "db", 1)),
        (":1", endpoint(false, "localhost", 1)),
        ("http://[::1]:99", endpoint(false, "::1", 99)),
    ] {
        assert_eq!(Endpoint::parse(text, false), Ok(wanted), "{text}");
    }
    let ipv6 = Endpoint::parse("http://[::1]:99", false).unwrap();
    assert_eq!(ipv6.authority(), "[::1]:99");
    for text in ["", "ftp://db", "unix://", "http://", "db:99999"] {
        let error = Endpoint::parse(text, false).unwrap_err();
        assert!(error.contains("invalid endpoint"), "{error}");
    }
}

#[test]
fn url_scheme_overrides_tls_options() {
    for (text, without, with) in [
        ("db:1", false, true),
        ("http://db:1", false, false),
        ("https://db:1", true, true),
        ("unix:db:1", false, true),
        ("unix://db:1", false, true),
        ("unixs:///run/db:1", true, true),
    ] {
        let [plain, secure] = [false, true].map(|tls| Endpoint::parse(text, tls).unwrap());
        assert_eq!((plain.tls, secure.tls), (without, with), "{text}");
        assert_eq!(secure.host, "db", "{text}");
    }
}

#[test]
fn a_password_in_an_endpoint_is_rejected_without_being_quoted() {
    let error = Endpoint::parse("http://root:secret@db:2379", false).unwrap_err();
    assert!(
        error.contains("--user") && !error.contains("secret"),
        "{error}"
    );
}
