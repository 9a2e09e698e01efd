//! `.ci/run` and `tests/run` resume a release's gates. They run here in a repository of their own,
//! with made-up steps and tests that only leave a trace.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use testkit::process::done;
use tests::snapshots::text;

/// `slow` has tests, of which each leaves its name in the trace.
const STEPS: &str = r#"
everyday=(lints quick) release=(lints quick manual slow)
background=(lints) needed=() unrecorded=(slow)
prepare() { :; }
step_lints() { trace lints; }
step_quick() { trace quick; }
step_manual() { trace manual; }
step_slow() { tests/run system; }
"#;

/// Runs the file `target/NAME` if there is one, which can fail, interrupt or change the sources.
const TRACE: &str = r#"#!/bin/sh
echo "$1" >>target/trace
[ ! -e "target/$1" ] || . "target/$1"
"#;

const CARGO: &str = r"#!/bin/sh
printf 'test %s ... ignored, tests/run system\n' first manual::page last
";

const NEXTEST: &str = r#"#!/bin/bash
while [ "$1" != --exact ]; do shift; done
for name in "${@:2}"; do
    NEXTEST_TEST_PHASE=run NEXTEST_TEST_NAME=$name tests/timed trace "$name" || status=1
done
exit "${status:-0}"
"#;

const ALL: &str = "first last lints manual manual::page quick";

struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for name in [".ci/run", "tests/run", "tests/passes", "tests/timed"] {
            this.write(name, &fs::read_to_string(root.join(name)).unwrap());
        }
        for (name, text) in [
            (".ci/steps", STEPS),
            (".gitignore", "/target"),
            ("bin/trace", TRACE),
            ("bin/cargo", CARGO),
            ("bin/cargo-nextest", NEXTEST),
            ("bin/rustc", "#!/bin/sh\necho one"),
            ("docs/page.md", "words"),
            ("src/main.rs", "code"),
        ] {
            this.write(name, text);
        }
        this.git("init --quiet");
        this
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn git(&self, words: &str) {
        let mut git = Command::new("git");
        done(git.args(words.split(' ')).current_dir(&self.0)).unwrap();
    }

    /// The exit code, and the sorted names of the steps and tests that have run.
    fn run(&self, words: &str) -> (i32, String) {
        self.write("target/trace", "");
        let dir = self.0.path();
        let path = format!("{}/bin:{}", dir.display(), std::env::var("PATH").unwrap());
        let mut run = Command::new("bash");
        run.args(["-c", "RUNNER=$$ exec bash .ci/run $0", words]);
        let output = run.current_dir(dir).env_clear().env("PATH", path).output();
        let output = output.unwrap();
        // Shown if the test fails.
        print!("{}", text(&output));
        let trace = fs::read_to_string(dir.join("target/trace")).unwrap();
        let mut names = Vec::from_iter(trace.lines());
        names.sort_unstable();
        (output.status.code().unwrap(), names.join(" "))
    }

    fn passes(&self, words: &str) -> String {
        let (code, names) = self.run(words);
        assert_eq!(code, 0);
        names
    }
}

#[test]
#[ignore = "tests/run system"]
fn release_goes_on_where_it_was_interrupted_and_repeats_what_has_failed() {
    let it = Repository::new();
    assert_eq!(it.passes("lints"), "lints");
    it.write("target/manual", "kill -TERM $RUNNER; exit 143");
    assert_eq!(it.run("release"), (143, "manual quick".to_owned()));
    it.write("target/manual", "");
    it.write("target/last", "exit 1");
    let ran = "first last manual manual::page".to_owned();
    assert_eq!(it.run("release"), (1, ran));
    it.write("target/last", "");
    assert_eq!(it.passes("release"), "last");
    assert_eq!(it.passes("release"), "");
}

#[test]
#[ignore = "tests/run system"]
fn change_of_the_manual_repeats_only_its_readers_and_any_other_change_all() {
    let it = Repository::new();
    assert_eq!(it.passes("release"), ALL);
    it.git("add --all");
    assert_eq!(it.passes("release"), "");
    for page in ["docs/page.md", "README.md"] {
        it.write(page, "other words");
        assert_eq!(it.passes("release"), "manual manual::page", "{page}");
    }
    for (file, text) in [
        ("src/main.rs", "other code"),
        ("src/main.rs", "code"),
        ("src/new.rs", ""),
        ("bin/rustc", "#!/bin/sh\necho two"),
    ] {
        it.write(file, text);
        assert_eq!(it.passes("release"), ALL, "{file}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn step_during_which_the_sources_change_has_not_passed() {
    let it = Repository::new();
    it.write("target/quick", "echo other >src/main.rs");
    assert_eq!(it.passes("quick"), "quick");
    it.write("target/quick", "");
    it.write("src/main.rs", "code");
    assert_eq!(it.passes("release"), ALL);
}

#[test]
#[ignore = "tests/run system"]
fn only_a_release_skips_anything() {
    let it = Repository::new();
    assert_eq!(it.passes("release"), ALL);
    assert_eq!(it.passes(""), "lints quick");
    assert_eq!(it.passes("slow"), "first last manual::page");
    assert_eq!(it.run("quick absent"), (2, String::new()));
}
