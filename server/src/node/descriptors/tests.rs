//! Tests of the connection limit under various open file limits.
#![allow(clippy::unwrap_used)]

use super::*;

const USUAL: Needs = Needs {
    cores: 2,
    lanes: 1,
    segments: 8,
    shards: 2,
    pages: false,
    quota_bytes: Some(2 << 30),
};

#[test]
fn connection_limit_excludes_own_files() {
    let room = |needs: Needs, limit| needs.connections_max(limit).unwrap();
    assert_eq!(room(USUAL, 1024), 1024 - 150);
    let watched = Needs {
        pages: true,
        ..USUAL
    };
    assert_eq!(room(watched, 1024), 1024 - 150 - PAGES_MAX);
    assert_eq!(room(USUAL, 151), 1);
    assert_eq!(room(USUAL, u64::MAX), 2 * CORE_CONNECTIONS_MAX);
    let large = Needs {
        quota_bytes: Some(8 << 30),
        cores: 16,
        lanes: 16,
        shards: 16,
        ..USUAL
    };
    assert_eq!(room(large, 1024), 512);
    assert!(room(large, 4096) > 3000);
    let endless = Needs {
        quota_bytes: None,
        ..USUAL
    };
    assert!((500..700).contains(&room(endless, 1024)));
}

#[test]
fn too_few_descriptors_fails_startup() {
    for limit in [0, 64, 150] {
        let refused = USUAL.connections_max(limit).unwrap_err();
        let Exit::TooFewDescriptors { have, .. } = refused else {
            panic!("{refused}");
        };
        assert_eq!(have, limit);
    }
}
