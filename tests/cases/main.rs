//! The cases with quick tests that run servers, tools or the simulator. They form one binary, so
//! that it links once and waiting tests overlap with busy ones. `slow.rs` has the other cases.

mod backup;
mod election;
mod gateway;
mod kept_data;
mod loadgen_compare;
mod recorded;
mod same_answers;
mod sim;
mod txn;

/// Tells whoever runs `cargo test` what it does not even compile.
mod left_out {
    #[test]
    #[ignore = "not built: tests/run system has clusters, faults and the load generator"]
    fn system_tier() {
        panic!("run tests/run system");
    }

    #[test]
    #[ignore = "not built: tests/run compat has the tests beside etcd and other programs"]
    fn compat_tier() {
        panic!("run tests/run compat");
    }

    #[test]
    #[ignore = "not built: tests/run release has the longest tests and the benchmarks"]
    fn release_tier() {
        panic!("run tests/run release");
    }
}
