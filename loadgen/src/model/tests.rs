//! Tests of the model's rates and sizes.
use super::*;

#[test]
fn model_of_5000_nodes_has_expected_rates() {
    let model = Model::of_nodes(5000);
    assert_eq!(model.pods, 150_000);
    assert_eq!(model.apps(), 10_000);
    assert!((model.changes - 20.0).abs() < 1e-9);
    let leases = model.writes()[0].2;
    assert!((485.0..=500.0).contains(&leases), "{leases}");
    // Excluding leases and node status: 10 replacements per second at 19 writes each.
    let rest = model.writes_per_second() - leases - 5000.0 / 300.0;
    assert!((rest - 190.0).abs() < 1e-6, "{rest}");
}

#[test]
fn cluster_without_pods_only_sends_heartbeats() {
    let model = Model {
        pods: 0,
        changes: 100.0,
        ..Model::of_nodes(300)
    };
    assert_eq!(model.apps(), 0);
    let expected = 300.0 / 10.2 + 1.0;
    assert!((model.writes_per_second() - expected).abs() < 1e-6);
}
