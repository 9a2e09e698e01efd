//! What a put makes of a key, whether it runs alone or in a transaction.

use crate::error::Error;
use crate::event::KeyValue;
use crate::format::effects::Put;
use crate::request::PutRequest;
use crate::request::txn::range_reply::PENDING;

/// Whether the put needs the key's present value.
pub(super) fn reads_value(request: &PutRequest) -> bool {
    request.prev_kv || request.ignore_value
}

/// etcd's refusals of a put, in its order.
pub(super) fn check(
    request: &PutRequest,
    lease_exists: bool,
    key_exists: impl FnOnce() -> bool,
) -> Result<(), Error> {
    if !lease_exists {
        return Err(Error::LeaseNotFound);
    }
    if (request.ignore_value || request.ignore_lease) && !key_exists() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// The key's state after the put. `before` must have its value if [`reads_value`].
pub(super) fn next_state(
    request: &PutRequest,
    lease_exists: bool,
    before: Option<&KeyValue>,
) -> Result<Put, Error> {
    check(request, lease_exists, || before.is_some())?;
    Ok(Put {
        create_revision: before.map_or(PENDING, |kv| kv.create_revision),
        version: before.map_or(1, |kv| kv.version + 1),
        lease: match before {
            Some(kv) if request.ignore_lease => kv.lease,
            _ => request.lease,
        },
        value: match before {
            Some(kv) if request.ignore_value => kv.value.clone(),
            _ => request.value.clone(),
        },
    })
}
