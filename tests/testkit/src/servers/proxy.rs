//! An in-process TCP proxy that adds latency and can break connections.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Read buffer size.
const PIECE_BYTES: usize = 64 << 10;

/// On drop, closes all connections and stops accepting.
#[derive(Debug)]
pub struct Proxy {
    addr: SocketAddr,
    listener: TcpListener,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    to: SocketAddr,
    /// One-way latency.
    delay: Duration,
    open: Mutex<Vec<TcpStream>>,
}

/// A delivery time and the bytes to deliver.
type Piece = (Instant, Vec<u8>);

impl Proxy {
    /// Listens on a free port and forwards to `to`.
    pub fn start(to: SocketAddr, delay: Duration) -> io::Result<Proxy> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let addr = listener.local_addr()?;
        let shared = Arc::new(Shared {
            to,
            delay,
            open: Mutex::default(),
        });
        let (theirs, accepting) = (shared.clone(), listener.try_clone()?);
        std::thread::spawn(move || {
            while let Ok((near, _)) = accepting.accept() {
                // If the upstream is down, this closes the accepted connection.
                let _ = theirs.connect(near);
            }
        });
        Ok(Proxy {
            addr,
            listener,
            shared,
        })
    }

    /// The listening address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Closes all connections, discarding data in flight.
    pub fn cut(&self) {
        let mut open = self.shared.open();
        for stream in open.drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // This fails the `accept` that waits.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
        self.cut();
    }
}

impl Shared {
    fn open(&self) -> std::sync::MutexGuard<'_, Vec<TcpStream>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connect(&self, near: TcpStream) -> io::Result<()> {
        let far = TcpStream::connect(self.to)?;
        for stream in [&near, &far] {
            stream.set_nodelay(true)?;
            self.open().push(stream.try_clone()?);
        }
        self.carry(near.try_clone()?, far.try_clone()?);
        self.carry(far, near);
        Ok(())
    }

    /// Forwards one direction of a connection.
    fn carry(&self, from: TcpStream, to: TcpStream) {
        let (sender, receiver) = channel();
        let delay = self.delay;
        std::thread::spawn(move || receive(from, delay, &sender));
        std::thread::spawn(move || send(to, &receiver));
    }
}

fn receive(mut from: TcpStream, delay: Duration, to: &Sender<Piece>) {
    let mut bytes = vec![0; PIECE_BYTES];
    while let Ok(len @ 1..) = from.read(&mut bytes) {
        if to
            .send((Instant::now() + delay, bytes[..len].to_vec()))
            .is_err()
        {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Read);
}

fn send(mut to: TcpStream, from: &Receiver<Piece>) {
    for (due, bytes) in from {
        sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
