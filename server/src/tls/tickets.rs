//! TLS session tickets that, as in Go, expire with any certificate of the client's chain. rustls
//! checks the chain only in full handshakes and issues a new ticket on each resumption, so a
//! session could otherwise outlive it.

use std::sync::Arc;

use crypto::x509::Certificate;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::ProducesTickets;

use super::certificate::now;

#[derive(Debug)]
pub struct Tickets {
    inner: Arc<dyn ProducesTickets>,
    /// When the next trusted CA expires. A ticket does not tell which CA it depends on, so none is
    /// accepted after that.
    until: i64,
}

impl Tickets {
    pub fn new(roots: &[Certificate]) -> Result<Self, String> {
        let ends = roots.iter().map(|root| root.not_after);
        Ok(Self {
            inner: Ticketer::new().map_err(|error| error.to_string())?,
            until: ends.filter(|end| *end >= now()).min().unwrap_or(i64::MAX),
        })
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        self.inner.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.inner.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.inner.encrypt(session)
    }

    /// Returning `None` forces a full handshake.
    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let session = self.inner.decrypt(ticket)?;
        (now() <= self.until.min(earliest_expiry(&session))).then_some(session)
    }
}

/// The earliest expiry among the certificates in a session. rustls keeps the session's layout to
/// itself, so they are found by their DER headers.
fn earliest_expiry(session: &[u8]) -> i64 {
    let (mut rest, mut earliest) = (session, i64::MAX);
    while !rest.is_empty() {
        let len = match *rest {
            [0x30, 0x81, len, ..] => 3 + usize::from(len),
            [0x30, 0x82, high, low, ..] => 4 + usize::from(u16::from_be_bytes([high, low])),
            _ => usize::MAX,
        };
        match rest.get(..len).map(Certificate::parse) {
            Some(Ok(found)) => (rest, earliest) = (&rest[len..], earliest.min(found.not_after)),
            _ => rest = &rest[1..],
        }
    }
    earliest
}
