//! Saving and restoring snapshots with etcd's own tools and with `stoa`. For the cases `snapshot`
//! and the command `snapshot_bars`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use testkit::peer;
use testkit::target::Target;

/// The version of etcd whose files Stoa writes.
pub const LEVEL: &str = "3.7";

/// Finds etcdctl, etcdutl and etcd of this version.
///
/// # Panics
/// If one is not installed.
pub fn tools(version: &str) -> [PathBuf; 3] {
    ["etcdctl", "etcdutl", "etcd"].map(|name| peer::require(name, version).path)
}

pub fn command(program: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.env("ETCDCTL_API", "3").args(args);
    command
}

/// A command's stdout followed by its stderr.
pub fn text(out: &Output) -> String {
    let (text, errors) = (&out.stdout, &out.stderr);
    String::from_utf8_lossy(text).into_owned() + &String::from_utf8_lossy(errors)
}

/// Runs a command and returns its stdout, or an error if it fails.
pub fn said(mut command: Command) -> io::Result<String> {
    let out = command.output()?;
    if !out.status.success() {
        return Err(io::Error::other(format!("{command:?}: {}", text(&out))));
    }
    String::from_utf8(out.stdout).map_err(io::Error::other)
}

/// Builds an `etcdctl snapshot save` command that writes to `file`.
pub fn save_command(target: &Target, etcdctl: &Path, file: &Path) -> Command {
    let mut command = command(etcdctl, &["--endpoints", &target.endpoint()]);
    command.args(["snapshot", "save"]).arg(file);
    command
}

/// Like [`default_restore_command`], but Stoa keeps the revisions as etcd does, unless `more` bumps
/// them.
pub fn restore_command(target: &Target, program: &Path, file: &Path, more: &[&str]) -> Command {
    let mut command = default_restore_command(target, program, file, more);
    let is_etcd = program.ends_with("etcdutl") || program.ends_with("etcdctl");
    if !is_etcd && !more.contains(&"--mark-compacted") {
        command.arg("--keep-revisions");
    }
    command
}

/// `snapshot restore` of `etcdutl` or `stoa`, into the data directory of a server that was
/// prepared and never started.
pub fn default_restore_command(
    target: &Target,
    program: &Path,
    file: &Path,
    more: &[&str],
) -> Command {
    let server = target.command();
    let args: Vec<_> = server.get_args().collect();
    let mut command = command(program, &["snapshot", "restore"]);
    command.arg(file);
    for name in [
        "--name",
        "--data-dir",
        "--initial-cluster",
        "--initial-advertise-peer-urls",
    ] {
        let pairs = args.windows(2).filter(|pair| pair[0] == name);
        command.args(pairs.flatten());
    }
    command.args(more);
    command
}
