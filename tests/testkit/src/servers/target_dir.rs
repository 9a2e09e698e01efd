//! Locates Cargo's target directory, which holds the tests' downloads, builds and data.

use std::path::PathBuf;

/// Finds the running program's target directory by Cargo's marker files. Checks two, since Cargo
/// writes the first only into a directory that it created.
pub fn target_dir() -> Option<PathBuf> {
    let exe = std::env::current_exe().ok()?;
    let marks = ["CACHEDIR.TAG", ".rustc_info.json"];
    exe.ancestors()
        .find(|dir| marks.iter().any(|mark| dir.join(mark).exists()))
        .map(PathBuf::from)
}
