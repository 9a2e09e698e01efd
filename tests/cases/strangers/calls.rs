//! One request per method, to send without permission.

use bytes::Bytes;
use prost::Message;
use proto::authpb::Permission;
use proto::{v3electionpb as election, v3lockpb as lock};
use testkit::client::{Client, create, pb, put_op, txn};

use super::{delete, put, read};

/// The path and an encoded request of each method that needs an authorization check.
#[expect(clippy::too_many_lines, reason = "it is one table")]
pub fn every_call() -> Vec<(&'static str, Vec<u8>)> {
    let lease = 7;
    let perm = Permission {
        perm_type: 2,
        key: "b".into(),
        range_end: Default::default(),
    };
    let alarm = |action| pb::AlarmRequest {
        action,
        member_id: 0,
        alarm: 1,
    };
    let of_user = || ("ben".to_owned(), "ben".to_owned());
    let place = || election::LeaderKey {
        name: "b".into(),
        key: "b".into(),
        ..Default::default()
    };
    let mut all = vec![
        ("etcdserverpb.KV/Range", read("b").encode_to_vec()),
        ("etcdserverpb.KV/RangeStream", read("b").encode_to_vec()),
        ("etcdserverpb.KV/Put", put("b").encode_to_vec()),
        ("etcdserverpb.KV/DeleteRange", delete("b").encode_to_vec()),
        (
            "etcdserverpb.KV/Txn",
            txn(vec![put_op(put("b"))]).encode_to_vec(),
        ),
        (
            "etcdserverpb.KV/Compact",
            pb::CompactionRequest {
                revision: 1,
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "etcdserverpb.Lease/LeaseGrant",
            pb::LeaseGrantRequest {
                id: lease,
                ttl: 600,
            }
            .encode_to_vec(),
        ),
        (
            "etcdserverpb.Lease/LeaseTimeToLive",
            pb::LeaseTimeToLiveRequest {
                id: lease,
                keys: true,
            }
            .encode_to_vec(),
        ),
        (
            "etcdserverpb.Lease/LeaseKeepAlive",
            pb::LeaseKeepAliveRequest { id: lease }.encode_to_vec(),
        ),
        (
            "etcdserverpb.Lease/LeaseRevoke",
            pb::LeaseRevokeRequest { id: lease }.encode_to_vec(),
        ),
        (
            "etcdserverpb.Maintenance/Alarm",
            alarm(pb::alarm_request::AlarmAction::Deactivate as i32).encode_to_vec(),
        ),
        (
            "etcdserverpb.Auth/UserAdd",
            pb::AuthUserAddRequest {
                name: of_user().0,
                password: of_user().1,
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "etcdserverpb.Auth/UserGet",
            pb::AuthUserGetRequest { name: of_user().0 }.encode_to_vec(),
        ),
        (
            "etcdserverpb.Auth/UserGrantRole",
            pb::AuthUserGrantRoleRequest {
                user: of_user().0,
                role: "ann".into(),
            }
            .encode_to_vec(),
        ),
        (
            "etcdserverpb.Auth/RoleGrantPermission",
            pb::AuthRoleGrantPermissionRequest {
                name: "root".into(),
                perm: Some(perm),
            }
            .encode_to_vec(),
        ),
        (
            "etcdserverpb.Auth/UserDelete",
            pb::AuthUserDeleteRequest { name: of_user().0 }.encode_to_vec(),
        ),
        (
            "v3electionpb.Election/Leader",
            election::LeaderRequest { name: "b".into() }.encode_to_vec(),
        ),
        (
            "v3electionpb.Election/Proclaim",
            election::ProclaimRequest {
                leader: Some(place()),
                value: "v".into(),
            }
            .encode_to_vec(),
        ),
        (
            "v3electionpb.Election/Resign",
            election::ResignRequest {
                leader: Some(place()),
            }
            .encode_to_vec(),
        ),
        (
            "v3lockpb.Lock/Lock",
            lock::LockRequest {
                name: "b".into(),
                lease: 0,
            }
            .encode_to_vec(),
        ),
        (
            "v3lockpb.Lock/Unlock",
            lock::UnlockRequest { key: "b".into() }.encode_to_vec(),
        ),
    ];
    // With an empty request these have no lasting effect.
    let empty = [
        "Lease/LeaseLeases",
        "Cluster/MemberList",
        "Cluster/MemberAdd",
        "Cluster/MemberRemove",
        "Cluster/MemberUpdate",
        "Cluster/MemberPromote",
        "Maintenance/Alarm",
        "Maintenance/Status",
        "Maintenance/Defragment",
        "Maintenance/Hash",
        "Maintenance/HashKV",
        "Maintenance/Snapshot",
        "Maintenance/MoveLeader",
        "Maintenance/Downgrade",
        "Auth/AuthEnable",
        "Auth/AuthStatus",
        "Auth/UserChangePassword",
        "Auth/UserRevokeRole",
        "Auth/UserList",
        "Auth/RoleAdd",
        "Auth/RoleGet",
        "Auth/RoleDelete",
        "Auth/RoleList",
        "Auth/RoleRevokePermission",
        "Auth/AuthDisable",
    ];
    for method in empty {
        all.push((format!("etcdserverpb.{method}").leak(), Vec::new()));
    }
    all
}

/// Returns the first response of each long-running call.
pub async fn lasting(client: &Client) -> Vec<String> {
    let name: Bytes = "election".into();
    let campaign = election::CampaignRequest {
        name: name.clone(),
        ..Default::default()
    };
    let campaign = client.unary("/v3electionpb.Election/Campaign", &campaign);
    let campaign = campaign.await.map(|_: election::CampaignResponse| ());
    let leader = election::LeaderRequest { name: name.clone() };
    let observe = client.server_stream("/v3electionpb.Election/Observe", &leader);
    let observe: Result<Option<election::LeaderResponse>, _> = observe.await.unwrap().next().await;
    let observe = observe.map(|answer| answer.is_some_and(|answer| answer.kv.is_some()));
    let (mut requests, mut answers) = client.watch().await.unwrap();
    let watch = pb::WatchCreateRequest {
        key: name,
        ..Default::default()
    };
    requests.send(&create(watch)).unwrap();
    let watch = answers.next().await.map(|answer| {
        let answer = answer.unwrap();
        (answer.created, answer.canceled, answer.cancel_reason)
    });
    vec![
        format!("Campaign: {campaign:?}"),
        format!("Observe: {observe:?}"),
        format!("Watch: {watch:?}"),
    ]
}
