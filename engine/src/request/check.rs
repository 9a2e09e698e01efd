//! Request validation before evaluation, as in etcd (`server/etcdserver/api/v3rpc/key.go`).

use bytes::Bytes;

use crate::error::Error;
use crate::keys::KeyRange;
use crate::limits::KEY_BYTES_MAX;
use crate::request::{DeleteRequest, PutRequest, RangeRequest};

/// Checks a range request.
///
/// # Errors
/// The key is empty.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    if is_empty_key(&request.range) {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

/// Checks a put request.
///
/// # Errors
/// The key is empty or too large, or the request sets a value with `ignore_value` or a lease with
/// `ignore_lease`.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.key.len() > KEY_BYTES_MAX {
        return Err(Error::RequestTooLarge);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Fixed quota cost of a put in addition to its key and value, as in etcd.
const PUT_COST_BYTES: usize = 256;

/// Quota cost of a lease.
pub const LEASE_COST_BYTES: u64 = 64;

/// Quota cost of a put in bytes (`server/storage/quota.go`).
pub fn put_cost(request: &PutRequest) -> u64 {
    (PUT_COST_BYTES + request.key.len() + request.value.len()) as u64
}

/// Approximate size of a request for `range`.
pub fn range_bytes(range: &KeyRange) -> usize {
    PUT_COST_BYTES + range.start().len() + range.end().map_or(0, Bytes::len)
}

/// Checks a delete request.
///
/// # Errors
/// The key is empty.
pub fn delete(request: &DeleteRequest) -> Result<(), Error> {
    if is_empty_key(&request.range) {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

pub(crate) fn is_empty_key(range: &KeyRange) -> bool {
    range.start().is_empty()
}
