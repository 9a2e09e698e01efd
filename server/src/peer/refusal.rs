//! Errors sent between peers: a gRPC code and a message.

use std::cell::RefCell;
use std::io;
use std::sync::Mutex;

use bytes::{BufMut, Bytes, BytesMut};
use engine::group::types::Peer;
use engine::ids::MemberId;

use crate::grpc::{Code, Status};
use crate::log::throttle::Throttle;
use crate::net::rejected;

/// etcd's wording, which container images match to detect a recreated cluster.
pub const MISMATCH: &str = "cluster ID mismatch";

thread_local! {
    /// The recently logged refusals, by member and cause. The rate limit bounds their number.
    static LOGGED: RefCell<Throttle<(MemberId, String)>> = const { RefCell::new(Throttle::new()) };
}

/// Whether to log that `member` was refused with `error`. It redials many times a second.
pub fn should_log(member: MemberId, error: &io::Error) -> bool {
    let cause = (member, error.to_string());
    LOGGED.with_borrow_mut(|logged| logged.admit_if(cause, rejected::has_room))
}

/// Logs why the connection to a member failed, unless another executor just has.
pub fn warn(member: MemberId, peer: &Peer, cause: &str) {
    static WARNED: Mutex<Throttle<(MemberId, String)>> = Mutex::new(Throttle::new());
    if !WARNED
        .lock()
        .is_ok_and(|mut it| it.admit((member, cause.to_owned())))
    {
        return;
    }
    // Images match the whole of the `error` field.
    let (error, detail) = match cause.split_once(": ") {
        Some((MISMATCH, detail)) => (MISMATCH, Some(detail)),
        _ => (cause, None),
    };
    tracing::warn!(
        member = format!("{member:x}"),
        name = peer.name,
        peer_urls = peer.peer_urls.join(","),
        error,
        detail,
        "no connection to a member"
    );
}

/// Encodes the payload of a refusal frame.
pub fn refuse(status: &Status) -> Vec<Bytes> {
    let mut payload = BytesMut::with_capacity(1 + status.message.len());
    payload.put_u8(status.code as u8);
    payload.put_slice(status.message.as_bytes());
    vec![payload.freeze()]
}

/// Decodes the payload of a refusal frame.
pub fn refusal(payload: &mut Bytes) -> Status {
    let code = match payload.is_empty() {
        true => 0,
        false => payload.split_to(1)[0],
    };
    let code = Code::ALL.into_iter().find(|known| *known as u8 == code);
    let text = String::from_utf8_lossy(payload).into_owned();
    Status::from_peer(code.unwrap_or(Code::Unknown), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_decide_a_retry_keep_their_type_between_members() {
        use engine::error::Error;
        for error in [Error::NoLeader, Error::LeaderChanged] {
            let mut sent = refuse(&error.clone().into()).remove(0);
            assert_eq!(refusal(&mut sent).error(), Some(&error));
        }
    }

    #[test]
    fn repeated_refusal_is_logged_once() {
        let logs = |member, cause: &str| should_log(member, &io::Error::other(cause));
        assert!(logs(MemberId(1), "old protocol"));
        assert!(!logs(MemberId(1), "old protocol"));
        assert!(logs(MemberId(2), "old protocol"));
        assert!(logs(MemberId(1), "removed"));
    }
}
