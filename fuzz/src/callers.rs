//! Targets for other client input: gateway JSON, WebSockets, compressed messages and credentials.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Bytes, BytesMut};
use prost::Message;
use proto::etcdserverpb as pb;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use server::auth::jwt;
use server::grpc::Method;
use server::grpc::message::inflate;
use server::http::gateway::json::{Shape, Values};
use server::http::gateway::websocket::Reader;
use server::tls::constraints::Limits;
use server::tls::{certificate as x509, end_entity};
use webpki::KeyUsage;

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

/// Parses the input as a certificate and as a CRL.
pub fn certificate(bytes: &[u8]) {
    let _ = x509::revoked(bytes);
    let shown = CertificateDer::from(bytes);
    let _ = (x509::names(&shown), x509::common_name(&shown));
    let _ = (x509::serial(&shown), x509::seconds_left(&shown));
    let _ = Limits::of(&shown);
    let verified = end_entity::verify(
        (&shown, &[]),
        (KeyUsage::client_auth(), UnixTime::now()),
        (&[], &|_, _| true),
        &ring::default_provider().signature_verification_algorithms,
    );
    // There are no trust anchors.
    assert!(verified.is_err());
}
