//! Hand-written protobuf encoding for the API's hot responses. Constant header fields are encoded
//! once, and key-value pairs that the engine has already encoded are passed through without
//! copying. The output is identical to prost's.

use std::borrow::Cow;

use bytes::Bytes;
use engine::env::turn::pace;
use engine::event::{Event, KeyValue, Previous};
use engine::format::kv_wire::{KvFields, varint_len, write_varint};
use engine::format::rope::Rope;
use engine::limits::STEP_KEYS;
use engine::request::{DeleteReply, OpReply, PutReply, RangeReply, TxnReply};
use engine::watch::{EventBatch, Kind, Response as WatchResponse};
use http2::Pieces;

use super::message::{PREFIX_BYTES, Reply, put_prefix};

/// Pieces of at least this size are referenced. Smaller ones are cheaper to copy.
const PIECE_BYTES: usize = 4 << 10;

// Field numbers and wire types, from the `.proto` files.
const HEADER: u8 = 0x0a;
const PREV_KV: u8 = 0x12;
const MORE: u8 = 0x18;
const COUNT: u8 = 0x20;
const DELETED: u8 = 0x10;
const PREV_KVS: u8 = 0x1a;
const SUCCEEDED: u8 = 0x10;
const RESPONSES: u8 = 0x1a;
const RESPONSE_RANGE: u8 = 0x0a;
const RESPONSE_PUT: u8 = 0x12;
const RESPONSE_DELETE: u8 = 0x1a;
const RESPONSE_TXN: u8 = 0x22;
const REVISION: u8 = 0x18;
const RAFT_TERM: u8 = 0x20;
const WATCH_ID: u8 = 0x10;
const CREATED: u8 = 0x18;
const CANCELED: u8 = 0x20;
const COMPACT_REVISION: u8 = 0x28;
const CANCEL_REASON: u8 = 0x32;
const FRAGMENT: u8 = 0x38;
const EVENTS: u8 = 0x5a;
const EVENT_TYPE: u8 = 0x08;
const EVENT_KV: u8 = 0x12;
const EVENT_PREV_KV: u8 = 0x1a;
const RANGE_RESPONSE: u8 = 0x0a;

#[derive(Clone, Debug)]
pub struct HeaderBase {
    /// The encoded `cluster_id` and `member_id` fields.
    fixed: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
pub struct Header<'a> {
    fixed: &'a [u8],
    revision: i64,
    raft_term: u64,
}

impl HeaderBase {
    pub fn new(cluster_id: u64, member_id: u64) -> Self {
        let mut fixed = Vec::with_capacity(22);
        put_int(&mut fixed, 0x08, cluster_id);
        put_int(&mut fixed, 0x10, member_id);
        Self { fixed }
    }

    pub fn at(&self, revision: i64, raft_term: u64) -> Header<'_> {
        Header {
            fixed: &self.fixed,
            revision,
            raft_term,
        }
    }
}

impl Header<'_> {
    fn inner(revision: i64) -> Self {
        Self {
            fixed: &[],
            revision,
            raft_term: 0,
        }
    }

    fn len(&self) -> usize {
        self.fixed.len() + int_len(self.revision as u64) + int_len(self.raft_term)
    }

    fn field_len(&self) -> usize {
        field_len(self.len())
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_len(out, HEADER, self.len());
        out.extend_from_slice(self.fixed);
        put_int(out, REVISION, self.revision as u64);
        put_int(out, RAFT_TERM, self.raft_term);
    }
}

pub fn put(header: Header<'_>, reply: &PutReply) -> Reply {
    let mut out = ReplyWriter::new(put_body_len(&header, reply));
    put_body(&mut out, &header, reply);
    out.finish()
}

pub fn delete(header: Header<'_>, reply: &DeleteReply) -> Reply {
    let mut out = ReplyWriter::new(delete_body_len(&header, reply));
    delete_body(&mut out, &header, reply);
    out.finish()
}

/// Encodes a `RangeResponse` without copying large key-value data.
pub fn range(header: Header<'_>, mut reply: RangeReply) -> Reply {
    let mut out = ReplyWriter::new(range_body_len(&header, &reply));
    range_body(&mut out, &header, take_kvs(&mut reply), &reply);
    out.finish()
}

/// Encodes a `TxnResponse` without copying large key-value data.
pub fn txn(header: Header<'_>, reply: &TxnReply) -> Reply {
    let mut out = ReplyWriter::new(txn_body_len(&header, reply));
    txn_body(&mut out, &header, reply);
    out.finish()
}

/// Encodes a `RangeStreamResponse`. Only the last one has a header, `more` and `count`.
pub fn range_part(last: Option<Header<'_>>, mut reply: RangeReply) -> Reply {
    let len = match &last {
        Some(header) => range_body_len(header, &reply),
        None => reply.kvs_bytes(),
    };
    let mut out = ReplyWriter::new(field_len(len));
    put_len(&mut out.buf, RANGE_RESPONSE, len);
    match last {
        Some(header) => range_body(&mut out, &header, take_kvs(&mut reply), &reply),
        None => take_kvs(&mut reply).for_each(|run| out.run(run)),
    }
    out.finish()
}

/// Encodes a `WatchResponse`. Events are encoded once for all watchers that share a batch.
pub fn watch(header: Header<'_>, response: &WatchResponse) -> Reply {
    let mut buf = Vec::with_capacity(64);
    header.put(&mut buf);
    put_int(&mut buf, WATCH_ID, response.watch_id as u64);
    let (created, canceled, compacted, reason) = match &response.kind {
        Kind::Created => (1, 0, 0, ""),
        Kind::Refused { reason } => (1, 1, 0, &**reason),
        Kind::Failed { reason } => (0, 1, 0, &**reason),
        Kind::Canceled { compact_revision } => (0, 1, *compact_revision, ""),
        Kind::Events { .. } | Kind::Progress => (0, 0, 0, ""),
    };
    put_int(&mut buf, CREATED, created);
    put_int(&mut buf, CANCELED, canceled);
    put_int(&mut buf, COMPACT_REVISION, compacted as u64);
    if !reason.is_empty() {
        put_len(&mut buf, CANCEL_REASON, reason.len());
        buf.extend_from_slice(reason.as_bytes());
    }
    put_int(
        &mut buf,
        FRAGMENT,
        u64::from(matches!(response.kind, Kind::Events { fragment: true, .. })),
    );
    let Kind::Events { batch, prev_kv, .. } = &response.kind else {
        return Bytes::from(buf).into();
    };
    let prev_kv = *prev_kv;
    let mut out = ReplyWriter::new(buf.len() + batch.wire_bytes(prev_kv));
    out.buf.extend_from_slice(&buf);
    if has_large_values(batch, prev_kv) {
        for event in batch.events() {
            let prev = begin_event(&mut out.buf, event, prev_kv, |_, _| ());
            out.kv(EVENT_KV, &event.kv);
            prev.inspect(|prev| out.kv(EVENT_PREV_KV, prev));
        }
    } else {
        out.piece(&batch.encoded(prev_kv, |events| encode_events(events, prev_kv)));
    }
    out.finish()
}

/// Then it is cheaper to encode the rest for each watcher than to copy the values once.
fn has_large_values(batch: &EventBatch, prev_kv: bool) -> bool {
    batch.events().len() <= STEP_KEYS
        && batch.wire_bytes(prev_kv) > batch.events().len() * 2 * PIECE_BYTES
}

/// The events that [`encode_ahead`] encodes in one step.
const STEP_EVENTS: usize = 8;

/// Events as entries of `WatchResponse.events`.
pub fn encode_events(events: &[Event], prev_kv: bool) -> Bytes {
    let mut out = Vec::new();
    put_events(&mut out, events, prev_kv);
    out.into()
}

/// Encodes the events of a response in steps, so that [`watch`] finds that done.
pub async fn encode_ahead(response: &WatchResponse) {
    let Kind::Events { batch, prev_kv, .. } = &response.kind else {
        return;
    };
    let mut out = Vec::new();
    for events in batch.events().chunks(STEP_EVENTS) {
        if batch.is_encoded(*prev_kv) || has_large_values(batch, *prev_kv) {
            return;
        }
        out.reserve_exact(batch.wire_bytes(*prev_kv).saturating_sub(out.len()));
        put_events(&mut out, events, *prev_kv);
        pace().await;
    }
    batch.encoded(*prev_kv, |_| out.into());
}

fn put_events(out: &mut Vec<u8>, events: &[Event], prev_kv: bool) {
    for event in events {
        let prev = begin_event(out, event, prev_kv, Vec::reserve);
        put_kv(out, EVENT_KV, &event.kv);
        prev.inspect(|prev| put_kv(out, EVENT_PREV_KV, prev));
    }
}

/// Writes what comes before an event's pairs, and returns the previous one if that is to be sent.
fn begin_event<'a>(
    out: &mut Vec<u8>,
    event: &'a Event,
    prev_kv: bool,
    reserve: impl Fn(&mut Vec<u8>, usize),
) -> Option<&'a KeyValue> {
    let prev = match &event.prev {
        Previous::Known(prev) if prev_kv => Some(&**prev),
        _ => None,
    };
    let len = int_len(u64::from(event.delete)) + kv_len(&event.kv) + prev.map_or(0, kv_len);
    reserve(out, field_len(len));
    put_len(out, EVENTS, len);
    put_int(out, EVENT_TYPE, u64::from(event.delete));
    prev
}

fn put_body_len(header: &Header<'_>, reply: &PutReply) -> usize {
    header.field_len() + reply.prev.as_ref().map_or(0, kv_len)
}

fn put_body(out: &mut ReplyWriter, header: &Header<'_>, reply: &PutReply) {
    header.put(&mut out.buf);
    if let Some(prev) = &reply.prev {
        out.kv(PREV_KV, prev);
    }
}

fn delete_body_len(header: &Header<'_>, reply: &DeleteReply) -> usize {
    let prev: usize = reply.prev.iter().map(kv_len).sum();
    header.field_len() + int_len(reply.deleted as u64) + prev
}

fn delete_body(out: &mut ReplyWriter, header: &Header<'_>, reply: &DeleteReply) {
    header.put(&mut out.buf);
    put_int(&mut out.buf, DELETED, reply.deleted as u64);
    for prev in &reply.prev {
        out.kv(PREV_KVS, prev);
    }
}

fn range_body_len(header: &Header<'_>, reply: &RangeReply) -> usize {
    let kvs = reply.kvs_bytes();
    header.field_len() + kvs + int_len(u64::from(reply.more)) + int_len(reply.count as u64)
}

/// A list hands its runs over, so that no value's reference count has to change.
fn take_kvs(reply: &mut RangeReply) -> impl Iterator<Item = Cow<'static, Rope>> + use<> {
    std::mem::take(&mut reply.kvs).into_iter().map(Cow::Owned)
}

/// `kvs` are those of `reply`.
fn range_body<'a>(
    out: &mut ReplyWriter,
    header: &Header<'_>,
    kvs: impl Iterator<Item = Cow<'a, Rope>>,
    reply: &RangeReply,
) {
    header.put(&mut out.buf);
    kvs.for_each(|run| out.run(run));
    put_int(&mut out.buf, MORE, u64::from(reply.more));
    put_int(&mut out.buf, COUNT, reply.count as u64);
}

/// Returns the tag and body length of one response within a transaction. etcd gives a nested
/// transaction an empty header, and every other operation a header with only its revision.
fn op_len(op: &OpReply) -> (u8, usize) {
    match op {
        OpReply::Range(r) => (
            RESPONSE_RANGE,
            range_body_len(&Header::inner(r.revision), r),
        ),
        OpReply::Put(r) => (RESPONSE_PUT, put_body_len(&Header::inner(r.revision), r)),
        OpReply::Delete(r) => (
            RESPONSE_DELETE,
            delete_body_len(&Header::inner(r.revision), r),
        ),
        OpReply::Txn(r) => (RESPONSE_TXN, txn_body_len(&Header::inner(0), r)),
    }
}

fn txn_body_len(header: &Header<'_>, reply: &TxnReply) -> usize {
    let ops = reply
        .responses
        .iter()
        .map(|op| field_len(field_len(op_len(op).1)));
    header.field_len() + int_len(u64::from(reply.succeeded)) + ops.sum::<usize>()
}

fn txn_body(out: &mut ReplyWriter, header: &Header<'_>, reply: &TxnReply) {
    header.put(&mut out.buf);
    put_int(&mut out.buf, SUCCEEDED, u64::from(reply.succeeded));
    for op in &reply.responses {
        let (tag, len) = op_len(op);
        put_len(&mut out.buf, RESPONSES, field_len(len));
        put_len(&mut out.buf, tag, len);
        match op {
            OpReply::Range(r) => range_body(
                out,
                &Header::inner(r.revision),
                r.kvs.iter().map(Cow::Borrowed),
                r,
            ),
            OpReply::Put(r) => put_body(out, &Header::inner(r.revision), r),
            OpReply::Delete(r) => delete_body(out, &Header::inner(r.revision), r),
            OpReply::Txn(r) => txn_body(out, &Header::inner(0), r),
        }
    }
}

/// Encoded size of a key-value field with a one-byte tag.
fn kv_len(kv: &KeyValue) -> usize {
    field_len(KvFields::from(kv).encoded_len())
}

fn put_kv(out: &mut Vec<u8>, tag: u8, kv: &KeyValue) {
    let fields = KvFields::from(kv);
    put_len(out, tag, fields.encoded_len());
    fields.write(out);
}

/// Encoded size of a length-delimited field with a one-byte tag.
fn field_len(len: usize) -> usize {
    1 + varint_len(len as u64) + len
}

fn int_len(value: u64) -> usize {
    if value == 0 { 0 } else { 1 + varint_len(value) }
}

fn put_len(out: &mut Vec<u8>, tag: u8, len: usize) {
    out.push(tag);
    write_varint(out, len as u64);
}

fn put_int(out: &mut Vec<u8>, tag: u8, value: u64) {
    if value != 0 {
        out.push(tag);
        write_varint(out, value);
    }
}

struct ReplyWriter {
    buf: Vec<u8>,
    done: Option<Pieces>,
    len: usize,
}

impl ReplyWriter {
    /// For a message of exactly `len` bytes.
    fn new(len: usize) -> Self {
        let mut buf = Vec::with_capacity(PREFIX_BYTES + len.min(PIECE_BYTES));
        put_prefix(&mut buf, len);
        Self {
            buf,
            done: None,
            len,
        }
    }

    /// Writes a key-value field without copying a large value.
    fn kv(&mut self, tag: u8, kv: &KeyValue) {
        let fields = KvFields::from(kv);
        put_len(&mut self.buf, tag, fields.encoded_len());
        fields.write_before_value(&mut self.buf);
        self.piece(&kv.value);
        fields.write_after_value(&mut self.buf);
    }

    fn piece(&mut self, piece: &Bytes) {
        if piece.len() < PIECE_BYTES {
            self.buf.extend_from_slice(piece);
            return;
        }
        self.flush().push(piece.clone(), Vec::new());
    }

    fn run(&mut self, run: Cow<'_, Rope>) {
        if run.values().is_empty() {
            return self.piece(run.between());
        }
        let (between, values) = run.into_owned().into_parts();
        self.flush().push(between, values);
    }

    fn flush(&mut self) -> &mut Pieces {
        let done = self.done.get_or_insert_default();
        done.push(std::mem::take(&mut self.buf).into(), Vec::new());
        done
    }

    #[inline]
    fn finish(self) -> Reply {
        let reply = Reply::from_framed(match self.done {
            None => Bytes::from(self.buf).into(),
            Some(mut done) => {
                done.push(self.buf.into(), Vec::new());
                done
            }
        });
        debug_assert_eq!(reply.len(), PREFIX_BYTES + self.len);
        reply
    }
}

#[cfg(test)]
mod tests;
