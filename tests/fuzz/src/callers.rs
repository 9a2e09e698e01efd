//! Targets for other client input: gateway JSON, WebSockets, compressed messages and credentials.

use aws_lc_rs::signature::Ed25519KeyPair;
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

/// The DER between a certificate's signed part and the 64 bytes of its Ed25519 signature.
const ED25519_SIGNATURE_PREFIX: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70\x03\x41\x00";

/// Certificates in DER, from a leaf to a root. All in the corpus have the Ed25519 key of zeros,
/// with which each is signed again, so that a mutation gets past the signature.
pub fn certificate_chain(mut bytes: &[u8]) {
    let mut encoded = Vec::new();
    while let Some(der) = long_sequence(bytes).filter(|it| Certificate::parse(it).is_ok()) {
        bytes = &bytes[der.len()..];
        encoded.push(der);
    }
    if !bytes.is_empty() || !(2..=8).contains(&encoded.len()) {
        return;
    }
    let key = Ed25519KeyPair::from_seed_unchecked(&[0; 32]).expect("any 32 bytes are a seed");
    let with = |der: &[u8], signature: &[u8]| {
        // As in Go, bytes may follow the signature, so it is found from the front.
        let start = 4 + long_sequence(&der[4..])?.len();
        let rest = der[start..].strip_prefix(ED25519_SIGNATURE_PREFIX)?;
        let before = &der[..der.len() - rest.len()];
        Certificate::parse(&[before, signature, rest.get(signature.len()..)?].concat()).ok()
    };
    let signed = |der: &&[u8]| with(der, key.sign(long_sequence(&der[4..])?).as_ref());
    let Some(chain) = encoded.iter().map(signed).collect::<Option<Vec<_>>>() else {
        return;
    };
    let (below, root) = chain.split_at(chain.len() - 1);
    let is_valid = |leaf, now| x509::verify(leaf, below, root, Role::Client, now).is_ok();
    let (now, forged) = (chain[0].not_before, with(encoded[0], &[0xff; 64]));
    if is_valid(&chain[0], now) {
        assert!(root[0].not_before <= now && !is_valid(&chain[0], now - 1));
        let is_root = long_sequence(&encoded[0][4..]) == long_sequence(&encoded[below.len()][4..]);
        assert!(is_root || !forged.iter().any(|it| is_valid(it, now)));
    }
}

/// The DER sequence that `bytes` begin with, if its length takes two bytes.
fn long_sequence(bytes: &[u8]) -> Option<&[u8]> {
    let len = bytes.strip_prefix(b"\x30\x82")?.first_chunk()?;
    bytes.get(..4 + usize::from(u16::from_be_bytes(*len)))
}
