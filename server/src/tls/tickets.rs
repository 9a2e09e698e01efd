//! TLS session tickets that, as in Go, expire with the client's certificate. rustls checks the
//! certificate only in full handshakes and issues a new ticket on each resumption, so a session
//! could otherwise outlive it.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::server::ProducesTickets;

use super::certificate;

/// DER prefixes of a certificate: a sequence with a one- or two-byte length.
const BEGINNINGS: [[u8; 2]; 2] = [[0x30, 0x81], [0x30, 0x82]];

#[derive(Debug)]
pub struct Tickets(pub Arc<dyn ProducesTickets>);

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        self.0.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.0.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(session)
    }

    /// Returning `None` forces a full handshake.
    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let session = self.0.decrypt(ticket)?;
        match seconds_left(&session) {
            Some(..=0) => None,
            _ => Some(session),
        }
    }
}

/// Seconds until the client's leaf certificate expires. It is the first one in the session.
fn seconds_left(session: &[u8]) -> Option<i64> {
    let begins = |at: &usize| BEGINNINGS.iter().any(|it| session[*at..].starts_with(it));
    let mut places = (0..session.len()).filter(begins);
    places.find_map(|at| certificate::seconds_left(&CertificateDer::from(&session[at..])))
}
