//! Environment variables that tune a test run.

/// Reads an integer from the environment, or returns `default`. Long runs use it to raise round
/// counts and sizes.
pub fn number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|v| v.parse().ok())
        .unwrap_or(default)
}
