//! Descriptor-driven conversion between protobuf and JSON: 64-bit integers as strings, bytes as
//! base64, enums by name, `.proto` field names, and default values omitted. `read` follows Go's
//! protobuf JSON mapping; `write` works incrementally.
//!
//! `prost-reflect` 0.16 does not parse as Go does: it refuses the integer `"4.0e0"` and wrapped
//! base64, and accepts `"+1"`, `"01"` and duplicate fields. The writer here is also incremental, so
//! that a large response blocks no core.

mod read;
mod write;

use std::sync::OnceLock;

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use serde::de::IgnoredAny;

use crate::grpc::Method;

pub use write::Writing;

#[derive(Clone, Debug)]
pub struct Shape {
    input: MessageDescriptor,
    output: MessageDescriptor,
}

impl Shape {
    /// Looks up the request and response descriptors of `method`.
    pub fn of(method: Method) -> Option<Self> {
        static POOL: OnceLock<Option<DescriptorPool>> = OnceLock::new();
        let pool = POOL.get_or_init(|| DescriptorPool::decode(proto::DESCRIPTORS).ok());
        let service = pool.as_ref()?.get_service_by_name(method.service())?;
        let rpc = service.methods().find(|rpc| rpc.name() == method.name())?;
        Some(Self {
            input: rpc.input(),
            output: rpc.output(),
        })
    }

    /// Converts a JSON request to encoded protobuf.
    pub fn read(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        Ok(read::message(&self.input, json)?.encode_to_vec())
    }

    #[cfg(test)]
    fn write(&self, answer: Bytes) -> Result<Vec<u8>, String> {
        let mut writing = self.writing(answer);
        while writing.step(usize::MAX)? {}
        Ok(writing.finish())
    }

    /// Begins to convert an encoded response to JSON.
    pub fn writing(&self, answer: Bytes) -> Writing {
        Writing::new(self.output.clone(), answer)
    }
}

#[derive(Debug)]
pub struct Values {
    text: Bytes,
    at: usize,
}

impl Values {
    pub fn new(text: Bytes) -> Self {
        Self { text, at: 0 }
    }

    /// Returns the text of the next JSON value, or `None` at the end. An error ends the sequence.
    pub fn read_next(&mut self) -> Result<Option<Bytes>, String> {
        let rest = self.text.slice(self.at..);
        let mut values = serde_json::Deserializer::from_slice(&rest).into_iter::<IgnoredAny>();
        match values.next() {
            None => Ok(None),
            Some(Ok(_)) => {
                let len = values.byte_offset();
                self.at += len;
                Ok(Some(rest.slice(..len)))
            }
            Some(Err(error)) => {
                self.at = self.text.len();
                Err(error.to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests;
