//! A TCP proxy before a member's peer port that can turn callers away, go silent or be slow.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use testkit::target::Target;

/// What the relay does with a new connection.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Pass,
    Close,
    /// Keeps it open without a word, and those whose member goes away, too.
    Silent,
}

#[derive(Default)]
struct State {
    mode: Mode,
    /// Limit for each direction of each connection.
    bytes_per_second: Option<usize>,
    held: Vec<TcpStream>,
    is_over: bool,
}

/// Stops listening when dropped.
pub struct Relay(SocketAddr, Arc<Mutex<State>>);

impl Relay {
    /// Starts a relay and has `target` advertise it.
    pub fn before(target: &mut Target) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self(listener.local_addr().unwrap(), Arc::default());
        target.advertise(format!("http://{}", relay.0));
        let (to, shared) = (target.peer_addr(), relay.1.clone());
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let mut state = shared.lock().unwrap();
                match state.mode {
                    _ if state.is_over => return,
                    Mode::Pass => _ = TcpStream::connect(to).map(|far| join(near, far, &shared)),
                    Mode::Close => {}
                    Mode::Silent => state.held.push(near),
                }
            }
        });
        relay
    }

    pub fn set(&self, mode: Mode) {
        self.1.lock().unwrap().mode = mode;
    }

    pub fn slow_to(&self, bytes_per_second: usize) {
        self.1.lock().unwrap().bytes_per_second = Some(bytes_per_second);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.1.lock().unwrap().is_over = true;
        // Wakes the listening thread.
        let _ = TcpStream::connect(self.0);
    }
}

fn join(near: TcpStream, far: TcpStream, state: &Arc<Mutex<State>>) {
    let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
    for (from, to) in [back, (near, far)] {
        let state = state.clone();
        std::thread::spawn(move || carry(from, to, &state));
    }
}

fn carry(mut from: TcpStream, mut to: TcpStream, state: &Mutex<State>) {
    let _ = to.set_nodelay(true);
    let mut bytes = [0; 4 << 10];
    while let Ok(len @ 1..) = from.read(&mut bytes) {
        let rate = state.lock().unwrap().bytes_per_second;
        if let Some(rate) = rate {
            std::thread::sleep(Duration::from_secs_f64(len as f64 / rate as f64));
        }
        if to.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    let mut state = state.lock().unwrap();
    match state.mode {
        Mode::Silent => state.held.extend([from, to]),
        _ => _ = to.shutdown(Shutdown::Both),
    }
}
