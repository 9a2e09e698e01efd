//! Every flag of etcd since 3.4 is accepted, rejected with a specific error, or reported as having
//! no effect. An etcd start script therefore works, or the error shows what to change.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use testkit::client::{Client, create, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Target};
use testkit::{node, peer};

/// Extracts the flags from etcd's `--help`.
fn flags(help: &str) -> Vec<&str> {
    let lines = help.lines().filter_map(|line| line.strip_prefix("  --"));
    lines
        .map(|line| line.split_whitespace().next().unwrap())
        .collect()
}

/// Returns a command's stdout and stderr.
fn said(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let [out, err] = [&out.stdout, &out.stderr].map(|text| String::from_utf8_lossy(text));
    format!("{out}{err}")
}

/// Whether Stoa takes `args` and `env`. It is stopped by a mistake that it finds after all others.
fn takes(args: &[&str], env: &[(&str, &str)]) -> bool {
    let mut stoa = Command::new(node::stoa().unwrap());
    stoa.args(args).envs(env.iter().copied());
    said(stoa.arg("--auto-compaction-retention=last")).contains("last")
}

#[test]
#[ignore = "tests/run compat"]
fn every_flag_of_etcd_is_known() {
    let etcds = peer::etcds();
    let helps = etcds
        .iter()
        .map(|it| said(Command::new(&it.path).arg("--help")));
    let helps: String = helps.collect();
    let flags: std::collections::BTreeSet<&str> = flags(&helps).into_iter().collect();
    assert!(flags.len() > 80, "{helps}");
    for flag in flags {
        // Most flags reject an empty value, but none may be reported as unknown.
        let line = [format!("--{flag}="), "--no-such-flag".to_owned()];
        let ours = said(Command::new(node::stoa().unwrap()).args(&line));
        if ours.contains(&format!("--{flag}")) && flag != "version" {
            // etcd's help has names that it does not take.
            for etcd in &etcds {
                let theirs = said(Command::new(&etcd.path).args(&line));
                assert!(
                    theirs.contains(&format!("not defined: -{flag}\n")),
                    "{ours}"
                );
            }
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_value_that_etcd_cannot_parse_is_refused() {
    let etcd = peer::reference("etcd");
    let help = said(Command::new(&etcd.path).arg("--help"));
    let all = flags(&help).into_iter().chain(["discovery-fallback"]);
    let all = all.map(|flag| format!("--{flag}=banana"));
    let is_refused = |arg: &String| {
        said(Command::new(&etcd.path).args([arg, "--version"])).starts_with("invalid ")
    };
    let refused: Vec<String> = all.filter(is_refused).collect();
    assert!(refused.len() > 40, "{refused:?}");
    let taken: Vec<&String> = refused.iter().filter(|arg| takes(&[arg], &[])).collect();
    assert!(taken.is_empty(), "{taken:?}");
}

#[test]
#[ignore = "tests/run system"]
fn misspelt_security_variable_fails_startup() {
    for name in [
        "ETCD_TRUSTED_CAFILE",
        "ETCD_CLIENT_CERTS_AUTH",
        "ETCD_peer_crl_file",
    ] {
        assert!(!takes(&[], &[(name, "1")]), "{name}");
    }
    // Scripts and clients set these.
    for name in ["ETCD_CA_FILE", "ETCD_CLIENT_CRT_FILE", "ETCD_ROOT_PASSWORD"] {
        assert!(takes(&[], &[(name, "1")]), "{name}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn flags_of_older_etcd_are_accepted() {
    let old = [
        "--experimental-initial-corrupt-check",
        "--experimental-watch-progress-notify-interval=100ms",
        "--enable-v2=false",
        "--v2-deprecation=not-yet",
        "--disable-log-sampling",
    ];
    let target = Target::start(Kind::Stoa(1), &old).unwrap();
    let log = target.process().log_text();
    assert!(
        log.contains("read as --watch-progress-notify-interval"),
        "{log}"
    );
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let (mut requests, mut responses) = client.watch().await.unwrap();
        let watch = pb::WatchCreateRequest {
            key: "a".into(),
            progress_notify: true,
            ..Default::default()
        };
        requests.send(&create(watch)).unwrap();
        for is_created in [true, false] {
            let response = responses.next_within(WAIT_TIMEOUT).await.unwrap();
            assert_eq!(response.unwrap().created, is_created);
        }
    });
}
