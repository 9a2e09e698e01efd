//! Names the commit being built, for `--version`.
//!
//! A build script would recompile its package's library after every commit. This macro recompiles
//! only the crate that expands it, so use it in `main.rs` alone.

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// `git archive` replaces the placeholder in this file with the commit.
const ARCHIVED: &str = include_str!("../archived");

/// Expands to the first 12 digits of the commit's hash, or to `"unknown"`.
#[proc_macro]
pub fn hash(_: TokenStream) -> TokenStream {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (hash, files) = match ARCHIVED.starts_with('$') {
        true => (git(&root, &["rev-parse", "HEAD"]), head_files(&root)),
        false => (Some(ARCHIVED.to_owned()), Vec::new()),
    };
    let hash = hash.as_ref().and_then(|hash| hash.get(..12));
    // Cargo watches included files. Unused, they take no space in the binary.
    let watch = |file| format!("const _: &[u8] = include_bytes!({file:?});");
    let watched: String = files.iter().map(watch).collect();
    let code = format!("{{ {watched} {:?} }}", hash.unwrap_or("unknown"));
    code.parse().expect("the literals are escaped")
}

/// Existing files, of which one changes or vanishes when HEAD moves.
fn head_files(root: &Path) -> Vec<String> {
    let find = |name: &str| {
        let path = root.join(git(root, &["rev-parse", "--git-path", name])?);
        path.to_str().filter(|_| path.is_file()).map(str::to_owned)
    };
    let branch = git(root, &["symbolic-ref", "HEAD"]).unwrap_or_else(|| "HEAD".to_owned());
    // A packed branch has no file until it moves.
    let moves = [&branch, "logs/HEAD", "reftable/tables.list", "index"];
    let moved = moves.into_iter().find_map(find);
    find("HEAD").into_iter().chain(moved).collect()
}

fn git(root: &Path, args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // Without `--git-dir`, a copy inside another repository would name that one's commit.
    git.current_dir(root).arg("--git-dir=.git").args(args);
    let output = git.output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}
