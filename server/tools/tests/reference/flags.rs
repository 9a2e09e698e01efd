//! The tables of flags: those of `--help`, and those of etcd that are ignored or refused.

use clap::{Arg, CommandFactory};
use server::config::known::{KNOWN, Treatment};
use server::config::{self, Flags, Parsed};

use crate::page::{Tables, markdown};

#[test]
fn the_manuals_page_of_flags_is_current() {
    let mut tables = Tables::default();
    for arg in Flags::command().get_arguments() {
        let (meaning, default) = meaning_and_default(arg);
        let cells = [
            ("flag", &*usage(arg)),
            ("default", &default),
            ("meaning", &meaning),
        ];
        let heading = arg
            .get_help_heading()
            .expect("each flag has a help_heading");
        tables.add(heading, &cells);
    }
    for known in KNOWN {
        let (heading, why) = match known.treatment {
            Treatment::Ignored(why) => ("Flags of etcd that change nothing", why),
            Treatment::Refused(why) => ("Flags of etcd that are refused", why),
        };
        let cells = [
            ("flag", &*format!("`--{}`", known.name)),
            ("etcd's default", &value(known.default)),
            ("reason", &markdown(why)),
        ];
        tables.add(heading, &cells);
    }
    tables.check("docs/reference/flags.md");
}

/// clap does not know these values, so the help texts spell them out.
#[test]
fn stated_defaults_are_in_effect() {
    let Ok(Parsed::Run(config)) = config::parse(&[], std::iter::empty()) else {
        panic!("no flag is required");
    };
    let quota_gib = config.quota_bytes.unwrap() as f64 / f64::from(1 << 30);
    let timing = config.timing.unwrap_or_default();
    let streams = server::grpc::Limits::for_request_bytes(1).streams_max;
    let command = Flags::command();
    for (name, in_effect) in [
        ("quota-backend-bytes", format!(" {quota_gib} GiB")),
        ("max-concurrent-streams", format!(" {streams}")),
        ("heartbeat-interval", value(timing.heartbeat_interval_ms)),
        ("election-timeout", value(timing.election_timeout_ms)),
        ("listen-client-urls", value(&config.listen_client_urls[0])),
        (
            "advertise-client-urls",
            value(&config.advertise_client_urls[0]),
        ),
    ] {
        let mut args = command.get_arguments();
        let arg = args.find(|it| it.get_long() == Some(name)).unwrap();
        let (_, stated) = meaning_and_default(arg);
        assert!(
            stated.ends_with(&in_effect),
            "--{name}: {stated}, but {in_effect}"
        );
    }
}

fn usage(arg: &Arg) -> String {
    let name = arg.get_long().unwrap();
    match arg.get_value_names().unwrap()[0].as_str() {
        "BOOL" => format!("`--{name}`"),
        value => format!("`--{name} {value}`"),
    }
}

fn meaning_and_default(arg: &Arg) -> (String, String) {
    let help = arg
        .get_help()
        .expect("each flag has a doc comment")
        .to_string();
    let declared = arg.get_default_values().first();
    let declared = declared.map_or("", |it| it.to_str().unwrap());
    let Some((meaning, stated)) = help.split_once(" [default: ") else {
        return (markdown(&help) + ".", value(declared));
    };
    let stated = stated.strip_suffix(']').expect("the default comes last");
    let default = match declared {
        "" if stated.contains(' ') => markdown(stated),
        "" => value(stated),
        _ => match stated.strip_prefix(&format!("{declared}, ")) {
            Some(explanation) => format!("`{declared}`, {explanation}"),
            None => panic!("the default of {} is {declared}, not {stated}", usage(arg)),
        },
    };
    (markdown(meaning) + ".", default)
}

fn value(value: impl ToString) -> String {
    match value.to_string().as_str() {
        "" => "none".to_owned(),
        text => format!("`{text}`"),
    }
}
