//! Tests that old names work as flags, as variables and as keys of the file.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use tracing::Level;

use super::GRADUATED;
use crate::config::known;
use crate::config::tests::{checks, config};
use crate::config::{Config, LogOutput, Parsed, parse};

fn run(args: &[String], env: Option<(String, String)>) -> Result<Config, String> {
    match parse(args, env.into_iter())? {
        Parsed::Run(config) => Ok(*config),
        other => panic!("{other:?}"),
    }
}

/// The results of giving the setting as a flag, a variable and a key.
fn in_each_form(name: &str, value: &str) -> [Result<Config, String>; 3] {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{name}: {value}")).unwrap();
    let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
    [
        run(&[format!("--{name}={value}")], None),
        run(&[], Some((variable, value.to_owned()))),
        run(&[format!("--config-file={}", file.path().display())], None),
    ]
}

#[test]
fn an_old_name_works_as_its_successor_with_a_warning() {
    let check = |name, value, has_effect: fn(&Config) -> bool| {
        for config in in_each_form(name, value).map(Result::unwrap) {
            assert!(has_effect(&config), "{name}");
            let note = &config.notes[0];
            assert!(
                note.contains("is an old name") || note.contains("is obsolete"),
                "{note}"
            );
        }
    };
    check("experimental-watch-progress-notify-interval", "5s", |it| {
        it.flags.watch_progress_notify_interval == Duration::from_secs(5)
    });
    check(
        "experimental-peer-skip-client-san-verification",
        "true",
        |it| it.flags.peer_tls.peer_skip_client_san_verification,
    );
    check("debug", "true", |it| it.log.level == Level::DEBUG);
    check("debug", "false", |it| it.log.level == Level::INFO);
    check("log-output", "stdout", |it| {
        it.log.outputs == [LogOutput::Stdout]
    });
    check("experimental-initial-corrupt-check", "true", |it| {
        checks(it).is_initial
    });
    check("experimental-corrupt-check-time", "0", |it| {
        checks(it).periodic.is_none()
    });
    check("experimental-compact-hash-check-enabled", "true", |it| {
        checks(it).compaction == Some(Duration::from_secs(60))
    });
    check("experimental-enable-lease-checkpoint", "true", |it| {
        it.flags.feature_gates.is_on("LeaseCheckpoint")
    });
    check("experimental-enable-distributed-tracing", "true", |it| {
        it.notes[1].contains("no spans are exported")
    });
    check("enable-v2", "true", |_| true);
    check("proxy", "off", |_| true);
    assert!(GRADUATED.iter().all(|flag| known::kind(flag).is_some()));
}

#[test]
fn the_warning_about_an_ignored_gate_names_the_new_flag() {
    let notes = config("--experimental-stop-grpc-service-on-defrag=true").notes;
    let warning = "--feature-gates=StopGRPCServiceOnDefrag=true has no effect";
    let is_warning = |it: &String| it.starts_with(warning);
    assert!(notes.iter().any(is_warning), "{notes:?}");
}

#[test]
fn new_flag_overrides_old_name() {
    let both = config("--max-learners=2 --experimental-max-learners=3");
    assert_eq!(both.flags.max_learners, 2);
    assert!(both.notes[0].contains("is ignored"), "{:?}", both.notes);
    config("--experimental-enable-lease-checkpoint-persist --feature-gates=LeaseCheckpoint=true");
}

#[test]
fn an_old_setting_that_cannot_be_honoured_is_refused() {
    for (name, value, why) in [
        ("proxy", "on", "stoa gateway start"),
        ("discovery", "https://d.test/1", "--initial-cluster"),
        ("enable-v2", "maybe", "true or false"),
        ("experimental-corrupt-check-time", "soon", "not a duration"),
        (
            "experimental-enable-lease-checkpoint-persist",
            "true",
            "needs LeaseCheckpoint",
        ),
    ] {
        for error in in_each_form(name, value).map(Result::unwrap_err) {
            assert!(error.contains(why), "{name}: {error}");
        }
    }
    config("--discovery=https://d.test/1 --initial-cluster=default=http://localhost:2380");
}
