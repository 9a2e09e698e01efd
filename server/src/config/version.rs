//! The etcd version that this server reports, and its own version. Used by `--version`, `/version`,
//! the Status RPC and `/metrics`.

use std::sync::LazyLock;

use engine::level;

/// The etcd version reported to clients. Kubernetes enables features based on it.
pub const ETCD: &str = "3.7.5";

pub const OWN: &str = env!("CARGO_PKG_VERSION");

/// The release of this process. Debug builds can pose as another one, for tests.
pub struct Release {
    /// See [`engine::level`].
    pub level: u16,
    /// The etcd version to report.
    pub etcd: String,
}

pub static RELEASE: LazyLock<Release> = LazyLock::new(|| {
    #[cfg(debug_assertions)]
    if let Ok(Ok(level)) = std::env::var("STOA_PLAYED_LEVEL").map(|it| it.parse::<u16>()) {
        let etcd = of_level(level);
        return Release { level, etcd };
    }
    Release {
        level: level::LEVEL,
        etcd: ETCD.to_owned(),
    }
});

/// Formats a level as an etcd cluster version.
pub fn of_level(level: u16) -> String {
    format!("3.{}.0", level::minor_version(level))
}

/// The output of `--version`. The first line matches etcd's because scripts parse it.
pub fn page(commit: &str) -> String {
    let (os, arch) = (std::env::consts::OS, std::env::consts::ARCH);
    format!("etcd Version: {ETCD}\nStoa Version: {OWN}\nGit SHA: {commit}\nOS/Arch: {os}/{arch}\n")
}
