//! Checks that a listen address is free. The cores listen with SO_REUSEPORT, so the kernel would
//! silently let two servers share a port unless `node` checked first.

use std::fmt::Display;
use std::io::{self, ErrorKind::AddrInUse, ErrorKind::AddrNotAvailable};
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use runtime::listen::dual_stack_addr;

/// Retry interval for a busy port.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Checks that `addr` is free by briefly binding it without SO_REUSEPORT. Returns it with port 0
/// replaced by a free port.
///
/// Retries a busy port for up to `patience`. A server that was just killed may still hold its port,
/// because the kernel tears down its io_uring instances, and the listeners they reference, after
/// notifying its parent. Likewise for an address that the host lacks, which DHCP may yet assign.
pub fn check_with_retry(addr: SocketAddr, patience: Duration) -> io::Result<SocketAddr> {
    retry(addr, patience, || check(addr))
}

/// Repeats `bind` as [`check_with_retry`] describes. `addr` is for the log.
pub fn retry<T>(
    addr: impl Display,
    patience: Duration,
    bind: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    let end = Instant::now() + patience;
    let mut is_logged = false;
    loop {
        match bind() {
            Err(e) if matches!(e.kind(), AddrInUse | AddrNotAvailable) && Instant::now() < end => {
                if !std::mem::replace(&mut is_logged, true) {
                    let patience = format!("{patience:?}");
                    let text = match e.kind() {
                        AddrInUse => "listen address is in use; retrying",
                        _ => "listen address is not available on this host; retrying",
                    };
                    tracing::info!(address = %addr, patience, "{text}");
                }
                std::thread::sleep(RETRY_DELAY);
            }
            done => return done,
        }
    }
}

pub fn check(addr: SocketAddr) -> io::Result<SocketAddr> {
    let bound = TcpListener::bind(dual_stack_addr(addr))?.local_addr()?;
    Ok(SocketAddr::new(addr.ip(), bound.port()))
}

#[cfg(test)]
mod tests;
