//! Enforces the style rules that clippy does not, on the whole tree. There is no exception list.
#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "tidy/cited.rs"]
mod cited;
#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/links.rs"]
mod links;
#[path = "tidy/rules.rs"]
mod rules;
#[path = "tidy/scan.rs"]
mod scan;

use std::path::{Path, PathBuf};
use std::process::Command;

use rules::{Finding, check, machine_paths};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// Every file below the root that is not a product of building or running.
fn files() -> Vec<(String, PathBuf)> {
    let mut found = Vec::new();
    let mut directories = vec![root()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            if matches!(name.as_str(), "target" | ".git") || name.ends_with(".stoa") {
                continue;
            }
            if entry.file_type().unwrap().is_dir() {
                directories.push(entry.path());
            } else {
                let path = entry.path();
                let relative = path
                    .strip_prefix(root())
                    .unwrap()
                    .to_str()
                    .unwrap()
                    .to_owned();
                found.push((relative, path));
            }
        }
    }
    found.sort();
    assert!(found.len() > 20, "the tree was not found");
    found
}

fn rust_files() -> Vec<(String, String)> {
    let is_rust = |name: &str| Path::new(name).extension().is_some_and(|e| e == "rs");
    let rust = files().into_iter().filter(|(name, _)| is_rust(name));
    rust.map(|(name, path)| (name, std::fs::read_to_string(path).unwrap()))
        .collect()
}

fn report(findings: Vec<Finding>) {
    let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    assert!(
        lines.is_empty(),
        "{} places to tidy:\n{}",
        lines.len(),
        lines.join("\n")
    );
}

#[test]
fn the_rust_files_are_tidy() {
    report(
        rust_files()
            .iter()
            .flat_map(|(name, source)| check(name, source))
            .collect(),
    );
}

#[test]
fn no_import_cycles() {
    let files = rust_files().into_iter();
    let files: Vec<_> = files.filter(|(name, _)| !rules::is_test(name)).collect();
    let circles = imports::circles(&files);
    assert!(circles.is_empty(), "{circles:#?}");
    let parts = ["", "cluster/", "execution/", "cores/", "resources/"];
    let parts = parts.map(|part| format!("engine/src/node/{part}"));
    let others = ["engine/src/request/", "server/src/", "server/tools/src/"];
    let graph = imports::imports(&files);
    for root in parts.iter().map(String::as_str).chain(others) {
        let circles = imports::folder_circles(&graph, root);
        assert!(circles.is_empty(), "{root}: {circles:#?}");
    }
}

/// The data may be the only copy, whatever the program believes.
#[test]
fn no_message_advises_deleting_data() {
    let is_advice = |words: &[&str]| {
        ["delete", "remove", "empty", "wipe", "erase"].contains(&words[0])
            && ["the", "its", "this", "that", "their"].contains(&words[1])
            && words[2..]
                .iter()
                .any(|it| ["data", "directory"].contains(it))
    };
    let mut found = Vec::new();
    for (name, source) in rust_files() {
        if name.starts_with("engine/") || name.starts_with("server/") {
            let lines = source.lines().filter(|it| !it.trim().starts_with("//"));
            let words = lines.flat_map(|it| it.split([' ', '\\', '"', ',', ';']));
            let words = Vec::from_iter(words.filter(|it| !it.is_empty()));
            let advice = words.windows(5).filter(|it| is_advice(it));
            found.extend(advice.map(|it| format!("{name}: {}", it.join(" "))));
        }
    }
    assert!(found.is_empty(), "advise moving it aside: {found:#?}");
}

#[test]
fn no_machine_specific_paths() {
    let readable = files().into_iter().filter_map(|(name, path)| {
        let text = std::fs::read(path)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok())?;
        Some((name, text))
    });
    report(
        readable
            .flat_map(|(name, text)| machine_paths(&name, &text))
            .collect(),
    );
}

#[test]
fn files_and_rules_that_are_cited_exist() {
    let files = files();
    let protocol = std::fs::read_to_string(root().join("docs/internals/protocol.md")).unwrap();
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let told = |name: &str| name.ends_with(".md") || name.ends_with(".rs");
    let cited = files
        .iter()
        .filter(|(name, _)| told(name) && name != "CHANGELOG.md");
    report(
        cited
            .flat_map(|(name, path)| {
                let text = std::fs::read_to_string(path).unwrap();
                cited::missing(name, &text, &names, &protocol)
            })
            .collect(),
    );
}

#[test]
fn unsafe_code_is_listed_with_its_reasons() {
    let listed = std::fs::read_to_string(root().join("docs/internals/architecture.md")).unwrap();
    let is_shipped = |name: &str| !name.starts_with("tests/");
    let is_unsafe = |source: &str| source.lines().any(|line| line.contains("// SAFETY: "));
    let missing: Vec<_> = rust_files()
        .into_iter()
        .filter(|(name, source)| is_shipped(name) && is_unsafe(source))
        .filter(|(name, _)| !listed.contains(&format!("`{name}`")))
        .map(|(name, _)| name)
        .collect();
    assert!(missing.is_empty(), "architecture.md lacks {missing:?}");
}

/// `cargo test` does not build these, and `tests/run` runs only the tests that name a tier.
#[test]
fn tests_outside_the_quick_build_name_a_tier() {
    let slow = std::fs::read_to_string(root().join("tests/cases/slow.rs")).unwrap();
    let is_slow = |name: &str| match name.strip_prefix("tests/cases/") {
        Some(case) => slow.contains(&format!("mod {};", case.split(['/', '.']).next().unwrap())),
        None => ["benches/tests/", "tests/model/", "tests/src/bin/"]
            .iter()
            .any(|it| name.starts_with(it)),
    };
    for (name, source) in rust_files().iter().filter(|(name, _)| is_slow(name)) {
        let tests = source
            .matches("#[test]")
            .chain(source.matches("#[tokio::test"));
        let tiers = source.matches("#[ignore = \"tests/run ");
        assert_eq!(tests.count(), tiers.count(), "a test in {name} never runs");
    }
}

/// After a change of the manual, `.ci/run release` repeats the tests that say so in their names.
#[test]
fn tests_that_read_the_manual_are_named_for_it() {
    for (file, source) in rust_files() {
        for test in source.split("#[test]").skip(1) {
            let test = test.split("\n}\n").next().unwrap();
            let name = test.split("fn ").nth(1).unwrap_or_default();
            let name = name.split('(').next().unwrap();
            let names_a_page = |it: &str| it.contains("docs/") && it.contains(".md\"");
            let reads = test.lines().any(names_a_page) || test.contains("manual::run");
            let is_named = name.contains("manual") || file.starts_with("tests/cases/tidy");
            assert!(is_named || !reads, "{name} in {file} reads the manual");
        }
    }
}

/// `tests/bugs/find` applies them.
#[test]
fn bug_patches_still_apply() {
    let patches = files()
        .into_iter()
        .filter(|(name, _)| name.ends_with(".patch"));
    for (name, path) in patches {
        let text = std::fs::read_to_string(&path).unwrap();
        let is_described = !text.starts_with("diff ") && !text.starts_with("--- ");
        assert!(is_described, "{name} does not say what it changes");
        let mut git = Command::new("git");
        let checked = git.args(["apply", "--check"]).arg(path).current_dir(root());
        let checked = checked.output().expect("this test needs git");
        let why = String::from_utf8_lossy(&checked.stderr);
        assert!(
            checked.status.success(),
            "{name} has to be made anew: {why}"
        );
    }
}

#[test]
fn engine_depends_on_no_runtime() {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--locked",
            "-p",
            "stoa-engine",
            "-e",
            "normal",
            "--prefix",
            "none",
        ])
        .current_dir(root())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(text.starts_with("stoa-engine "), "{text}");
    assert_eq!(runtimes(&text), Vec::<&str>::new());
}

/// The runtimes in a list of packages, one `name version` a line.
fn runtimes(tree: &str) -> Vec<&str> {
    const RUNTIMES: [&str; 8] = [
        "glommio",
        "tokio",
        "io-uring",
        "flume",
        "mio",
        "async-std",
        "smol",
        "compio",
    ];
    let names = tree.lines().filter_map(|line| line.split(' ').next());
    names.filter(|name| RUNTIMES.contains(name)).collect()
}

// The tests below check each rule against violations and harmless lookalikes.

fn whats(path: &str, source: &str) -> Vec<String> {
    check(path, source)
        .into_iter()
        .map(|f| format!("{}: {}", f.line, f.what))
        .collect()
}

#[test]
fn detects_missing_module_comment() {
    assert!(whats("server/src/a.rs", "fn a() {}\n")[0].contains("//!"));
    assert!(whats("server/src/a.rs", "//! A.\nfn a() {}\n").is_empty());
}

#[test]
fn detects_long_lines() {
    let line = |n: usize| format!("//! {}\n", "é".repeat(n));
    assert_eq!(
        whats("server/src/a.rs", &line(97)),
        ["1: 101 columns, at most 100"]
    );
    assert!(whats("server/src/a.rs", &line(96)).is_empty());
}

#[test]
fn braces_in_literals_and_comments_do_not_count() {
    let source = [
        "//! A.",
        "fn f<'a>(x: &'a str) -> [u8; 2] {",
        "    let _ = ('{', '\\'', b'{', r#\"{\"\"#);",
        "    // {",
        "    /* { /* { */ } */",
        "    \"{ \\\" {\";",
        "}",
        "fn g() {}",
    ]
    .join("\n");
    let lines = scan::lines(&source);
    let braces: Vec<_> = lines
        .iter()
        .map(|line| line.code.matches(['{', '}']).count())
        .collect();
    assert_eq!(braces, [0, 1, 0, 0, 0, 0, 1, 2]);
}

#[test]
fn detects_leftover_markers_outside_strings() {
    let source = "//! A.\n// FIXME later\nfn f() {\n    g()\n}\n/* XXX */\n";
    let expected = ["2: leftover FIXME", "6: leftover XXX"];
    assert_eq!(whats("server/src/a.rs", source), expected);
    let innocent = "//! A.\nconst T: &str = \"FIXME todo!\";\nfn todo() {}\n";
    assert!(whats("server/src/a.rs", innocent).is_empty());
}

#[test]
fn detects_process_exit_outside_fatal() {
    let source = "//! A.\nfn f() {\n    std::process::exit(1)\n}\n";
    assert_eq!(whats("server/tools/src/main.rs", source).len(), 1);
    assert!(whats("server/src/fatal.rs", source).is_empty());
}

#[test]
fn detects_import_cycles() {
    let file = |name: &str, source: &str| (format!("a/src/{name}"), source.to_owned());
    let lib = file(
        "lib.rs",
        "pub use x::{One as Uno, Two};\nmod x; mod y; mod z;",
    );
    let x = file("x.rs", "use crate::{z, y::{self, Y}};\n");
    let z = file("z/mod.rs", "use deep::D;\nmod deep;");
    let deep = file("z/deep.rs", "use super::Z;\nuse std::fmt;");
    let innocent = file("y.rs", "use super::z::Z; // use crate::x::Two;");
    let mut files = vec![lib, x, z, deep, innocent];
    assert!(imports::circles(&files).is_empty());
    // A cycle through a re-export.
    files[4].1 = "use super::{\n    Two,\n};".to_owned();
    let found = imports::circles(&files);
    let names: Vec<_> = found.keys().copied().collect();
    assert_eq!(names, ["a/src/x.rs", "a/src/y.rs"]);
    assert_eq!(found["a/src/y.rs"].first().unwrap(), &"a/src/x.rs");
}

#[test]
fn folders_that_import_each_other_are_found() {
    let file = |name: &str, source: &str| (format!("a/src/{name}"), source.to_owned());
    let mut files = vec![
        file("x/one.rs", "use crate::y::low::Low;"),
        file("x/two.rs", ""),
        file("y/low.rs", ""),
        file("y/high.rs", ""),
    ];
    assert!(imports::folder_circles(&imports::imports(&files), "a/src/").is_empty());
    files[3].1 = "use crate::x::two::Two;".to_owned();
    assert!(imports::circles(&files).is_empty());
    let found = imports::folder_circles(&imports::imports(&files), "a/src/");
    assert_eq!(found.into_keys().collect::<Vec<_>>(), ["x", "y"]);
}

#[test]
fn engine_imports_downward_only() {
    let upward = |path: &str, source: &str| whats(path, &format!("//! A.\n{source}\n"));
    for (path, source, what) in [
        (
            "engine/src/wal/writer.rs",
            "use crate::node::Core;",
            "wal (rank 2) uses node (rank 5)",
        ),
        (
            "engine/src/wal/mod.rs",
            "use crate::mvcc::X;",
            "wal (rank 2) uses mvcc (rank 2)",
        ),
        (
            "engine/src/format/page.rs",
            "use crate::{ids::A,\n    wal::{B, C}};",
            "format (rank 1) uses wal (rank 2)",
        ),
        (
            "engine/src/wal/writer.rs",
            "use super::super::group::X;",
            "wal (rank 2) uses group (rank 3)",
        ),
        (
            "engine/src/ids.rs",
            "fn f(x: crate::format::X) {}",
            "ids (rank 0) uses format (rank 1)",
        ),
        ("engine/src/novel.rs", "", "module novel has no rank"),
    ] {
        let found = upward(path, source);
        assert!(
            found.len() == 1 && found[0].contains(what),
            "{path} {source}: {found:?}"
        );
    }
    for (path, source) in [
        (
            "engine/src/node/frontend/mod.rs",
            "use crate::{group::A, wal::B, mvcc::C, ids::D};",
        ),
        (
            "engine/src/wal/writer.rs",
            "use crate::wal::Batch;\nuse super::reader::R;",
        ),
        ("engine/src/ids.rs", "use crate::limits::X;"),
        ("engine/src/lib.rs", "pub mod node;"),
        ("engine/src/wal/tests.rs", "use crate::node::X;"),
        ("engine/src/wal/mod.rs", "// use crate::node::X;"),
        ("engine/src/wal/mod.rs", "use other_crate::node::X;"),
    ] {
        assert_eq!(
            upward(path, source),
            Vec::<String>::new(),
            "{path} {source}"
        );
    }
}

#[test]
fn engine_has_no_ambient_inputs() {
    let source = "//! A.\nfn f() {\n    std::thread::park();\n    std::fs::read(\"a\");\n}\n";
    assert_eq!(whats("engine/src/wal/a.rs", source).len(), 2);
    assert!(whats("server/src/a.rs", source).is_empty());
    assert!(whats("engine/src/wal/a.rs", "//! A.\nuse my_std::fs;\n").is_empty());
}

#[test]
fn detects_machine_paths_and_runtime_dependencies() {
    let root = "root";
    assert_eq!(
        machine_paths("a.md", &format!("see `/{root}/x`\n")).len(),
        1
    );
    assert!(machine_paths("a.md", &format!("https://x.org/{root}/y and $HOME/work/\n")).is_empty());
    assert_eq!(
        runtimes("engine v0.1.0\nbytes v1.0.0\ntokio v1.0.0 (*)\n"),
        ["tokio"]
    );
}

#[test]
fn detects_dangling_citations() {
    let files = ["engine/src/wal/lane.rs", "docs/protocol.md"];
    let missing =
        |name: &str, text: &str| cited::missing(name, text, &files, "**Rule 7: x.**").len();
    for wrong in [
        "see `wal/gone.rs`",
        "see `engine/src/gone`",
        "[page](gone.md)",
    ] {
        assert_eq!(missing("docs/a.md", wrong), 1, "{wrong}");
    }
    assert_eq!(missing("engine/src/a.rs", "// protocol.md, rule 8\n"), 1);
    for right in [
        "see `lane.rs`, `wal/lane.rs`, `engine/src/wal` and `NAME.rs`",
        "[page](protocol.md) and [there](https://x.org/gone.md)",
    ] {
        assert_eq!(missing("docs/a.md", right), 0, "{right}");
    }
    assert_eq!(missing("engine/src/a.rs", "// protocol.md, rule 7\n"), 0);
    assert_eq!(missing("engine/src/a.rs", "let a = \"`gone.rs`\";\n"), 0);
}
