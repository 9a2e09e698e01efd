//! Targets for network input from clients and peers, and for the responses the load generator
//! parses.

use bytes::{Bytes, BytesMut};
use engine::ids::MemberId;
use engine::node::cores::message::peer_wire;
use http2::{Code, Config, Connection, Fields, Handler, Role};
use prost::Message;
use proto::etcdserverpb as pb;
use server::api::convert;
use server::grpc::message::Decoder;
use server::http::parse::take_head;
use server::net::http_body::{Body, Framing};
use server::peer::call_head::CallHead;
use server::peer::hello::{HELLO_BYTES, Hello, NEWEST, OLDEST, Welcome};
use server::peer::{frame, join, refusal, upgrade};

/// Maximum message size, in bytes.
const MESSAGE_MAX: usize = 1000;

/// Discards all input and never responds.
struct Sink;

impl Handler for Sink {
    type Stream = ();

    fn opened(&mut self, _: u32, fields: Fields<'_>, _: bool) -> Result<(), Code> {
        match fields.get(b":path") {
            Some(_) => Ok(()),
            None => Err(Code::PROTOCOL_ERROR),
        }
    }

    fn headers(&mut self, _: u32, (): &mut (), _: Fields<'_>, _: bool) -> Result<(), Code> {
        Ok(())
    }

    fn data(&mut self, _: u32, (): &mut (), data: &[u8], _: bool) -> Result<usize, Code> {
        Ok(data.len())
    }

    fn reset(&mut self, _: u32, (): (), _: Code, _: usize) {}

    fn moved(&mut self, _: u32, (): &mut (), _: usize) {}
}

/// Feeds the input in two pieces; its first byte selects the split point.
fn connection(mut connection: Connection<()>, bytes: &[u8]) {
    let cut = bytes.first().map_or(0, |at| usize::from(*at) % bytes.len());
    let (first, second) = bytes.split_at(cut);
    for piece in [first, second] {
        connection.begin_turn();
        if connection.receive(piece, &mut Sink).is_err() {
            return;
        }
        connection.pump(&mut Sink);
        connection.sent(connection.output().len());
    }
}

pub fn http2_server(bytes: &[u8]) {
    connection(Connection::new(Role::Server, Config::default()), bytes);
}

pub fn http2_client(bytes: &[u8]) {
    let mut client = Connection::new(Role::Client, Config::default());
    let _ = client.open((), false, |block| block.common(b":method", b"POST"));
    connection(client, bytes);
}

pub fn grpc_frames(bytes: &[u8]) {
    let mut decoder = Decoder::new(MESSAGE_MAX);
    for mut piece in bytes.chunks(1 + bytes.len() / 3) {
        while !piece.is_empty() {
            match decoder.push(&mut piece) {
                Ok(Some(message)) => assert!(message.len() <= MESSAGE_MAX),
                Ok(None) => assert!(decoder.held() <= 2 * bytes.len()),
                Err(_) => return,
            }
        }
    }
}

pub fn messages(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(txn) = pb::TxnRequest::decode(bytes.clone()) {
        let compares = txn.compare.len();
        assert_eq!(convert::txn(txn).compare.len(), compares);
    }
    if let Ok(range) = pb::RangeRequest::decode(bytes.clone()) {
        let _ = convert::range(range);
    }
    if let Ok(put) = pb::PutRequest::decode(bytes.clone()) {
        assert_eq!(convert::put(put.clone()).key, put.key);
    }
    if let Ok(delete) = pb::DeleteRangeRequest::decode(bytes.clone()) {
        assert_eq!(convert::delete(delete.clone()).prev_kv, delete.prev_kv);
    }
    if let Ok(watch) = pb::WatchCreateRequest::decode(bytes) {
        let _ = convert::watch_create(watch);
    }
}

/// The HTTP request that opens a member's connection, or the response to it.
pub fn peer_upgrade(bytes: &[u8]) {
    let len = (0..bytes.len()).find(|len| upgrade::is_whole(&bytes[..*len]));
    let head = &bytes[..len.unwrap_or(bytes.len())];
    let _ = upgrade::check_response(head);
    if let Some(upgrade::Request::Upgrade(response)) = upgrade::read_request(head) {
        assert!(upgrade::check_response(response.as_bytes()).is_ok());
    }
}

/// A hello, whose checksum is made to fit, or the answer to one.
pub fn peer_hello(bytes: &[u8]) {
    if let Ok(welcome) = Welcome::decode(bytes) {
        assert!(bytes.starts_with(&welcome.encode()));
    }
    let mut sealed = [0; HELLO_BYTES];
    let (fields, crc) = sealed.split_at_mut(HELLO_BYTES - 4);
    fields
        .iter_mut()
        .zip(bytes)
        .for_each(|(to, from)| *to = *from);
    crc.copy_from_slice(&crc32c::crc32c(fields).to_le_bytes());
    if let Ok(hello) = Hello::decode(&sealed) {
        assert_eq!(hello.encode(), sealed);
        if let Ok(version) = hello.agree() {
            assert!((OLDEST..=NEWEST).contains(&version));
            assert!((hello.oldest..=hello.newest).contains(&version));
        }
    }
}

/// Parses the input as a whole peer connection.
pub fn peer_frames(bytes: &[u8]) {
    let rest = match bytes.split_first_chunk::<HELLO_BYTES>() {
        Some((first, rest)) if Hello::decode(first).is_ok() => rest,
        _ => bytes,
    };
    let mut received = BytesMut::from(rest);
    while let Ok(Some(frame)) = frame::take(&mut received, true) {
        peer_messages(&frame.payload);
    }
}

pub fn peer_messages(bytes: &[u8]) {
    if let Some(message) = peer_wire::decode(Bytes::copy_from_slice(bytes)) {
        let again = peer_wire::encode(&message).concat();
        assert_eq!(peer_wire::decode(again.into()), Some(message));
    }
}

/// Parses a call forwarded by another member.
pub fn peer_calls(bytes: &[u8]) {
    let mut payload = Bytes::copy_from_slice(bytes);
    if let Some(head) = CallHead::take(&mut payload, MemberId(1)) {
        let again = [&head.encode()[..], &payload].concat();
        let taken = CallHead::take(&mut again.into(), MemberId(1));
        assert_eq!(taken, Some(head));
    }
}

/// A peer's member list, or its reason for a rejection.
pub fn peer_replies(bytes: &[u8]) {
    let _ = join::read_answer(bytes);
    let _ = refusal::refusal(&mut Bytes::copy_from_slice(bytes));
}

pub fn http_head(bytes: &[u8]) {
    let mut buf = BytesMut::from(bytes);
    while let Ok(Some(_)) = take_head(&mut buf, &mut 0) {}
}

pub fn http_body(bytes: &[u8]) {
    let mut body = Body::new(Framing::Chunked);
    let (mut buf, mut out) = (BytesMut::new(), BytesMut::new());
    for piece in bytes.chunks(1 + bytes.len() / 3) {
        let room = MESSAGE_MAX - out.len();
        buf.extend_from_slice(piece);
        if body.take(&mut buf, &mut out, room).is_err() {
            return;
        }
        assert!(out.len() <= MESSAGE_MAX);
    }
}
