//! Lets a connection's large messages come in a few at a time. A client may interleave the frames
//! of any number of them, and all would then be incomplete at once.
//!
//! A message that has to wait gets no flow-control credit. While any waits, the client is told to
//! use small windows for all streams, and the others get credit for their whole length.

use std::collections::BTreeSet;

use http2::Connection;

use super::receiving::Receiving;
use crate::admission::limits::{Limits, SMALL_BYTES_MAX};

/// Lets the oldest messages of `streams` in, as far as there is room, and forgets the streams that
/// have no incomplete large message. To be called in each turn.
pub(super) fn admit(streams: &mut BTreeSet<u32>, h2: &mut Connection<Receiving>, limits: &Limits) {
    if streams.is_empty() {
        return;
    }
    let (mut coming, mut waiting) = (0, Vec::new());
    streams.retain(|id| {
        let call = h2.stream(*id);
        let Some((bytes, call)) = call.and_then(|it| Some((it.large_message()?, it))) else {
            return false;
        };
        match call.is_let_in {
            true => coming += bytes,
            false => waiting.push((*id, bytes)),
        }
        true
    });
    let has_room = |(_, bytes): &&(u32, usize)| {
        coming += bytes;
        coming - bytes < limits.connection_requests_max()
    };
    let admitted = waiting.iter().take_while(has_room).count();
    h2.narrow_streams((admitted < waiting.len()).then_some(SMALL_BYTES_MAX as u32));
    for (id, bytes) in waiting.drain(..admitted) {
        let call = h2.stream(id).expect("the stream was just seen");
        call.is_let_in = true;
        let owed = std::mem::take(&mut call.owed);
        h2.release(id, owed);
        h2.lend(id, bytes);
    }
}
