//! Tests that command-line parsing matches Go's flag package and etcd.
#![allow(clippy::unwrap_used)]

use super::{Request, Settings, read};

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn vars(pairs: &[(&str, &str)]) -> impl Iterator<Item = (String, String)> {
    let owned: Vec<_> = pairs
        .iter()
        .map(|(k, v)| (k.to_string(), v.to_string()))
        .collect();
    owned.into_iter()
}

fn settings(args: &str, env: &[(&str, &str)]) -> Settings {
    match read(&words(args), vars(env)).unwrap() {
        Request::Run(settings) => settings,
        other => panic!("{other:?}"),
    }
}

fn error(args: &str) -> String {
    read(&words(args), vars(&[])).unwrap_err()
}

#[test]
fn flag_syntaxes_are_equivalent() {
    for args in [
        "--name n1",
        "-name n1",
        "--name=n1",
        "-name=n1",
        "-name x --name n1",
    ] {
        let settings = settings(args, &[]);
        assert_eq!(settings.values["name"].value, "n1", "{args}");
    }
    assert_eq!(settings("--name=a=b", &[]).values["name"].value, "a=b");
    assert_eq!(settings("--name --odd", &[]).values["name"].value, "--odd");
}

#[test]
fn flag_and_variable_conflict_unless_variable_is_empty() {
    let env = [
        ("ETCD_NAME", "fromenv"),
        ("ETCD_DATA_DIR", ""),
        ("PATH", "/bin"),
    ];
    let only_env = settings("", &env);
    assert_eq!(only_env.values["name"].value, "fromenv");
    assert_eq!(only_env.origin("name"), "ETCD_NAME");
    assert!(!only_env.values.contains_key("data-dir"));
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let args = ["--name".to_owned(), "flag".to_owned()];
    let error = read(&args, env.into_iter()).unwrap_err();
    assert!(
        error.contains("--name and the environment variable ETCD_NAME"),
        "{error}"
    );
    // A trailing `--` is not a positional argument.
    assert_eq!(settings("--name n --", &[]).values["name"].value, "n");
}

/// Scripts produce these when a shell variable is unset.
#[test]
fn empty_url_flags_use_default() {
    let given = settings("--listen-peer-urls= --listen-metrics-urls= --name=n", &[]);
    assert_eq!(given.values.keys().collect::<Vec<_>>(), ["name"]);
}

#[test]
fn unknown_variable_only_warns() {
    let settings = settings("", &[("ETCD_PORT_2379_TCP", "tcp://10.0.0.1:2379")]);
    assert!(settings.values.is_empty());
    assert!(settings.notes[0].contains("ETCD_PORT_2379_TCP"));
}

#[test]
fn unknown_flags_and_positionals_are_reported() {
    for (args, why) in [
        ("--nmae x", "unknown flag --nmae"),
        ("name", "\"name\" is not a flag"),
        ("--name x y", "\"y\" is not a flag"),
        ("--name", "--name needs a value"),
        ("--pre-vote false", "is not a flag; write --pre-vote=false"),
        ("--unsafe-no-fsync 0", "write --unsafe-no-fsync=0"),
        ("--pre-vote --name x false", "--help lists them"),
        ("-- x", "\"x\" is not a flag"),
        ("---name x", "bad flag syntax"),
        ("--=x", "bad flag syntax"),
        ("--experimental-name x", "unknown flag --experimental-name"),
    ] {
        let error = error(args);
        assert!(
            error.contains(why) && !error.contains('\n'),
            "{args}: {error}"
        );
    }
}

#[test]
fn unsupported_flags_differ_from_unknown_flags() {
    assert!(error("--logger capnslog").contains("is not supported"));
    assert!(error("--enable-distributed-tracing=maybe").contains("true or false"));
}

#[test]
fn ignored_flags_warn_unless_default() {
    let quiet = settings(
        "--discovery-fallback=exit --enable-distributed-tracing=false --pre-vote --max-wals 5",
        &[],
    );
    assert_eq!(quiet, Settings::default());
    let noted = settings("--max-wals 9 --pre-vote=false --enable-pprof", &[]);
    assert_eq!(noted.notes.len(), 3, "{:?}", noted.notes);
    assert!(noted.values.is_empty());
    assert_eq!(settings("--snapshot-count 10000", &[]).notes.len(), 0);
    let noted = settings("--snapshot-count 100", &[]).notes;
    assert!(noted[0].contains("log size"), "{noted:?}");
}

#[test]
fn help_and_version_take_precedence() {
    for args in ["-h", "--help", "-help", "--name x --help"] {
        assert_eq!(read(&words(args), vars(&[])).unwrap(), Request::Help);
    }
    assert_eq!(
        read(&words("--version"), vars(&[])).unwrap(),
        Request::Version
    );
    assert!(matches!(
        read(&words("--version=false"), vars(&[])).unwrap(),
        Request::Run(_)
    ));
}
