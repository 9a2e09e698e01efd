//! What the subcommands share: parsing their arguments, and printing.

use std::io::{IsTerminal, Write};

use clap::error::ErrorKind;
use clap::{Arg, Command, Parser};
use client::Options;
use console::Term;
use server::fatal::Exit;

/// The connection options that variables set, with etcdctl's names where it has the option.
const VARIABLES: [(&str, &str); 10] = [
    ("endpoints", "ETCDCTL_ENDPOINTS"),
    ("cacert", "ETCDCTL_CACERT"),
    ("cert", "ETCDCTL_CERT"),
    ("key", "ETCDCTL_KEY"),
    (
        "insecure_skip_tls_verify",
        "ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
    ),
    ("insecure_transport", "ETCDCTL_INSECURE_TRANSPORT"),
    ("user", "ETCDCTL_USER"),
    ("password", "ETCDCTL_PASSWORD"),
    ("password_from_file", "STOA_PASSWORD_FILE"),
    ("dial_timeout", "ETCDCTL_DIAL_TIMEOUT"),
];

/// Parses `args`, which begin with the subcommand's name. `None` if its help was printed instead.
pub fn parse<T: Parser>(args: &[String]) -> Result<Option<T>, Exit> {
    let matches = with_variables(T::command()).try_get_matches_from(args);
    match matches.and_then(|matches| T::from_arg_matches(&matches)) {
        Ok(parsed) => Ok(Some(parsed)),
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            print(&error.to_string());
            Ok(None)
        }
        Err(error) => Err(Exit::BadConfig(one_line(&error, &T::command()))),
    }
}

/// On a terminal, asks for the password of a user who has none. Call it before signals are blocked.
pub fn ask_password(options: &mut Options) {
    let terminal = Term::stderr();
    let can_ask = terminal.is_term() && std::io::stdin().is_terminal();
    if let Some(user) = options
        .user
        .as_ref()
        .filter(|_| can_ask && options.login().is_err())
    {
        let _ = write!(
            &terminal,
            "Password of {user} at {}: ",
            options.endpoints.join(",")
        );
        options.password = terminal.read_secure_line().ok();
    }
}

/// Writes to stdout, ignoring errors such as a closed pipe.
pub fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn with_variables(command: Command) -> Command {
    // As in etcdctl, an empty variable is not set.
    let is_empty = |name| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let named = |arg: Arg| match VARIABLES.iter().find(|(id, _)| arg.get_id() == id) {
        Some((_, name)) if !is_empty(name) => arg.env(name).hide_env_values(true),
        _ => arg,
    };
    command.mut_args(named).mut_subcommands(with_variables)
}

/// Reduces clap's error to one line, without the usage text.
fn one_line(error: &clap::Error, command: &Command) -> String {
    let text = error.to_string();
    let lines = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.is_empty());
    let mut text = lines.collect::<Vec<_>>().join(" ");
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
        let names: Vec<_> = shown.map(Command::get_name).collect();
        text = format!("missing subcommand: `{}`", names.join("` or `"));
    }
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    format!("{text}; see `{} --help`", command.get_name())
}
