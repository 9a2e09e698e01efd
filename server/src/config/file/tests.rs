//! Tests with typical etcd config files.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::read;
use crate::config::{Config, Parsed, parse};

/// Parses `text` through `--config-file`.
fn config(text: &str) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    std::fs::write(&path, text).unwrap();
    let args = [format!("--config-file={}", path.display())];
    match parse(&args, std::iter::empty())? {
        Parsed::Run(config) => Ok(*config),
        other => panic!("{other:?}"),
    }
}

#[test]
fn file_keys_map_to_flags() {
    let config = config(
        "# as packages have it\n\
         name: 'n1'\n\
         data-dir: /d\n\
         wal-dir:\n\
         discovery: ''\n\
         heartbeat-interval: 200\n\
         election-timeout: 2000\n\
         quota-backend-bytes: 8e9\n\
         discovery-fallback: 'proxy'\n\
         listen-client-urls: http://10.0.0.1:2379,http://127.0.0.1:2379\n\
         listen-peer-urls: https://10.0.0.1:2380\n\
         initial-advertise-peer-urls: https://10.0.0.1:2380\n\
         initial-cluster: n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380\n\
         watch-progress-notify-interval: 5000000000\n\
         log-outputs: [stderr, /l]\n\
         peer-transport-security:\n\
         \x20 cert-file: /c.pem\n\
         \x20 key-file: /k.pem\n\
         \x20 client-cert-auth: yes\n\
         \x20 trusted-ca-file: /ca.pem\n\
         \x20 allowed-cn: [a, b]\n",
    );
    let config = config.unwrap();
    assert_eq!(config.flags.name, "n1");
    assert_eq!(config.data_dir.to_str(), Some("/d"));
    assert_eq!(config.timing.unwrap().election_timeout_ms, 2000);
    assert_eq!(config.quota_bytes, Some(8_000_000_000));
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.others.len(), 1);
    assert_eq!(config.log.outputs.len(), 2);
    let told = config.flags.watch_progress_notify_interval;
    assert_eq!(told, Duration::from_secs(5));
    let tls = config.peer_tls.unwrap();
    assert_eq!(tls.trusted_ca.unwrap().to_str(), Some("/ca.pem"));
    let names = ["a", "b"].map(str::to_owned).to_vec();
    assert_eq!(tls.allowed, crate::config::tls::Allowed::Names(names));
    // The advertise URL stays at etcd's default.
    assert_eq!(config.advertise_client_urls.len(), 1);
}

#[test]
fn json_and_empty_files_are_accepted() {
    assert_eq!(config("{\"name\": \"n1\"}").unwrap().flags.name, "n1");
    for empty in ["", "# nothing\n", "---\n"] {
        assert_eq!(config(empty).unwrap().flags.name, "default");
    }
}

#[test]
fn errors_name_the_file() {
    for (text, why) in [
        ("name: [", "etcd.yml"),
        ("just words", "etcd.yml: write lines like"),
        ("client-transport-security: 1", "client-transport-security"),
        ("heartbeat-interval: soon", "heartbeat-interval in "),
        ("name: [[a]]", "name in "),
        ("logger: capnslog", "logger in "),
        ("name: a\n\tdata-dir: d", "line 2"),
        ("name:\u{a0}a\ndata-dir: d", "no-break spaces"),
        ("name: {{ name }}", "placeholder"),
        ("name: 007", "put it in quotes"),
        ("name: [!!str, a]", "give each !tag a value"),
        (
            "client-transport-security: {trusted_ca_file: c}",
            "write trusted-ca-file",
        ),
        (
            "clent-transport-security: &t {a: b}\npeer-transport-security: *t",
            "write client-",
        ),
        (
            "t: &t {trusted-ca-file: c}",
            "it contains \"trusted-ca-file\"",
        ),
        ("t: &t {a: b}\ntls: *t", "tls in "),
        ("allowed-cn: [a]", "check its section"),
        ("client-transport-security: {data-dir: d}", "not recognized"),
        ("peer-transport-security:\ncert-file: c", "indent it"),
        (
            "cert-file: a\nclient-transport-security: {cert-file: b}",
            "contradicts",
        ),
        (
            "discovery-config: {client: {secure: {server-name: s}}}",
            "not recognized",
        ),
        ("PeerTLSInfo: {ServerName: s}", "not recognized"),
        ("HostWhitelist: {a: {}}", "write host-whitelist"),
        (" name: a\nauth-token: jwt", "only up to line 2"),
        ("name: a\n\u{feff}cipher-suites: [c]", "write cipher-suites"),
        ("ListenClientUrls: []", "listen-client-urls: URL"),
    ] {
        let error = config(text).unwrap_err();
        assert!(error.contains(why) && !error.contains('\n'), "{error}");
    }
    let none = parse(&["--config-file=/none".to_owned()], std::iter::empty());
    assert!(
        none.unwrap_err()
            .starts_with("--config-file: /none: No such file")
    );
}

#[test]
fn file_overrides_flags_and_warns_on_unknown_keys() {
    let settings = read("f", b"owner: me\nname: n1\n").unwrap();
    assert_eq!(settings.notes, ["ignoring unrecognized key owner in f"]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    std::fs::write(&path, "name: n1").unwrap();
    let path = path.display().to_string();
    for (args, env) in [
        (
            vec!["--name=n2".to_owned(), format!("--config-file={path}")],
            None,
        ),
        (
            vec!["--name=n2".to_owned()],
            Some(("ETCD_CONFIG_FILE".to_owned(), path.clone())),
        ),
    ] {
        let Parsed::Run(config) = parse(&args, env.into_iter()).unwrap() else {
            panic!("it asks for no page");
        };
        assert_eq!(config.flags.name, "n1");
        assert!(
            config.notes[0].contains("other flags"),
            "{:?}",
            config.notes
        );
    }
}

#[test]
fn discovery_sections_map_to_flags() {
    let config = config(
        "discovery-config:\n\
         \x20 token: t\n\
         \x20 client:\n\
         \x20   endpoints: [\"http://d:1\", \"http://d:2\"]\n\
         \x20   dial-timeout: 3000000000\n\
         \x20   auth: {username: u, password: p}\n\
         \x20   secure:\n\
         \x20     insecure-transport: true\n",
    );
    let flags = config.unwrap().flags;
    let discovery = &flags.discovery;
    assert_eq!(discovery.discovery_token, "t");
    assert_eq!(discovery.discovery_endpoints, "http://d:1,http://d:2");
    assert_eq!(discovery.discovery_user, "u");
    assert_eq!(discovery.discovery_password, "p");
}

#[test]
fn ignored_settings_warn() {
    for (text, note) in [
        ("name: a\nname: b", "repeated in line 2"),
        ("Name: a\nname: b", "name in f replaces Name"),
        ("name: a\n---\ndata-dir: d", "only up to line 2"),
        ("cert-file: c", "etcd ignores it"),
    ] {
        let notes = read("f", text.as_bytes()).unwrap().notes;
        assert!(notes.len() == 1 && notes[0].contains(note), "{notes:?}");
    }
    let quiet = b"t: &t {name: a}\n<<: *t\nname: b\n---\n# the end\n";
    assert_eq!(read("f", quiet).unwrap().notes, [""; 0]);
}

#[test]
fn block_scalar_at_eof_gains_no_newline() {
    assert_eq!(config("name: |\n  a").unwrap().flags.name, "a");
    assert_eq!(config("name: |\n  a\n").unwrap().flags.name, "a\n");
}

#[test]
fn deep_nesting_and_alias_bombs_are_rejected() {
    let deep = format!("a: {}", "[".repeat(1000));
    assert!(config(&deep).unwrap_err().contains("too deeply"));
    let double = |at| format!("a{}: &a{0} [*a{at}, *a{at}]\n", at + 1);
    let doubled: String = (0..60).map(double).collect();
    let error = config(&format!("a0: &a0 x\n{doubled}")).unwrap_err();
    assert!(error.contains("more than 10000 values"), "{error}");
}

#[test]
fn mutated_files_are_read_or_refused_in_one_line() {
    let good = b"%YAML 1.1\n---\nt: &t {cert-file: 'c', key-file: \"k\\x41\"}\r\nname: !!str 1\n\
                 client-transport-security:\n  <<: [*t]\n  allowed-cn:\n  - a # b\ndata-dir: >\n d";
    read("f", good).unwrap();
    testkit::mutate::feed(5, 3000, &[good], |bytes| {
        if let Err(error) = read("f", bytes) {
            assert!(!error.contains('\n'), "{error}");
        }
    });
}

#[test]
fn allowed_cn_list_items_are_not_split() {
    for (list, names) in [("['a, b', c]", &["a, b", "c"][..]), ("['']", &[""])] {
        let text = format!("peer-transport-security: {{allowed-cn: {list}}}");
        let flags = config(&text).unwrap().flags;
        assert_eq!(flags.peer_tls.peer_cert_allowed_cn, names);
    }
}
