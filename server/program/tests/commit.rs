//! Builds a small program with `commit::hash!` from each kind of source tree.
#![allow(clippy::unwrap_used)]

use std::process::Command;

const SETUP: &str = r#"
    mkdir -p tree/src tree/server; cd tree
    cp -r "$MACRO" server/commit
    printf '%s\n' 'package = { name = "commit", edition = "2024" }' 'lib.proc-macro = true' \
        > server/commit/Cargo.toml
    printf '%s\n' 'package = { name = "shown", edition = "2024" }' 'workspace = {}' \
        'dependencies.commit.path = "server/commit"' > Cargo.toml
    echo '$Format:%H$' > server/commit/archived
    echo 'fn main() { print!("{}", commit::hash!()) }' > src/main.rs
    touch src/lib.rs
    git init -q; git add .
    commit() { git -c user.name=test -c user.email=test@localhost commit -q --allow-empty -m .; }
    head() { git rev-parse --short=12 HEAD; }
    shown() { "$CARGO" run -q; }
    rebuilt() { "$CARGO" build --message-format json | grep -c '"fresh":false'; }
    commit
"#;

fn holds(script: &str) {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("sh")
        .args(["-exc", &format!("{SETUP}{script}")])
        .current_dir(dir.path())
        .env("MACRO", concat!(env!("CARGO_MANIFEST_DIR"), "/../commit"))
        .env("CARGO", env!("CARGO"))
        .env("CARGO_HOME", dir.path().join("cargo"))
        .env("CARGO_TARGET_DIR", "target")
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        // Under a git hook these name the real repository.
        .env_remove("GIT_DIR")
        .env_remove("GIT_INDEX_FILE")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
}

#[test]
fn new_commit_rebuilds_only_the_binary() {
    holds(
        r#"for step in 'git status' 'git pack-refs --all' 'git checkout -q --detach'; do
               $step; test "$(shown)" = "$(head)"; test "$(rebuilt)" = 0
               commit; test "$(rebuilt)" = 1; test "$(shown)" = "$(head)"
           done"#,
    );
}

#[test]
fn archive_names_its_commit() {
    holds(
        r#"archived=$(head); git archive --prefix copy/ HEAD | tar x; commit
           cd copy; test "$(shown)" = "$archived""#,
    );
}

#[test]
fn copy_in_another_repository_names_no_commit() {
    holds(r#"mv .git ..; test "$(shown)" = unknown; test "$(rebuilt)" = 0"#);
}

#[test]
fn cargo_install_names_its_commit() {
    holds(
        r#""$CARGO" install --debug --git "file://$PWD" --root installed shown
           test "$(installed/bin/shown)" = "$(head)""#,
    );
}
