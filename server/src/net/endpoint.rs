//! A client endpoint: a TCP address, on which each core has its own listener, or a Unix socket that
//! all cores share.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use runtime::listen::Listener;

use super::port;

#[derive(Debug)]
pub enum Endpoint {
    Address(SocketAddr),
    File(PathBuf, UnixListener),
}

impl Endpoint {
    /// Checks that a TCP address is free.
    ///
    /// # Errors
    /// The address is still in use after `patience`, or is not local.
    pub fn address(addr: SocketAddr, patience: Duration) -> io::Result<Self> {
        port::check_with_retry(addr, patience).map(Self::Address)
    }

    /// Binds a Unix socket.
    ///
    /// # Errors
    /// As for [`bind_file`].
    pub fn file(path: &Path) -> io::Result<Self> {
        Ok(Self::File(path.to_owned(), bind_file(path)?))
    }

    /// Creates a listener for the calling core.
    ///
    /// # Errors
    /// Any error from the operating system.
    pub fn listen(&self) -> io::Result<Listener> {
        match self {
            Self::Address(addr) => Listener::bind(*addr),
            Self::File(_, socket) => Listener::shared(socket),
        }
    }

    /// Removes the socket file, if there is one.
    pub fn leave(&self) {
        if let Self::File(path, _) = self {
            // If this fails, the next server replaces the file.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Binds a Unix socket, replacing a stale socket file.
///
/// # Errors
/// Another server is listening on `path`, it is not a socket, or binding fails.
pub fn bind_file(path: &Path) -> io::Result<UnixListener> {
    match path.symlink_metadata() {
        Ok(found) if !found.file_type().is_socket() => {
            let text = "the path exists and is not a socket";
            return Err(io::Error::new(ErrorKind::AlreadyExists, text));
        }
        Ok(_) if UnixStream::connect(path).is_ok() => return Err(ErrorKind::AddrInUse.into()),
        Ok(_) => std::fs::remove_file(path)?,
        Err(_) => {}
    }
    UnixListener::bind(path)
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(addr) => addr.fmt(f),
            Self::File(path, _) => path.display().fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stale_socket_file_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("s");
        let first = Endpoint::file(&path).expect("it is free");
        let taken = Endpoint::file(&path).map(drop).map_err(|e| e.kind());
        assert_eq!(taken, Err(ErrorKind::AddrInUse));
        // Leaves the socket file behind, as a killed server would.
        drop(first);
        Endpoint::file(&path).expect("nobody listens").leave();
        assert!(!path.exists());
        std::fs::write(&path, "data").expect("it is free");
        let taken = Endpoint::file(&path).map(drop).map_err(|e| e.kind());
        assert_eq!(taken, Err(ErrorKind::AlreadyExists));
        assert!(path.exists());
    }
}
