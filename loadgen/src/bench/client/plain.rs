//! Encodes plain puts and gets without allocating. All clients of a thread use one buffer, which
//! therefore stays in the CPU's cache.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use prost::Message;

use crate::client::frame;

/// A `PutRequest` or a `RangeRequest`: a field that is not set is not sent.
#[derive(Message)]
pub struct Plain {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
    #[prost(bool, tag = "7")]
    pub serializable: bool,
}

thread_local! {
    static SCRATCH: RefCell<(Plain, BytesMut)> = RefCell::default();
}

pub fn encode(fill: impl FnOnce(&mut Plain)) -> Bytes {
    SCRATCH.with_borrow_mut(|(request, buffer)| {
        request.clear();
        fill(request);
        frame(buffer, request)
    })
}
