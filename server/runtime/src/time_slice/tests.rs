//! Reads the slice setting back, on kernels that report it.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn time_slice_applies_only_to_calling_thread() {
    let before = current().unwrap();
    let asked = std::thread::spawn(|| {
        ask().unwrap();
        current().unwrap()
    });
    let asked = asked.join().unwrap();
    let place = |attr: &libc::sched_attr| (attr.sched_policy, attr.sched_nice);
    assert_eq!(place(&asked), place(&before));
    // Kernels before 6.12 ignore the setting.
    let kept = asked.sched_runtime;
    assert!(kept == 0 || kept == TIME_SLICE.as_nanos() as u64, "{kept}");
    assert_eq!(current().unwrap().sched_runtime, before.sched_runtime);
}
