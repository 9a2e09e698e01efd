//! Reads a request's body for `serve`. An oversized body is read and discarded, so that a client
//! that sends everything before reading still gets the error.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use engine::request::meter::Meter;
use http::{Method, StatusCode};

use super::access::Access;
use super::gateway;
use super::parse::Head;
use crate::net::drain::Drain;
use crate::net::http_body::{Body, Framing};

/// Maximum bytes of an oversized body to discard before responding anyway.
const DISCARD_BYTES_MAX: usize = 256 << 20;

pub(super) struct Wait<'a> {
    pub access: &'a Access,
    pub body_max: usize,
    pub drain: &'a Drain,
    /// Bytes of incomplete heads buffered on the core.
    pub heads: &'a Rc<Meter>,
    /// Bytes of incomplete bodies buffered on the core.
    pub bodies: &'a Rc<Meter>,
}

impl Wait<'_> {
    /// Whether the node is draining, in which case oversized bodies are rejected without waiting.
    pub fn is_draining(&self) -> bool {
        self.drain.begun()
    }

    /// Whether the request is a bidirectional stream, which starts before its body is complete.
    pub fn may_begin_early(&self, head: &Head) -> bool {
        self.access.has_gateway && head.method == Method::POST && gateway::is_bidi_path(&head.path)
    }
}

pub enum Taken {
    /// The body received so far, and the decoder for the rest.
    Whole(Bytes, Body),
    TooLarge {
        size: usize,
        has_unread_body: bool,
    },
}

impl Taken {
    /// Whether unread body bytes may follow, which could be mistaken for the next request.
    pub fn has_unread_body(&self) -> bool {
        matches!(
            self,
            Taken::TooLarge {
                has_unread_body: true,
                ..
            }
        )
    }
}

pub struct BodyReader {
    /// `None` once returned to the caller.
    head: Option<Box<Head>>,
    body: Body,
    content: BytesMut,
    /// If the body is oversized, its size in bytes as far as known.
    too_large: Option<usize>,
    passed_over: usize,
}

impl BodyReader {
    pub fn new(head: Head, wait: &Wait<'_>) -> Self {
        let too_large = match head.framing {
            Framing::Length(len) if len > wait.body_max => Some(len),
            _ => None,
        };
        Self {
            body: Body::new(head.framing),
            too_large: too_large.filter(|_| !wait.may_begin_early(&head)),
            head: Some(Box::new(head)),
            content: BytesMut::new(),
            passed_over: 0,
        }
    }

    pub fn kept(&self) -> usize {
        self.content.len()
    }

    fn waits(&self) -> bool {
        self.head.as_ref().is_some_and(|head| head.expects_continue)
    }

    /// Whether the client waits for `100 Continue` before it sends a body that is needed and not in
    /// `buf`.
    pub fn needs_continue(&self, buf: &BytesMut) -> bool {
        let is_there = match self.head.as_ref().map(|head| head.framing) {
            Some(Framing::Length(len)) => buf.len() >= len,
            Some(Framing::Chunked) => !buf.is_empty(),
            None => true,
        };
        self.waits() && self.too_large.is_none() && !is_there
    }

    /// Consumes body bytes from `buf` and returns the request once it can be served. The error is
    /// the status to respond with.
    pub fn take(
        &mut self,
        buf: &mut BytesMut,
        wait: &Wait<'_>,
    ) -> Result<Option<(Box<Head>, Taken)>, StatusCode> {
        if self.too_large.is_none() {
            let room = wait.body_max - self.content.len();
            self.body.take(buf, &mut self.content, room)?;
            let is_early = self.head.as_ref().is_some_and(|h| wait.may_begin_early(h));
            if self.body.is_ended() || is_early {
                let content = std::mem::take(&mut self.content).freeze();
                let body = std::mem::replace(&mut self.body, Body::new(Framing::Length(0)));
                return Ok(self.hand_over(Taken::Whole(content, body)));
            }
            if self.content.len() == wait.body_max && self.body.wants_room() {
                self.passed_over = self.content.len();
                self.too_large = Some(self.passed_over);
                self.content = BytesMut::new();
            }
        }
        let Some(mut size) = self.too_large else {
            return Ok(None);
        };
        // A client that waits for `100 Continue` sends nothing.
        let is_hopeless = size > DISCARD_BYTES_MAX || self.waits() || wait.is_draining();
        if !is_hopeless {
            let mut sink = BytesMut::new();
            self.body.take(buf, &mut sink, usize::MAX)?;
            self.passed_over += sink.len();
            size = size.max(self.passed_over);
            self.too_large = Some(size);
        }
        let has_unread_body = !self.body.is_ended();
        if has_unread_body && !is_hopeless {
            return Ok(None);
        }
        Ok(self.hand_over(Taken::TooLarge {
            size,
            has_unread_body,
        }))
    }

    pub fn give_up(&mut self) -> Option<Box<Head>> {
        self.head.take()
    }

    fn hand_over(&mut self, taken: Taken) -> Option<(Box<Head>, Taken)> {
        self.head.take().map(|head| (head, taken))
    }
}
