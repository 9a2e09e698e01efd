//! `--generate-docs DIRECTORY`: writes a program's manual pages and shell completions.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

const FLAG: &str = "--generate-docs";

/// Writes the files if the command line asks for them. `None` if it does not.
pub fn run(command: fn() -> Command) -> Option<Result<(), String>> {
    let mut args = std::env::args_os().skip(1);
    args.next().filter(|first| first == FLAG)?;
    Some(match (args.next(), args.next()) {
        (Some(share), None) if !matches!(share.as_encoded_bytes(), [] | [b'-', ..]) => {
            write(command(), share.as_ref())
                .map_err(|error| format!("{FLAG} {}: {error}", share.display()))
        }
        _ => Err(format!(
            "{FLAG} takes one directory, such as /usr/local/share"
        )),
    })
}

fn write(command: Command, share: &Path) -> io::Result<()> {
    let name = command.get_name().to_owned();
    let mut command = command.disable_help_subcommand(true);
    for (shell, directory, file) in [
        (Shell::Bash, "bash-completion/completions", name.clone()),
        (Shell::Zsh, "zsh/site-functions", format!("_{name}")),
        (
            Shell::Fish,
            "fish/vendor_completions.d",
            format!("{name}.fish"),
        ),
    ] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command, &name, &mut script);
        // For bash, clap_complete 4.6 escapes a hyphen in the program's name in two ways, and then
        // completes nothing after a subcommand.
        let script = String::from_utf8_lossy(&script)
            .replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"));
        fs::create_dir_all(share.join(directory))?;
        fs::write(share.join(directory).join(file), script)?;
    }
    let pages = share.join("man/man1");
    fs::create_dir_all(&pages)?;
    write_pages(&command, &pages)
}

fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    let source = concat!("Stoa ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone())
        .source(source)
        .generate_to(directory)?;
    let mut shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    shown.try_for_each(|it| write_pages(it, directory))
}
