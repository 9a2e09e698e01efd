//! Requests and replies about leases.

use bytes::Bytes;

use super::origin::Warrant;

/// Revokes a lease and deletes its keys.
#[derive(Clone, Debug)]
pub struct RevokeLease {
    pub id: i64,
    pub warrant: Warrant,
    /// The sorted keys that the caller is authorized to delete. `None` allows any.
    pub keys: Option<Vec<Bytes>>,
}

impl RevokeLease {
    /// An internal revoke, exempt from authorization.
    pub fn by_node(id: i64) -> Self {
        Self {
            id,
            warrant: Warrant::default(),
            keys: None,
        }
    }
}

/// The reply to a lease request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The store's revision.
    pub revision: i64,
    pub id: i64,
    /// Granted, renewed or remaining TTL in seconds. For a missing lease it is 0 (renewal) or -1
    /// (TTL query).
    pub ttl_s: i64,
    /// Originally granted TTL in seconds.
    pub granted_s: i64,
    /// Attached keys, if requested.
    pub keys: Vec<Bytes>,
}

impl Lease {
    /// A reply that lists no keys.
    pub(crate) fn new(revision: i64, id: i64, ttl_s: i64, granted_s: i64) -> Self {
        Self {
            revision,
            id,
            ttl_s,
            granted_s,
            keys: Vec::new(),
        }
    }
}
