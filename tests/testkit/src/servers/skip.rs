//! Skips tests that need a tool, privilege or file system which this machine lacks.

/// Prints `skipped: why` and lets the caller return; with `CI=true` it fails instead, so that a
/// machine meant to run everything cannot pass by skipping.
///
/// # Panics
/// When `CI` is `true`.
#[allow(clippy::print_stderr)]
pub fn skip(why: &str) {
    assert!(
        std::env::var("CI").as_deref() != Ok("true"),
        "CI may not skip: {why}"
    );
    eprintln!("skipped: {why}");
}

/// Reads an integer from the environment, or returns `default`. Long runs use it to raise round
/// counts and sizes.
pub fn number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|v| v.parse().ok())
        .unwrap_or(default)
}

/// Whether `CI=true`: long rounds are the default there.
pub fn on_ci() -> bool {
    std::env::var("CI").as_deref() == Ok("true")
}
