//! Describes requests for the log and the status page: keys and sizes, never values or passwords.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::{etcdserverpb as pb, v3electionpb, v3lockpb};

use super::method::Method;
use crate::rpc::scan;

const SHOWN_BYTES_MAX: usize = 256;
/// The characters from here on are invisible or private.
const TAGS: char = '\u{e0000}';

/// The start of a key or name, with escapes for all that is not printable UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(SHOWN_BYTES_MAX)].utf8_chunks() {
        for (at, letter) in chunk.valid().char_indices() {
            // Rust would escape the marks that combine with the letter before them.
            let continues_word = at > 0 && letter < TAGS && unicode_ident::is_xid_continue(letter);
            if continues_word || letter == '\'' {
                text.push(letter);
            } else {
                text.extend(letter.escape_debug());
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if bytes.len() > SHOWN_BYTES_MAX {
        text.push('…');
    }
    text
}

fn read<M: Message + Default>(request: &Bytes) -> Option<M> {
    M::decode(request.clone()).ok()
}

fn operation(method: Method, request: &Bytes) -> Option<Request> {
    match method {
        Method::KvRange => read(request).map(Request::RequestRange),
        Method::KvPut => read(request).map(Request::RequestPut),
        Method::KvDeleteRange => read(request).map(Request::RequestDeleteRange),
        Method::KvTxn => read(request).map(Request::RequestTxn),
        _ => None,
    }
}

fn describe(operation: &Request, key: Option<&[u8]>) -> String {
    let key = printable(key.unwrap_or_default());
    let range = |end: &[u8]| format!("key:\"{key}\" range_end:\"{}\"", printable(end));
    match operation {
        Request::RequestRange(it) => {
            format!(
                "{} limit:{} revision:{}",
                range(&it.range_end),
                it.limit,
                it.revision
            )
        }
        Request::RequestPut(it) => {
            format!(
                "key:\"{key}\" value_size:{} lease:{}",
                it.value.len(),
                it.lease
            )
        }
        Request::RequestDeleteRange(it) => range(&it.range_end),
        Request::RequestTxn(it) => format!(
            "compares:{} first_key:\"{key}\" success:{} failure:{}",
            it.compare.len(),
            it.success.len(),
            it.failure.len()
        ),
    }
}

/// What a request asks for. Just the method's name if it did not arrive or cannot be decoded.
pub(super) fn content(method: Method, request: &Bytes) -> String {
    let name = |name: &[u8]| format!("name:\"{}\"", printable(name));
    let summary = match method {
        _ if request.is_empty() => None,
        Method::KvCompact => read::<pb::CompactionRequest>(request)
            .map(|it| format!("compaction revision:{}", it.revision)),
        Method::LeaseGrant => read::<pb::LeaseGrantRequest>(request)
            .map(|it| format!("lease_grant ttl:{} id:{:x}", it.ttl, it.id)),
        Method::LeaseRevoke => {
            read::<pb::LeaseRevokeRequest>(request).map(|it| format!("lease_revoke id:{:x}", it.id))
        }
        Method::Authenticate => {
            read::<pb::AuthenticateRequest>(request).map(|it| name(it.name.as_bytes()))
        }
        Method::LockLock => read::<v3lockpb::LockRequest>(request).map(|it| name(&it.name)),
        Method::ElectionCampaign => {
            read::<v3electionpb::CampaignRequest>(request).map(|it| name(&it.name))
        }
        _ => operation(method, request).map(|it| describe(&it, scan::first_key(method, request))),
    };
    summary.unwrap_or_else(|| method.name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_text_is_escaped() {
        for plain in ["हिन्दी", "ที่นี่", "cafe\u{301}", "it's"] {
            assert_eq!(printable(plain.as_bytes()), plain);
        }
        assert_eq!(printable(b"\\'\n\x1b\xff"), r"\\'\n\u{1b}\xff");
        assert_eq!(printable("\u{301}\u{202e}".as_bytes()), r"\u{301}\u{202e}");
    }

    #[test]
    fn logged_request_omits_values() {
        let put = pb::PutRequest {
            key: "a\"b".into(),
            value: "secret".into(),
            ..Default::default()
        };
        let summary = content(Method::KvPut, &put.encode_to_vec().into());
        assert_eq!(summary, r#"key:"a\"b" value_size:6 lease:0"#);
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "k".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let summary = content(Method::KvTxn, &txn.encode_to_vec().into());
        assert_eq!(summary, "compares:1 first_key:\"k\" success:0 failure:0");
        assert_eq!(content(Method::KvPut, &Bytes::from_static(b"\xff")), "Put");
        let grant = pb::LeaseGrantRequest { ttl: 5, id: 0xab };
        let summary = content(Method::LeaseGrant, &grant.encode_to_vec().into());
        assert_eq!(summary, "lease_grant ttl:5 id:ab");
        assert_eq!(content(Method::Alarm, &Bytes::new()), "Alarm");
    }
}
