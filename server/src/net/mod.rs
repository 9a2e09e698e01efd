//! What connections of every protocol share: ports, slots, budgets and ways to close.

pub mod drain;
pub mod endpoint;
pub mod http_body;
pub mod linger;
pub mod outgoing;
pub mod port;
pub mod rejected;
pub mod silent;
pub mod slots;
pub mod step;

/// Whether a listener accepts plaintext, TLS or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    Plain,
    Tls,
    Both,
}

/// The first byte of a TLS connection: the handshake record type.
pub const HANDSHAKE: u8 = 0x16;
