//! Locates the real etcd and its tools, which tests and benchmarks use as the reference.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::env::number;
use crate::target_dir::target_dir;

/// One program found on this machine and the version it reports.
#[derive(Clone, Debug)]
pub struct Tool {
    /// The real executable (never a wrapper script, which would hide the pid).
    pub path: PathBuf,
    pub version: String,
}

impl Tool {
    /// Whether it is of this version or a later one.
    pub fn is_at_least(&self, version: [u64; 3]) -> bool {
        parts(&self.version) >= version.to_vec()
    }
}

/// The releases that tests compare with, newest first. The first is the reference.
pub const RELEASES: [&str; 3] = ["3.7", "3.5", "3.4"];

/// Whether tests include the old releases, and repeat their scenarios on etcd. `tests/run` turns
/// this off with `STOA_EVERY_ETCD=0`, unless it runs the release tier.
pub fn is_thorough() -> bool {
    number("STOA_EVERY_ETCD", 1) != 0
}

/// [`RELEASES`] if [`is_thorough`], else only the reference.
pub fn releases() -> Vec<&'static str> {
    let count = if is_thorough() { RELEASES.len() } else { 1 };
    RELEASES[..count].to_vec()
}

/// The newest etcd that is installed, of any release.
pub fn etcd() -> Option<Tool> {
    installed("etcd").into_iter().next()
}

/// Finds `etcd`, `etcdctl` or `etcdutl` whose version starts with `release`.
///
/// # Errors
/// If it is not installed. The error says how to get it.
pub fn find(name: &str, release: &str) -> io::Result<Tool> {
    let mut all = installed(name).into_iter();
    let found = all.find(|tool| tool.version.starts_with(release));
    found.ok_or_else(|| {
        let remedy = match release.starts_with("3.4") {
            true => "install Debian 12's packages etcd-server and etcd-client",
            false => "run tests/peer/build",
        };
        let text = format!("{name} {release} not found: {remedy}");
        io::Error::new(io::ErrorKind::NotFound, text)
    })
}

/// As [`find`], for tests.
///
/// # Panics
/// If the program is not installed.
pub fn require(name: &str, release: &str) -> Tool {
    find(name, release).unwrap_or_else(|missing| panic!("{missing}"))
}

/// The program `name` of the reference release.
///
/// # Panics
/// If it is not installed.
pub fn reference(name: &str) -> Tool {
    require(name, RELEASES[0])
}

/// An etcd of each of the [`releases`], newest first.
///
/// # Panics
/// If one is not installed.
pub fn etcds() -> Vec<Tool> {
    releases().iter().map(|it| require("etcd", it)).collect()
}

/// As [`etcds`], for etcdctl.
pub fn etcdctls() -> Vec<Tool> {
    releases().iter().map(|it| require("etcdctl", it)).collect()
}

/// The etcd at `path`.
pub fn etcd_at(path: &Path) -> Result<Tool, String> {
    let shown = path.display();
    let path = path.canonicalize().map_err(|e| format!("{shown}: {e}"))?;
    if !is_elf(&path) {
        return Err(format!(
            "{shown} is not a binary: give the path of etcd itself, not of a wrapper script"
        ));
    }
    tool(&path, &["--version"])
        .ok_or_else(|| format!("{shown} is not etcd: --version prints no version"))
}

/// Every version of a program that `tests/peer/build` built or that is on the PATH, newest first.
/// `STOA_PEER_ETCD` names the only etcd. Cached, since every server start calls this.
fn installed(name: &str) -> Vec<Tool> {
    crate::watchdog::arm();
    static FOUND: Mutex<BTreeMap<String, Vec<Tool>>> = Mutex::new(BTreeMap::new());
    let mut found = FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    let known = found.entry(name.to_owned());
    known.or_insert_with(|| search(name)).clone()
}

fn search(name: &str) -> Vec<Tool> {
    let is_server = name == "etcd";
    let version_args = &[if is_server { "--version" } else { "version" }];
    if is_server && let Some(path) = std::env::var_os("STOA_PEER_ETCD") {
        return tool(Path::new(&path), version_args).into_iter().collect();
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let built = built().into_iter();
    let dirs = built.flat_map(|dir| [dir.join("etcd-3.5"), dir]);
    let dirs = dirs.chain(std::env::split_paths(&path));
    let dirs = dirs.chain(["/usr/bin".into()]);
    let candidates: Vec<PathBuf> = dirs.map(|dir| dir.join(name)).collect();
    let mut tools: Vec<Tool> = Vec::new();
    for path in candidates
        .iter()
        .filter_map(|p| p.canonicalize().ok())
        .filter(|p| is_elf(p))
    {
        if !tools.iter().any(|t| t.path == path) {
            tools.extend(tool(&path, version_args));
        }
    }
    tools.sort_by_key(|t| std::cmp::Reverse(parts(&t.version)));
    tools.dedup_by(|a, b| a.version == b.version);
    tools
}

/// Where `tests/peer/build` puts etcd, its tools and h2spec: in the target directory.
pub fn built() -> Option<PathBuf> {
    Some(target_dir()?.join("peer"))
}

fn tool(path: &Path, version_args: &[&str]) -> Option<Tool> {
    let out = Command::new(path)
        .env("ETCDCTL_API", "3")
        .args(version_args)
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    let version = text.lines().find_map(|l| {
        let lower = l.to_lowercase();
        let at = lower.find("version:")?;
        Some(l.get(at + "version:".len()..)?.trim().to_owned())
    })?;
    Some(Tool {
        path: path.to_owned(),
        version,
    })
}

fn is_elf(path: &Path) -> bool {
    use io::Read;
    let mut magic = [0u8; 4];
    std::fs::File::open(path)
        .and_then(|mut f| f.read_exact(&mut magic))
        .is_ok()
        && magic == *b"\x7fELF"
}

/// Parses a version into numbers, so that 3.10 sorts after 3.9.
fn parts(version: &str) -> Vec<u64> {
    version
        .trim()
        .split(['.', '-'])
        .map(|p| p.parse().unwrap_or(0))
        .collect()
}
