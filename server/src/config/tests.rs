//! Tests of parsing complete command lines.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use tracing::Level;

use super::discovery::Discovery;
use super::{AutoCompaction, ClusterState, Config, LogOutput, Parsed, PinCores, Url, parse};

fn try_parse(args: &str) -> Result<Parsed, String> {
    let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
    parse(&args, std::iter::empty())
}

pub(crate) fn config(args: &str) -> Config {
    match try_parse(args) {
        Ok(Parsed::Run(config)) => *config,
        other => panic!("{args}: {other:?}"),
    }
}

pub(super) fn checks(config: &Config) -> engine::node::options::Checks {
    config.flags.integrity.checks(&config.flags.feature_gates)
}

#[test]
fn the_periodic_check_and_the_scrubber_are_on_unless_turned_off() {
    let default = checks(&config(""));
    assert!(default.periodic.is_some() && default.scrub_rate.is_some());
    assert!(!default.is_initial && default.compaction.is_none());
    let off = checks(&config("--corrupt-check-time 0 --scrub-rate 0"));
    assert_eq!((off.periodic, off.scrub_rate), (None, None));
}

#[test]
fn feature_gates_add_up_and_are_validated() {
    let most = config("--feature-gates=CompactHashCheck=0 --feature-gates=AllAlpha=true");
    assert!(checks(&most).is_initial && checks(&most).compaction.is_none());
    assert!(
        config("--feature-gates InitialCorruptCheck=true")
            .notes
            .is_empty()
    );
    for (gates, why) in [
        ("InitialCorruptCheq=true", "unknown feature gate"),
        ("InitialCorruptCheck", "=true or =false"),
        ("Nope=true --feature-gates=AllBeta=true", "Nope"),
    ] {
        let error = try_parse(&format!("--feature-gates={gates}")).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn defaults_match_etcd_except_data_dir() {
    let c = config("");
    assert_eq!(c.flags.name, "default");
    assert!(c.data_dir.is_absolute() && c.data_dir.ends_with("default.stoa"));
    assert_eq!(c.listen_client_urls[0].as_str(), "http://localhost:2379");
    assert_eq!(c.advertise_client_urls[0].as_str(), "http://localhost:2379");
    assert_eq!(
        c.flags.listen_peer_urls[0].as_str(),
        "http://localhost:2380"
    );
    assert_eq!(
        c.initial_cluster.to_string(),
        "default=http://localhost:2380"
    );
    assert_eq!(
        (
            &*c.flags.initial_cluster_token,
            c.flags.initial_cluster_state
        ),
        ("etcd-cluster", ClusterState::New)
    );
    assert_eq!(
        (c.member_id.0, c.cluster_id.0),
        (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32)
    );
    assert_eq!(c.quota_bytes, Some(2 << 30));
    assert_eq!(
        (c.flags.max_txn_ops, c.flags.max_request_bytes),
        (128, 1_572_864)
    );
    assert_eq!(c.timing, None, "left to the tuning profile");
    assert_eq!(c.flags.watch_progress_notify_interval, ms(600_000));
    assert_eq!(c.auto_compaction, AutoCompaction::Off);
    assert_eq!(
        (c.log.level, c.log.outputs.as_slice()),
        (Level::INFO, &[LogOutput::Stderr][..])
    );
    assert_eq!(
        (c.flags.shards, c.flags.cores, c.notes.len()),
        (None, None, 0)
    );
    assert!(c.tuning.is_none());
    assert_eq!(c.flags.pin_cores, PinCores::Auto);
    let pin = |args: &str| config(args).flags.pin_cores;
    assert_eq!(pin("--pin-cores always"), PinCores::Always);
    assert_eq!(pin("--pin-cores=never"), PinCores::Never);
}

#[test]
fn cors_and_host_whitelist_parse_as_in_etcd() {
    let c = config("").flags;
    assert!(c.cors.is_empty() && c.host_whitelist.is_empty());
    let switched = config("--enable-grpc-gateway").flags;
    assert!(c.enable_grpc_gateway && switched.enable_grpc_gateway);
    let c =
        config("--cors http://a:1,https://b:2 --host-whitelist a,b --enable-grpc-gateway=f").flags;
    assert_eq!(c.cors, ["http://a:1", "https://b:2"]);
    assert_eq!(c.host_whitelist, ["a", "b"]);
    assert!(!c.enable_grpc_gateway);
    // etcd rejects these too.
    for wrong in ["a.example:80", "http://a", "http://a:80/", "*,http://a:80"] {
        assert!(try_parse(&format!("--cors={wrong}")).is_err(), "{wrong}");
    }
    assert!(try_parse("--enable-grpc-gateway=maybe").is_err());
}

#[test]
fn name_sets_default_data_dir_and_cluster() {
    let c = config("--name n1 --initial-advertise-peer-urls http://10.0.0.1:2380");
    assert!(c.data_dir.ends_with("n1.stoa"));
    // Simulate an etcd that ran here without `--data-dir`.
    let home = tempfile::tempdir().unwrap();
    let name = home.path().join("n1").display().to_string();
    let data_dir = || config(&format!("--name {name}")).data_dir;
    std::fs::create_dir(format!("{name}.etcd")).unwrap();
    assert!(data_dir().ends_with("n1.etcd"));
    std::fs::create_dir(format!("{name}.stoa")).unwrap();
    assert!(data_dir().ends_with("n1.stoa"));
    let notes = config(&format!("--name {name}")).notes;
    assert!(notes.iter().any(|note| note.contains("n1.etcd")));
    assert_eq!(c.initial_cluster.to_string(), "n1=http://10.0.0.1:2380");
}

#[test]
fn numbers_levels_and_schemes_are_read_as_in_etcd() {
    let c = config("--shards 0x10 --cores=0b10").flags;
    assert_eq!((c.shards, c.cores), (Some(16), Some(2)));
    assert_eq!(config("--log-level=DEBUG").log.level, Level::DEBUG);
    assert_eq!(config("--log-level Info").log.level, Level::INFO);
    let c = config(
        "--listen-client-urls HTTP://127.0.0.1:2379 --advertise-client-urls HTTP://127.0.0.1:2379",
    );
    let addr = c.listen_client_urls[0].bind_addr().unwrap();
    assert_eq!(addr.to_string(), "127.0.0.1:2379");
}

#[test]
fn quota_has_a_default_and_can_be_off() {
    assert_eq!(config("--quota-backend-bytes 1000").quota_bytes, Some(1000));
    assert_eq!(config("--quota-backend-bytes=-1").quota_bytes, None);
    assert_eq!(config("--quota-backend-bytes -1").quota_bytes, None);
    assert_eq!(config("--quota-backend-bytes 9663676416").notes.len(), 1);
}

#[test]
fn retention_is_parsed_by_mode() {
    let periodic =
        |text: &str| config(&format!("--auto-compaction-retention {text}")).auto_compaction;
    assert_eq!(periodic("5m"), AutoCompaction::Periodic(ms(300_000)));
    assert_eq!(periodic("2"), AutoCompaction::Periodic(ms(7_200_000)));
    assert_eq!(periodic("0"), AutoCompaction::Off);
    let revision = config("--auto-compaction-mode revision --auto-compaction-retention 1000");
    assert_eq!(revision.auto_compaction, AutoCompaction::Revision(1000));
}

#[test]
fn duration_in_revision_mode_starts_with_a_warning() {
    let mixed = config("--auto-compaction-mode revision --auto-compaction-retention 5m");
    let kept = AutoCompaction::Revision(300_000_000_000);
    assert_eq!(mixed.auto_compaction, kept);
    assert!(mixed.notes[0].contains("--auto-compaction-mode=periodic"));
    let off = config("--auto-compaction-mode revision --auto-compaction-retention 0s");
    assert_eq!(off.auto_compaction, AutoCompaction::Off);
}

#[test]
fn negative_intervals_mean_what_0_means() {
    for flag in [
        "grpc-keepalive-interval",
        "grpc-keepalive-min-time",
        "grpc-keepalive-timeout",
        "warning-apply-duration",
        "warning-unary-request-duration",
        "watch-progress-notify-interval",
    ] {
        let flags = |value| format!("{:?}", config(&format!("--{flag}={value}")).flags);
        assert_eq!(flags("-1s"), flags("0"), "{flag}");
    }
}

/// Generated start scripts pass empty values.
#[test]
fn empty_flag_values_use_defaults() {
    let c = config("--auto-compaction-retention= --discovery-srv= --discovery-fallback=proxy");
    assert_eq!(c.auto_compaction, AutoCompaction::Off);
    assert_eq!(config("--log-level=warning").log.level, Level::WARN);
    let c = config("--watch-progress-notify-interval=0 --warning-unary-request-duration=0");
    assert_eq!(c.flags.watch_progress_notify_interval, ms(600_000));
    assert_eq!(c.flags.warning_unary_request_duration, ms(300));
    config("--log-format=");
    let c = config("--listen-client-urls http://127.0.0.1:1 --advertise-client-urls=");
    assert_eq!(c.advertise_client_urls, c.listen_client_urls);
}

#[test]
fn discovery_flags_select_one_method() {
    assert!(config("--discovery-srv=").discovery.is_none());
    let c =
        config("--discovery-endpoints=h:1,https://i:2 --discovery-token=t --discovery-user=a:b");
    let Some(Discovery::Registry(registry)) = c.discovery else {
        panic!("{:?}", c.discovery);
    };
    let endpoints: Vec<&str> = registry.endpoints.iter().map(Url::as_str).collect();
    assert_eq!(endpoints, ["http://h:1", "https://i:2"]);
    assert_eq!(registry.user, Some(("a".to_owned(), "b".to_owned())));
    assert_eq!(c.flags.initial_cluster_token, "t");
}

#[test]
fn invalid_flags_give_one_line_error() {
    for (args, why) in [
        ("--discovery-token t", "both --discovery-token"),
        ("--discovery-endpoints h:1", "both --discovery-token"),
        (
            "--discovery-srv d --initial-cluster default=http://localhost:2380",
            "Choose one of",
        ),
        (
            "--discovery-token t --discovery-endpoints h:1,",
            "empty endpoints",
        ),
        ("--election-timeout 400", "at least 5 times"),
        ("--election-timeout 60000", "at most 50000"),
        ("--election-timeout abc", "--election-timeout: \"abc\""),
        ("--heartbeat-interval 0", "--heartbeat-interval is 0"),
        (
            "--initial-cluster-state maybe",
            "\"maybe\" is not one of new, existing",
        ),
        (
            "--auto-compaction-mode revision --auto-compaction-retention many",
            "number of revisions",
        ),
        (
            "--auto-compaction-retention soon",
            "\"soon\" is not a duration",
        ),
        ("--auto-compaction-mode x", "not one of periodic, revision"),
        (
            "--listen-client-urls http://127.0.0.1:1",
            "--advertise-client-urls is required",
        ),
        (
            "--listen-peer-urls http://name:1",
            "--listen-peer-urls: \"http://name:1\": give an IP",
        ),
        (
            "--listen-peer-urls http://127.0.0.1:2379",
            "already used by",
        ),
        (
            "--listen-metrics-urls http://127.0.0.1:2379",
            "already used by",
        ),
        ("--initial-cluster default=http://h:1", "make them the same"),
        (
            "--initial-cluster default=http://localhost:2380,b=http://localhost:2380",
            "two members have http://localhost:2380",
        ),
        (
            "--name a --initial-cluster b=http://localhost:2380",
            "does not name this member",
        ),
        ("--shards 0", "--shards"),
        ("--shards 1025", "--shards"),
        ("--cores x", "--cores"),
        ("help", "--help lists"),
        ("--unsafe-no-fsync=maybe", "--unsafe-no-fsync: "),
        ("--max-request-bytes 0", "give 1 to 67108864"),
        ("--log-level loud", "give debug, info"),
        ("--log-format xml", "not one of json, console"),
        ("--log-outputs default,stdout", "cannot be combined"),
        ("--enable-log-rotation", "exactly one file"),
        (
            "--enable-log-rotation --log-outputs /l --log-rotation-config-json {",
            "--log-rotation-config-json: ",
        ),
        ("--tuning-profile nosuch", "--tuning-profile"),
        (
            "--data-dir d --wal-dir ./d",
            "--wal-dir is the data directory",
        ),
        ("--name=", "must not be empty"),
        (
            "--quota-backend-bytes 1e9",
            "--quota-backend-bytes: \"1e9\"",
        ),
        ("--listen-client-urls ftp://a:1", "--listen-client-urls: "),
    ] {
        let error = try_parse(args).unwrap_err();
        assert!(error.contains(why), "{args}: {error}");
        assert!(!error.contains('\n'), "{args}: {error}");
    }
}

#[test]
fn generous_limits_are_capped() {
    let large = config("--max-request-bytes=104857600");
    assert_eq!(large.flags.max_request_bytes, 64 << 20);
    assert!(large.notes[0].contains("more than 67108864 bytes"));
    let many = config("--max-txn-ops=10000000000 --auth-token-ttl=10000000000").flags;
    assert_eq!([many.max_txn_ops, many.auth_token_ttl], [u32::MAX; 2]);
    let lasting = config("--self-signed-cert-validity=10000000000").flags;
    assert_eq!(lasting.tls.self_signed_cert_validity, u32::MAX);
    let long = config("--auto-compaction-mode=revision --auto-compaction-retention=10000000000");
    assert_eq!(
        long.auto_compaction,
        AutoCompaction::Revision(10_000_000_000)
    );
}

#[test]
fn pin_cores_flag_overrides_the_variable_of_the_units_drop_in() {
    for (when, pin) in [("always", PinCores::Always), ("never", PinCores::Never)] {
        let env = [("ETCD_PIN_CORES".to_owned(), "always".to_owned())];
        let parsed = parse(&[format!("--pin-cores={when}")], env.into_iter()).unwrap();
        assert!(matches!(parsed, Parsed::Run(config) if config.flags.pin_cores == pin));
    }
}

#[test]
fn error_names_the_environment_variable() {
    let env = [("ETCD_ELECTION_TIMEOUT".to_owned(), "abc".to_owned())];
    let error = parse(&[], env.into_iter()).unwrap_err();
    assert!(
        error.starts_with("ETCD_ELECTION_TIMEOUT: \"abc\""),
        "{error}"
    );
}

#[test]
fn help_and_version_output() {
    let text = |args| match try_parse(args).unwrap() {
        Parsed::Print(text) => text,
        other => panic!("{other:?}"),
    };
    for flag in ["--listen-client-urls", "--shards", "--tuning-profile"] {
        assert!(text("--help").contains(flag));
    }
    assert!(text("--help").contains("--pre-vote=false"));
    assert!(text("--help").contains("--unsafe-no-fsync[=<BOOL>]"));
    assert!(!text("--help").contains(" <BOOL>"));
    assert!(matches!(try_parse("--version"), Ok(Parsed::Version)));
    let version = super::version::page("unknown");
    assert!(version.starts_with("etcd Version: 3.7"), "{version}");
    assert!(version.contains(env!("CARGO_PKG_VERSION")));
}

#[test]
fn multiple_log_outputs_are_deduplicated() {
    let c = config("--log-outputs stdout,/tmp/x.log,stdout");
    assert_eq!(
        c.log.outputs,
        [LogOutput::Stdout, LogOutput::File("/tmp/x.log".into())]
    );
}

#[test]
fn tls_flags_are_validated() {
    let secure = "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://h:1";
    let error = |flags: &str| try_parse(&format!("{secure} {flags}")).unwrap_err();
    assert!(error("").contains("(--cert-file, --key-file) must be provided for client url"));
    assert!(error("--cert-file a").contains("must be set together"));
    assert!(error("--auto-tls --client-cert-file a").contains("must be set together"));
    assert!(error("--auto-tls --self-signed-cert-validity 0").contains("at least 1 year"));
    let twisted = "--auto-tls --tls-min-version TLS1.3";
    assert!(error(&format!("{twisted} --tls-max-version TLS1.2")).contains("is above"));
    assert!(error(&format!("{twisted} --cipher-suites X")).contains("only to TLS 1.2"));
    assert!(error("--auto-tls --tls-min-version TLS1.1").contains("TLS1.1"));
    let c = config(&format!(
        "{secure} --cert-file a --key-file b --trusted-ca-file c"
    ));
    assert!(c.client_tls.unwrap().asks_for_cert);
    let members = "--listen-peer-urls https://127.0.0.1:2";
    assert!(try_parse(members).unwrap_err().contains("--peer-auto-tls"));
    let named = "--peer-auto-tls --peer-cert-allowed-cn a --peer-cert-allowed-hostname b";
    assert!(
        try_parse(&format!("{members} {named}"))
            .unwrap_err()
            .contains("mutually exclusive")
    );
    assert!(error("--auto-tls --client-cert-auth").contains("give --trusted-ca-file"));
    for check in ["client-cert-auth", "trusted-ca-file c", "cert-allowed-cn a"] {
        let refusal = try_parse(&format!("{members} --peer-auto-tls --peer-{check}")).unwrap_err();
        assert!(refusal.contains("cannot verify"), "{refusal}");
    }
    let c = config(&format!("{members} --peer-auto-tls"));
    assert!(
        c.peer_tls
            .is_some_and(|tls| tls.checks_addresses && !tls.asks_for_cert)
    );
    let c = config("--cert-file a --key-file b");
    assert_eq!((c.client_tls, c.notes.len()), (None, 1));
}

#[test]
fn plain_urls_warn_of_unchecked_certificates_except_for_metrics() {
    let secure = "--cert-file a --key-file b --trusted-ca-file c --client-cert-auth \
                  --advertise-client-urls https://h:1 --listen-client-urls https://127.0.0.1:1";
    let kubeadm = config(&format!(
        "{secure} --listen-metrics-urls http://127.0.0.1:2381"
    ));
    assert_eq!(kubeadm.notes, [""; 0]);
    for plain in [",", " --listen-client-http-urls "] {
        let notes = config(&format!("{secure}{plain}http://127.0.0.1:2")).notes;
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].starts_with("http://127.0.0.1:2 does not use TLS"));
    }
}

#[test]
fn tuning_profile_is_loaded_at_parse_time() {
    let c = config("--tuning-profile spinning");
    assert_eq!(c.tuning.unwrap().name, "spinning");
}

#[test]
fn warnings_of_ignored_flags_keep_etcds_words() {
    for (flag, words) in [
        (
            "--bootstrap-defrag-threshold-megabytes=1",
            "Skipping defragmentation",
        ),
        ("--max-snapshots=1", "--max-snapshots is deprecated in 3.6"),
        ("--v2-deprecation=gone", "--v2-deprecation is deprecated"),
    ] {
        let notes = config(flag).notes;
        assert!(notes[0].contains(words), "{notes:?}");
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Valid sample command lines.
const LINES: [&str; 4] = [
    "--name n1 --data-dir d --listen-client-urls http://127.0.0.1:2379,http://[::1]:2379 \
     --advertise-client-urls http://10.0.0.1:2379",
    "--initial-cluster n1=http://10.0.0.1:2380 --name n1 --initial-cluster-token t \
     --initial-advertise-peer-urls http://10.0.0.1:2380",
    "--quota-backend-bytes 8589934592 --auto-compaction-mode periodic \
     --auto-compaction-retention 1h30m --max-txn-ops 128 --shards 4 --cores 2",
    "--grpc-keepalive-interval=1.5h --snapshot-count=5 --log-level=debug \
     --watch-progress-notify-interval=300ms",
];

#[test]
#[ignore = "tests/run release"]
fn mutated_command_lines_parse_or_give_one_line_error() {
    let mut random = testkit::random::Random(8);
    let mut followed = 0;
    for case in 0..4_000 {
        let mut words: Vec<String> = LINES[case % 4]
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        for _ in 0..=random.index(2) {
            let at = random.index(words.len());
            let changed = random.mutate(words[at].as_bytes());
            words[at] = String::from_utf8_lossy(&changed).into_owned();
        }
        match parse(&words, std::iter::empty()) {
            Ok(Parsed::Run(config)) => {
                followed += 1;
                assert!(!config.listen_client_urls.is_empty(), "{words:?}");
                let flags = config.flags;
                assert!(
                    flags.cores != Some(0) && flags.shards != Some(0),
                    "{words:?}"
                );
            }
            Ok(Parsed::Print(_) | Parsed::Version) => {}
            Err(error) => {
                let line = crate::fatal::Exit::BadConfig(error).line();
                assert!(!line.contains('\n'), "{line}");
            }
        }
    }
    assert!(followed > 100, "{followed}: too wild to test anything");
}

#[test]
#[ignore = "tests/run release"]
fn mutated_variables_parse_or_fail() {
    let good = [
        ("ETCD_NAME", "n1"),
        ("ETCD_ELECTION_TIMEOUT", "1000"),
        ("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:2379"),
        ("ETCD_AUTO_COMPACTION_RETENTION", "5m"),
    ];
    let mut random = testkit::random::Random(9);
    for _ in 0..2_000 {
        let env: Vec<(String, String)> = good
            .iter()
            .map(|(name, value)| {
                let value = match random.index(3) {
                    0 => random.mutate(value.as_bytes()),
                    _ => value.as_bytes().to_vec(),
                };
                let value = String::from_utf8_lossy(&value).into_owned();
                ((*name).to_owned(), value)
            })
            .collect();
        if let Ok(Parsed::Run(config)) = parse(&[], env.clone().into_iter()) {
            assert!(!config.flags.name.is_empty(), "{env:?}");
        }
    }
}
