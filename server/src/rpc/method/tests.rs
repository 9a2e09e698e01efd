//! Checks the method table against the `.proto` files, and the errors for unknown methods.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn method_table_matches_proto_files() {
    let pool = prost_reflect::DescriptorPool::decode(proto::DESCRIPTORS).unwrap();
    let rpcs = Vec::from_iter(pool.services().flat_map(|it| Vec::from_iter(it.methods())));
    assert_eq!(Method::ALL.len(), rpcs.len());
    for rpc in rpcs {
        let path: &str = &format!("/{}/{}", rpc.parent_service().full_name(), rpc.name());
        let method = Method::from_path(path).unwrap_or_else(|| panic!("{path} is missing"));
        let kind = match (rpc.is_client_streaming(), rpc.is_server_streaming()) {
            (false, false) => Kind::Unary,
            (false, true) => Kind::ServerStream,
            (true, true) => Kind::Bidi,
            (true, false) => panic!("{path}: etcd has no such kind"),
        };
        assert_eq!(method.kind(), kind, "{path}");
        assert_eq!(format!("/{}/{}", method.service(), method.name()), path);
    }
}

#[test]
fn discriminants_index_the_list() {
    for (i, method) in Method::ALL.iter().enumerate() {
        assert_eq!(*method as usize, i);
    }
}

#[test]
fn unknown_path_errors_match_grpc_go() {
    assert_eq!(Method::unknown("/a.B/C"), "unknown service a.B");
    assert_eq!(
        Method::unknown("/etcdserverpb.KV/Nope"),
        "unknown method Nope for service etcdserverpb.KV"
    );
    assert_eq!(Method::unknown("/x"), "malformed method name: \"/x\"");
    assert_eq!(Method::from_path("/etcdserverpb.KV/range"), None);
}

#[test]
fn all_rpcs_are_listed() {
    let of = |service: &str| {
        Method::ALL
            .iter()
            .filter(|m| m.service() == service)
            .count()
    };
    let counts = [
        ("etcdserverpb.KV", 6),
        ("etcdserverpb.Watch", 1),
        ("etcdserverpb.Lease", 5),
        ("etcdserverpb.Cluster", 5),
        ("etcdserverpb.Maintenance", 8),
        ("etcdserverpb.Auth", 17),
        ("v3electionpb.Election", 5),
        ("v3lockpb.Lock", 2),
        ("grpc.health.v1.Health", 3),
    ];
    for (service, count) in counts {
        assert_eq!(of(service), count, "{service}");
    }
}
