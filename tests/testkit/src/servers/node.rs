//! Locates the `stoa` and `stoa-loadgen` binaries.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Returns `STOA_BIN`, or else the `stoa` in the running executable's target directory, building it
/// if it is missing or may be stale.
pub fn stoa() -> io::Result<PathBuf> {
    crate::watchdog::arm();
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    FOUND
        .get_or_init(|| find("STOA_BIN", "stoa", "stoa").map_err(|e| e.to_string()))
        .clone()
        .map_err(io::Error::other)
}

/// The `stoa-loadgen` executable: `STOA_LOADGEN_BIN`, else as [`stoa`].
pub fn loadgen() -> io::Result<PathBuf> {
    crate::watchdog::arm();
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    FOUND
        .get_or_init(|| {
            find("STOA_LOADGEN_BIN", "stoa-loadgen", "stoa-loadgen").map_err(|e| e.to_string())
        })
        .clone()
        .map_err(io::Error::other)
}

fn find(variable: &str, package: &str, name: &str) -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return Path::new(&path).canonicalize();
    }
    let exe = std::env::current_exe()?;
    // A test is <profile>/build/<package>/<hash>/out/<name>, and a program <profile>/<name>.
    let is_test = exe.parent().is_some_and(|dir| dir.ends_with("out"));
    let profile = exe
        .ancestors()
        .nth(if is_test { 5 } else { 1 })
        .ok_or_else(|| io::Error::other("the running executable has no directory"))?;
    let binary = profile.join(name);
    // Always build under `cargo test`, to avoid testing a stale binary.
    if !binary.exists() || std::env::var_os("CARGO").is_some() {
        build(profile, package, name)?;
    }
    binary.canonicalize().map_err(|e| {
        io::Error::new(
            e.kind(),
            format!("{}: {e} (set {variable})", binary.display()),
        )
    })
}

fn build(profile: &Path, package: &str, name: &str) -> io::Result<()> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    if profile.file_name().is_some_and(|n| n == "release") {
        cargo.args(["build", "--release", "-p", package, "--bin", name]);
    } else {
        // Reuse the `cargo test --workspace` build. Building the package alone would resolve
        // different features and recompile half its dependencies.
        cargo.args(["test", "--workspace", "--no-run", "--test", "binary"]);
    }
    if let Some(target) = profile.parent() {
        cargo.arg("--target-dir").arg(target);
    }
    // Cargo's variables for the package under test, and the one that `tests/timed` sets, would make
    // build scripts that read them run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "RUSTC_BOOTSTRAP"]
            .iter()
            .any(|of| text.starts_with(of))
        {
            cargo.env_remove(name);
        }
    }
    let status = cargo.status()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("building {name}: {status}")))
}
