//! Errors sent between peers: a gRPC code and a message.

use bytes::{BufMut, Bytes, BytesMut};
use engine::group::types::Peer;

use crate::grpc::{Code, Status};

/// etcd's wording, which container images match to detect a recreated cluster.
pub const MISMATCH: &str = "cluster ID mismatch";

/// Logs why the connection to a member failed.
pub fn warn(member: u64, peer: &Peer, cause: &str) {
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
        why = detail,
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
    Status::new(code.unwrap_or(Code::Unknown), text)
}
