//! A listener as its connections see it.

use std::rc::Rc;
use std::sync::Arc;

use super::access::Access;
use crate::grpc::context::Node;
use crate::net::drain::Drain;
use crate::net::silent::Silent;
use crate::net::slots::ConnectionSlots;
use crate::tls::Tls;

/// The protocols that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    All,
    /// gRPC only.
    Calls,
    /// HTTP/1 only.
    Pages,
    /// Like `Pages`. As in etcd, a client must connect from an address in its certificate.
    Metrics,
}

/// The configuration and state shared by a listener's connections.
pub struct Front<S, T, H> {
    pub node: Rc<Node<S, T>>,
    pub handler: Rc<H>,
    pub access: Access,
    /// Clients that use another protocol are disconnected, as in etcd.
    pub traffic: Traffic,
    pub drain: Drain,
    /// Connection slots, shared with other listeners. When none is free, a new connection evicts
    /// the oldest silent or idle one on its core, or is closed if there is none.
    pub slots: Arc<ConnectionSlots>,
    /// This core's idle keep-alive connections. The oldest is evicted when a new one finds no slot.
    pub idle: Rc<Silent>,
    /// `None` on a plaintext listener.
    pub tls: Option<Arc<Tls>>,
    /// Whether a TLS listener also accepts plaintext.
    pub takes_plain: bool,
}
