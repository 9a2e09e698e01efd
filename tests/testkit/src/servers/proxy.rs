//! In-process TCP proxies: one for slow, distant and broken links, and one whose caller forwards
//! the bytes itself.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Read buffer size.
const PIECE_BYTES: usize = 64 << 10;
/// A slow link takes so little at once that it neither buffers much nor falls silent.
const SLOW_PIECE_BYTES: usize = 4 << 10;

/// What a proxy does with a new connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Pass,
    Close,
    /// Keeps it open without a word, and also those whose server goes away.
    Silent,
}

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
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    mode: Mode,
    bytes_per_second: Option<usize>,
    narrow: Option<NarrowLink>,
    open: Vec<TcpStream>,
    /// See [`Proxy::hang_at`].
    hangs_at: Option<(Direction, &'static [u8])>,
}

/// A link that all connections share.
#[derive(Debug)]
struct NarrowLink {
    bytes_per_second: usize,
    /// When it has carried all that it was given, by [`Direction`].
    free_at: [Instant; 2],
}

impl NarrowLink {
    /// Returns how long `bytes` wait for the link, and then take on it.
    fn book(&mut self, direction: Direction, bytes: usize) -> Duration {
        let (now, free_at) = (Instant::now(), &mut self.free_at[direction as usize]);
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        *free_at = now.max(*free_at) + takes;
        *free_at - now
    }
}

/// A delivery time and the bytes to deliver.
type Piece = (Instant, Vec<u8>);

impl Proxy {
    /// Listens on a free port and forwards to `to`.
    pub fn start(to: SocketAddr, delay: Duration) -> io::Result<Proxy> {
        Proxy::start_on(Ipv4Addr::LOCALHOST, to, delay)
    }

    /// As [`Proxy::start`], on another address of this host.
    pub fn start_on(ip: Ipv4Addr, to: SocketAddr, delay: Duration) -> io::Result<Proxy> {
        let listener = TcpListener::bind((ip, 0))?;
        let addr = listener.local_addr()?;
        let shared = Arc::new(Shared {
            to,
            delay,
            state: Mutex::default(),
        });
        let (theirs, accepting) = (shared.clone(), listener.try_clone()?);
        spawn(move || {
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

    pub fn set(&self, mode: Mode) {
        self.shared.state().mode = mode;
    }

    /// Limits each direction of each connection.
    pub fn slow_to(&self, bytes_per_second: usize) {
        self.shared.state().bytes_per_second = Some(bytes_per_second);
    }

    /// Limits each direction of all connections together. `None` lifts that limit.
    pub fn narrow_to(&self, bytes_per_second: Option<usize>) {
        self.shared.state().narrow = bytes_per_second.map(|bytes_per_second| NarrowLink {
            bytes_per_second,
            free_at: [Instant::now(); 2],
        });
    }

    /// Has the next connection on which `marker` is sent in `direction` drop the marker's piece,
    /// and all that follows it in that direction. The connection stays open.
    pub fn hang_at(&self, direction: Direction, marker: &'static [u8]) {
        self.shared.state().hangs_at = Some((direction, marker));
    }

    /// Closes all connections, discarding data in flight.
    pub fn cut(&self) {
        for stream in self.shared.state().open.drain(..) {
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
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connect(self: &Arc<Self>, near: TcpStream) -> io::Result<()> {
        let mode = self.state().mode;
        match mode {
            Mode::Pass => {
                let far = TcpStream::connect(self.to)?;
                self.carry(Direction::Requests, near.try_clone()?, far.try_clone()?)?;
                self.carry(Direction::Responses, far, near)?;
            }
            Mode::Close => {}
            Mode::Silent => self.state().open.push(near),
        }
        Ok(())
    }

    /// Forwards one direction of a connection.
    fn carry(
        self: &Arc<Self>,
        direction: Direction,
        from: TcpStream,
        to: TcpStream,
    ) -> io::Result<()> {
        to.set_nodelay(true)?;
        self.state().open.push(to.try_clone()?);
        let (sender, receiver) = channel();
        let (receiving, sending) = (self.clone(), self.clone());
        spawn(move || receiving.receive(direction, from, &sender));
        spawn(move || sending.send(to, &receiver));
        Ok(())
    }

    fn receive(&self, direction: Direction, mut from: TcpStream, to: &Sender<Piece>) {
        let mut bytes = vec![0; PIECE_BYTES];
        let mut most = PIECE_BYTES;
        'open: while let Ok(len @ 1..) = from.read(&mut bytes[..most]) {
            let is_marked = |(way, marker): &mut (Direction, &[u8])| {
                *way == direction && bytes[..len].windows(marker.len()).any(|it| it == *marker)
            };
            if self.state().hangs_at.take_if(is_marked).is_some() {
                let _ = io::copy(&mut from, &mut io::sink());
                break;
            }
            let booked = self
                .state()
                .narrow
                .as_mut()
                .map(|it| it.book(direction, len));
            sleep(booked.unwrap_or_default());
            let rate = self.state().bytes_per_second;
            most = rate.map_or(PIECE_BYTES, |_| SLOW_PIECE_BYTES);
            for piece in bytes[..len].chunks(most) {
                if let Some(rate) = rate {
                    sleep(Duration::from_secs_f64(piece.len() as f64 / rate as f64));
                }
                let due = Instant::now() + self.delay;
                if to.send((due, piece.to_vec())).is_err() {
                    break 'open;
                }
            }
        }
        let _ = from.shutdown(Shutdown::Read);
    }

    fn send(&self, mut to: TcpStream, from: &Receiver<Piece>) {
        for (due, bytes) in from {
            sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        if self.state().mode != Mode::Silent {
            let _ = to.shutdown(Shutdown::Both);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Requests,
    Responses,
}

/// Returns an address that leads to `server` until the process ends. `forward` copies one direction
/// of a connection from its first stream to its second. When it returns, both are closed.
pub fn intercept(
    server: SocketAddr,
    forward: impl Fn(Direction, &TcpStream, &TcpStream) -> io::Result<()> + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let (addr, forward) = (listener.local_addr()?, Arc::new(forward));
    spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(server) else {
                continue;
            };
            let ends = Arc::new([near, far]);
            for (direction, from, to) in [(Direction::Requests, 0, 1), (Direction::Responses, 1, 0)]
            {
                let (ends, forward) = (ends.clone(), forward.clone());
                spawn(move || {
                    let _ = forward(direction, &ends[from], &ends[to]);
                    for end in ends.iter() {
                        let _ = end.shutdown(Shutdown::Both);
                    }
                });
            }
        }
    });
    Ok(addr)
}
