//! A permission as etcd encodes it, on the wire and in its database.

use engine::auth::Permission;
use proto::authpb;

pub fn to_message(it: &Permission) -> authpb::Permission {
    authpb::Permission {
        perm_type: it.kind,
        key: it.key.clone().into(),
        range_end: it.range_end.clone().into(),
    }
}

pub fn from_message(it: authpb::Permission) -> Permission {
    Permission {
        kind: it.perm_type,
        key: it.key.into(),
        range_end: it.range_end.into(),
    }
}
