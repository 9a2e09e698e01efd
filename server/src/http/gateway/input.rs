//! Splits a streaming request body into JSON messages, each available as soon as it is complete.
//! etcd does the same but withholds responses until the body ends; Stoa responds immediately.

use bytes::{BufMut, Bytes, BytesMut};

use super::MALFORMED;
use super::json::Values;
use crate::net::http_body::{Body, Framing};

#[derive(Debug)]
pub enum Next {
    Value(Bytes),
    /// Invalid JSON, with the reason. Ends the input.
    Malformed(String),
    NotYet,
    End,
}

#[derive(Debug)]
pub struct Input {
    body: Body,
    text: BytesMut,
    scan: Scan,
    value_max: usize,
    /// The remaining values once the body has ended.
    rest: Option<Values>,
}

impl Input {
    /// Reads values from `text` and then from `body`, each of at most `value_max` bytes.
    pub fn new(text: Bytes, body: Body, value_max: usize) -> Self {
        Self {
            body,
            text: BytesMut::from(text),
            scan: Scan::default(),
            value_max,
            rest: None,
        }
    }

    /// Creates an endless input that is fed through `push`.
    pub fn pushed(value_max: usize) -> Self {
        Self::new(Bytes::new(), Body::new(Framing::Chunked), value_max)
    }

    /// Appends `piece` and, as in etcd, a newline. A value may thus span pieces, but a token may
    /// not.
    pub fn push(&mut self, piece: &[u8]) {
        self.text.put_slice(piece);
        self.text.put_u8(b'\n');
    }

    pub fn kept(&self) -> usize {
        self.text.len()
    }

    /// Consumes the available body bytes from `buf`. Returns whether there were any.
    pub fn take(&mut self, buf: &mut BytesMut) -> Result<bool, String> {
        let before = buf.len();
        let room = self.value_max.saturating_sub(self.text.len());
        let taken = self.body.take(buf, &mut self.text, room);
        taken.map_err(|_| MALFORMED.to_owned())?;
        Ok(buf.len() < before)
    }

    pub fn next(&mut self) -> Next {
        if self.rest.is_none()
            && let Some(len) = self.scan.end(&self.text)
        {
            self.scan = Scan::default();
            let value = self.text.split_to(len).freeze();
            return found(&mut Values::new(value));
        }
        if self.body.is_ended() {
            let text = std::mem::take(&mut self.text).freeze();
            return found(self.rest.get_or_insert_with(|| Values::new(text)));
        }
        match self.text.len() >= self.value_max {
            true => Next::Malformed("the message is too large".to_owned()),
            false => Next::NotYet,
        }
    }
}

fn found(values: &mut Values) -> Next {
    match values.read_next() {
        Ok(Some(value)) => Next::Value(value),
        Ok(None) => Next::End,
        Err(error) => Next::Malformed(error),
    }
}

/// Finds the end of a JSON object or array incrementally, visiting each byte once.
#[derive(Debug, Default)]
struct Scan {
    at: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Scan {
    /// Returns the end of the first value in `text`, if it is complete. Text that starts with
    /// anything but an object or array is returned at once, for the parser to reject.
    fn end(&mut self, text: &[u8]) -> Option<usize> {
        while let Some(&byte) = text.get(self.at) {
            self.at += 1;
            if self.is_in_string {
                self.is_in_string = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
                continue;
            }
            match byte {
                b'"' if self.depth > 0 => self.is_in_string = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth > 0 => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Some(self.at);
                    }
                }
                b' ' | b'\t' | b'\r' | b'\n' => {}
                _ if self.depth == 0 => return Some(text.len()),
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
