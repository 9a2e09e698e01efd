//! Tests of this process's values.
#![allow(clippy::unwrap_used)]

use super::{render, start_time_s};
use crate::metrics::page::Page;

#[test]
fn process_metrics_are_plausible() {
    let mut page = Page::default();
    render(start_time_s(), &mut page);
    let text = page.finish();
    let value = |name: &str| -> f64 {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{name} ")));
        line.unwrap_or_else(|| panic!("{name} is missing"))
            .parse()
            .unwrap()
    };
    assert!(value("process_resident_memory_bytes") > 100_000.0);
    assert!(value("process_open_fds") >= 3.0);
    assert!(value("process_max_fds") >= value("process_open_fds"));
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap();
    let started = value("process_start_time_seconds");
    // The kernel rounds the time of boot to seconds.
    assert!(
        started > 1.6e9 && started <= now.as_secs_f64() + 2.0,
        "{started}"
    );
}
