//! A plaintext or TLS peer stream. TLS is preceded by a cleartext preface, so that the target core
//! can perform the handshake:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | `STOATLS1` |
//! | 8 | 2 | target core, little-endian |

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use runtime::seam::Duplex;
use runtime::tcp::CoalescedStream;
use runtime::timer::Sleep;
use tokio::io::AsyncWriteExt;

use crate::config::Url;
use crate::tls::Tls;

pub type Stream = Box<dyn Duplex>;

pub const PREFACE_BYTES: usize = 10;

const MAGIC: &[u8; 8] = b"STOATLS1";

/// How long a peer may leave sent data unread, as in etcd. A peer working on a million keys reads
/// nothing for seconds, and closing the connection would lose the calls forwarded to it.
pub const UNREAD_MAX: Duration = Duration::from_secs(5);

/// Timeout for the TLS handshake and hello, which may include DNS lookups.
pub const GREETING_MAX: Duration = Duration::from_secs(10);

/// # Errors
/// `TimedOut` if `work` takes longer than `limit`.
pub async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    match select(pin!(work), pin!(Sleep::new(limit))).await {
        Either::Left((done, _)) => done,
        Either::Right(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

pub(super) fn preface(core: u16) -> [u8; PREFACE_BYTES] {
    let mut bytes = [0; PREFACE_BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..].copy_from_slice(&core.to_le_bytes());
    bytes
}

/// The target core in a TLS preface, or `None` if `bytes` is not a preface.
pub fn core_of(bytes: &[u8]) -> Option<u16> {
    let core = bytes.strip_prefix(MAGIC)?;
    core.try_into().ok().map(u16::from_le_bytes)
}

/// Sends the preface and performs the TLS handshake, if `url` uses TLS.
pub async fn connected(
    mut io: CoalescedStream,
    url: &Url,
    tls: Option<&Tls>,
    core: u16,
) -> io::Result<Stream> {
    if !url.is_tls() {
        return Ok(Box::new(io));
    }
    let lacks = || {
        io::Error::other(format!(
            "{url} is reached by TLS: give --peer-cert-file and --peer-key-file"
        ))
    };
    let tls = tls.ok_or_else(lacks)?;
    io.write_all(&preface(core)).await?;
    Ok(Box::new(tls.connect(io, url.host()).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preface_says_for_which_core_it_is() {
        assert_eq!(core_of(&preface(0x1234)), Some(0x1234));
        assert_eq!(core_of(b"STOAPEER\x01\x00"), None);
        assert_eq!(core_of(b"STOATLS1\x01"), None);
    }
}
