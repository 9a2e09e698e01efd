//! Incremental protobuf to JSON conversion. It walks the encoded response field by field, so a
//! large response is never decoded whole and does not block its core.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Buf, Bytes};
use prost::DecodeError;
use prost::encoding::bytes::merge;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::Value;

/// Maximum message nesting, more than any etcd transaction response has.
const DEPTH_MAX: usize = 400;

/// A conversion in progress. Fields are written in wire order, which is field number order for
/// everything this server encodes.
#[derive(Debug)]
pub struct Writing {
    out: Vec<u8>,
    open: Vec<Open>,
}

#[derive(Debug)]
struct Open {
    descriptor: MessageDescriptor,
    rest: Bytes,
    is_first: bool,
    /// The repeated field whose JSON array is open.
    list: Option<u32>,
}

impl Open {
    fn new(descriptor: MessageDescriptor, rest: Bytes) -> Self {
        Self {
            descriptor,
            rest,
            is_first: true,
            list: None,
        }
    }
}

impl Writing {
    pub(super) fn new(descriptor: MessageDescriptor, message: Bytes) -> Self {
        Self {
            out: vec![b'{'],
            open: vec![Open::new(descriptor, message)],
        }
    }

    /// Writes about `bytes` more, and at least one whole field. Returns whether more remains.
    pub fn step(&mut self, bytes: usize) -> Result<bool, String> {
        let until = self.out.len().saturating_add(bytes);
        while let Some(open) = self.open.last_mut() {
            if self.out.len() >= until {
                return Ok(true);
            }
            if open.rest.has_remaining() {
                let field = field(open, &mut self.out).map_err(|error| error.to_string())?;
                if let Some(inner) = field {
                    if self.open.len() == DEPTH_MAX {
                        return Err("message is nested too deeply".to_owned());
                    }
                    self.open.push(inner);
                }
            } else {
                if open.list.is_some() {
                    self.out.push(b']');
                }
                self.out.push(b'}');
                self.open.pop();
            }
        }
        Ok(false)
    }

    pub fn finish(self) -> Vec<u8> {
        self.out
    }
}

/// Writes the next field of `open`. If it is a nested message, returns it to be written next.
fn field(open: &mut Open, out: &mut Vec<u8>) -> Result<Option<Open>, DecodeError> {
    let rest = &mut open.rest;
    let (number, wire) = decode_key(rest)?;
    let field = open.descriptor.get_field(number);
    let (Some(field), WireType::Varint | WireType::LengthDelimited) = (field, wire) else {
        // etcd's messages use no other wire types.
        skip_field(wire, number, rest, DecodeContext::default())?;
        return Ok(None);
    };
    let kind = field.kind();
    // Default values are left out.
    let tells_default = field.supports_presence() || field.is_list();
    if wire == WireType::Varint {
        let bits = decode_varint(rest)?;
        if bits != 0 || tells_default {
            name(open, &field, out);
            write_number(out, &kind, bits);
        }
        return Ok(None);
    }
    let mut bytes = delimited(rest)?;
    match kind {
        Kind::Message(inner) => {
            name(open, &field, out);
            out.push(b'{');
            return Ok(Some(Open::new(inner, bytes)));
        }
        Kind::String | Kind::Bytes if bytes.is_empty() && !tells_default => {}
        Kind::String => {
            name(open, &field, out);
            write_text(out, &String::from_utf8_lossy(&bytes));
        }
        Kind::Bytes => {
            name(open, &field, out);
            write_base64(out, &bytes);
        }
        // A packed repeated field.
        _ => {
            while bytes.has_remaining() {
                name(open, &field, out);
                write_number(out, &kind, decode_varint(&mut bytes)?);
            }
        }
    }
    Ok(None)
}

/// Reads the payload of a length-delimited field.
fn delimited(rest: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut bytes = Bytes::new();
    merge(
        WireType::LengthDelimited,
        &mut bytes,
        rest,
        DecodeContext::default(),
    )?;
    Ok(bytes)
}

fn name(open: &mut Open, field: &FieldDescriptor, out: &mut Vec<u8>) {
    let number = field.number();
    if open.list == Some(number) {
        return out.push(b',');
    }
    if open.list.take().is_some() {
        out.push(b']');
    }
    if !std::mem::take(&mut open.is_first) {
        out.push(b',');
    }
    write_text(out, field.name());
    out.push(b':');
    if field.is_list() {
        out.push(b'[');
        open.list = Some(number);
    }
}

fn write_number(out: &mut Vec<u8>, kind: &Kind, bits: u64) {
    let text = match kind {
        Kind::Bool => (bits != 0).to_string(),
        Kind::Int32 => (bits as i32).to_string(),
        Kind::Uint32 => (bits as u32).to_string(),
        // 64-bit integers are strings because not every JSON parser can represent them.
        Kind::Int64 => return write_text(out, &(bits as i64).to_string()),
        Kind::Uint64 => return write_text(out, &bits.to_string()),
        Kind::Enum(names) => match names.get_value(bits as i32) {
            Some(value) => return write_text(out, value.name()),
            None => (bits as i32).to_string(),
        },
        // Not in etcd's messages.
        _ => "null".to_owned(),
    };
    out.extend_from_slice(text.as_bytes());
}

fn write_text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(Value::from(text).to_string().as_bytes());
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    let at = out.len();
    out.resize(at + bytes.len().div_ceil(3) * 4, 0);
    // Cannot fail: the buffer has exactly the encoded size.
    let written = BASE64_STANDARD.encode_slice(bytes, &mut out[at..]);
    out.truncate(at + written.unwrap_or(0));
    out.push(b'"');
}
