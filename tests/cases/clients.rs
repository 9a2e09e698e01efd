//! Runs the scenarios in `tests/clients` with stock client libraries and Patroni. Each must pass
//! against Stoa and against real etcd, which validates the scenario itself.
//!
//! Pinned library versions are fetched into the target directory; only the toolchains come from the
//! machine.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use testkit::target::{Kind, Target, disk_dir};

/// Resolves a path under `tests/clients`.
fn story(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(path)
}

/// Returns a cache directory that persists across runs, and a lock file that excludes other tests
/// and runs until it is closed.
fn kept(name: &str) -> (PathBuf, File) {
    let dir = disk_dir().with_file_name("clients").join(name);
    fs::create_dir_all(&dir).unwrap();
    let lock = File::create(dir.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    (dir, lock)
}

/// Fails the test unless `tool` runs with `args`.
pub fn require(tool: &str, args: &[&str]) {
    let output = Command::new(tool).args(args).output();
    let is_installed = output.is_ok_and(|out| out.status.success());
    assert!(
        is_installed,
        "`{tool} {}` failed: install it",
        args.join(" ")
    );
}

fn said(out: &Output) -> String {
    let [out, err] = [&out.stdout, &out.stderr].map(|text| String::from_utf8_lossy(text));
    format!("{out}{err}")
}

fn run(command: &mut Command, what: &str) {
    let out = command.output().unwrap();
    assert!(out.status.success(), "{what}: {}", said(&out));
}

/// Runs a scenario against a fresh server of each kind, with the port as its last argument.
fn holds(command: impl Fn() -> Command) {
    for kind in Kind::Stoa(1).and_etcd().into_iter().chain([Kind::Stoa(3)]) {
        let mut server = Target::start(kind.clone(), &[]).unwrap();
        tell(
            &mut command(),
            &mut server,
            &format!("the story with {kind:?}"),
        );
    }
}

/// Runs a scenario. When it prints `restart`, kills and restarts the server, then writes an empty
/// line to the scenario's stdin.
fn tell(command: &mut Command, server: &mut Target, what: &str) {
    let errors = server.home().join("story.log");
    command
        .arg(server.addr().port().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(File::create(&errors).unwrap());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut said = String::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if line == "restart" {
            server.restart().unwrap();
            input.write_all(b"\n").unwrap();
        }
        said += &(line + "\n");
    }
    let status = child.wait().unwrap();
    let errors = fs::read_to_string(errors).unwrap();
    assert!(status.success(), "{what}: {said}{errors}");
}

/// Returns the Python of a virtualenv built from `requirements.txt`, rebuilding it if that changed.
pub fn python() -> PathBuf {
    require("python3", &["-c", "import venv, ensurepip"]);
    let (dir, _making) = kept("python");
    let wanted = story("python/requirements.txt");
    let (python, stamp) = (dir.join("bin/python"), dir.join("requirements.txt"));
    let wanted_text = fs::read(&wanted).unwrap();
    if fs::read(&stamp).is_ok_and(|made| made == wanted_text) {
        return python;
    }
    let made = ["-m", "venv", "--clear"];
    run(
        Command::new("python3").args(made).arg(&dir),
        "making the environment",
    );
    let install = ["-m", "pip", "install", "--quiet", "--requirement"];
    run(
        Command::new(&python).args(install).arg(&wanted),
        "installing into it",
    );
    fs::write(stamp, wanted_text).unwrap();
    python
}

fn python_story(python: &Path, script: &str) -> Command {
    let mut command = Command::new(python);
    // etcd3's generated code is too old for protobuf's native backends.
    command.env("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python");
    command.arg(story("python").join(script));
    command
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn python_etcd3() {
    let python = python();
    holds(|| python_story(&python, "etcd3_story.py"));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn python_reads_large_answers() {
    let python = python();
    holds(|| python_story(&python, "large_story.py"));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn patroni() {
    let python = python();
    holds(|| python_story(&python, "patroni_story.py"));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn node_etcd3() {
    require("node", &["--version"]);
    require("npm", &["--version"]);
    let (dir, making) = kept("node");
    for name in ["package.json", "package-lock.json", "story.js"] {
        fs::copy(story("node").join(name), dir.join(name)).unwrap();
    }
    let wanted = fs::read(dir.join("package-lock.json")).unwrap();
    let stamp = dir.join("installed-lock.json");
    if !fs::read(&stamp).is_ok_and(|made| made == wanted) {
        let install = ["ci", "--ignore-scripts", "--no-audit", "--no-fund"];
        run(
            Command::new("npm").args(install).current_dir(&dir),
            "npm ci",
        );
        fs::write(stamp, wanted).unwrap();
    }
    drop(making);
    holds(|| {
        let mut command = Command::new("node");
        command.arg(dir.join("story.js"));
        command
    });
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn rust_etcd_client() {
    // The crate's build script compiles .proto files.
    require("protoc", &["--version"]);
    let (dir, making) = kept("rust");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--locked", "--manifest-path"]);
    build.arg(story("rust/Cargo.toml"));
    build.arg("--target-dir").arg(&dir);
    run(&mut build, "building with etcd-client");
    drop(making);
    holds(|| Command::new(dir.join("debug/etcd-client-story")));
}

/// Builds the Go program in `clients/go/{folder}`; `folder` may be empty.
pub fn go_story(folder: &str) -> PathBuf {
    require("go", &["version"]);
    let (dir, _making) = kept("go");
    let program = dir.join(format!("story-{folder}"));
    let mut build = Command::new("go");
    build.args(["build", "-buildvcs=false", "-o"]).arg(&program);
    build.arg(format!("./{folder}"));
    // Fetch a newer Go toolchain if the installed one is too old.
    build.env("GOTOOLCHAIN", "auto").current_dir(story("go"));
    run(&mut build, "building with etcd's Go client");
    program
}

#[test]
#[ignore = "tests/run compat"]
fn go_client() {
    let program = go_story("");
    holds(|| Command::new(&program));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn java_jetcd() {
    require("mvn", &["--version"]);
    require("javac", &["--version"]);
    let (dir, making) = kept("java");
    let pom = story("java/pom.xml");
    let (stamp, libraries) = (dir.join("pom.xml"), dir.join("libraries"));
    let wanted = fs::read(&pom).unwrap();
    if !fs::read(&stamp).is_ok_and(|made| made == wanted) {
        let _ = fs::remove_dir_all(&libraries);
        let plugin = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";
        let mut fetch = Command::new("mvn");
        fetch.args(["--quiet", "--batch-mode", plugin, "--file"]);
        fetch.arg(&pom);
        fetch.arg(format!("-DoutputDirectory={}", libraries.display()));
        run(&mut fetch, "fetching jetcd");
        fs::write(stamp, wanted).unwrap();
    }
    let classes = dir.join("classes");
    let path = format!("{}/*", libraries.display());
    let mut build = Command::new("javac");
    build
        .args(["--release", "25", "-cp", &path, "-d"])
        .arg(&classes);
    build.arg(story("java/Story.java"));
    run(&mut build, "building with jetcd");
    drop(making);
    let path = format!("{path}:{}", classes.display());
    holds(|| {
        let mut command = Command::new("java");
        command.args(["-cp", &path, "Story"]);
        command
    });
}
