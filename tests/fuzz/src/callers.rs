//! Targets for other client input: gateway JSON, WebSockets, compressed messages and credentials.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Bytes, BytesMut};
use crypto::x509::{self, Certificate, Role};
use prost::Message;
use proto::etcdserverpb as pb;
use server::auth::jwt;
use server::grpc::Method;
use server::grpc::message::inflate;
use server::http::gateway::json::{Shape, Values};
use server::http::gateway::websocket::Reader;
use server::tls::certificate::revoked;

/// Maximum message size, in bytes.
const MESSAGE_MAX: usize = 1000;

/// Parses a body of concatenated JSON values, each as a message.
pub fn gateway_json(bytes: &[u8]) {
    let mut values = Values::new(Bytes::copy_from_slice(bytes));
    while let Ok(Some(value)) = values.read_next() {
        let read = |method| Shape::of(method).and_then(|shape| shape.read(&value).ok());
        if let Some(message) = read(Method::KvTxn) {
            assert!(pb::TxnRequest::decode(&message[..]).is_ok());
        }
        if let Some(message) = read(Method::Watch) {
            assert!(pb::WatchRequest::decode(&message[..]).is_ok());
        }
    }
}

pub fn websocket(bytes: &[u8]) {
    let mut reader = Reader::new(MESSAGE_MAX);
    let mut buf = BytesMut::new();
    for piece in bytes.chunks(1 + bytes.len() / 3) {
        buf.extend_from_slice(piece);
        loop {
            match reader.take(&mut buf) {
                Ok(Some(_)) => assert!(reader.kept() <= MESSAGE_MAX),
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
}

pub fn gzip(bytes: &[u8]) {
    if let Ok(message) = inflate(bytes, MESSAGE_MAX) {
        assert!(message.len() <= MESSAGE_MAX);
    }
}

/// Parses the input as a raw JWT, then as a JWT header (first line) and claims (the rest).
pub fn token(bytes: &[u8]) {
    if let Ok(token) = std::str::from_utf8(bytes) {
        assert!(jwt::read(token, 1, |_, _, _| false).is_none());
    }
    let line = bytes.iter().position(|byte| *byte == b'\n');
    let (header, claims) = bytes.split_at(line.unwrap_or(bytes.len()));
    let [header, claims] = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part));
    let _ = jwt::read(&format!("{header}.{claims}."), 1, |_, _, _| true);
}

/// Parses the input as a certificate, a CRL and a private key.
pub fn certificate(bytes: &[u8]) {
    let _ = revoked(bytes);
    let _ = (crypto::to_pkcs8(bytes), crypto::pem::private_key(bytes));
    let Ok(shown) = Certificate::parse(bytes) else {
        return;
    };
    let _ = (shown.alt_names().cover("a.test"), shown.has_oversized_key());
    let chain = std::slice::from_ref(&shown);
    let verified = x509::verify(&shown, chain, &[], Role::Client, shown.not_before);
    // There are no trust anchors.
    assert!(verified.is_err());
}
