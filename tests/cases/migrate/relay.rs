//! A relay between a command and a server, which breaks at the calls that a test chooses.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use testkit::proxy::{Direction, intercept};
use testkit::target::Target;

const PREFACE_BYTES: u64 = 24;
const FRAME_HEADER_BYTES: usize = 9;
const MESSAGE_PREFIX_BYTES: usize = 5;
const DATA: u8 = 0;

pub enum Seen<'a> {
    /// A request's message, or a part of a long one.
    Request(&'a [u8]),
    /// The number of bytes that the server has sent on this connection.
    Responses(usize),
}

pub enum Fate {
    Pass,
    /// Nothing more passes in this direction, but the connection stays open.
    Hang,
    Close,
}

/// Returns an endpoint that leads to `server`, as far as `decide` lets it.
pub fn relay(server: &Target, decide: impl Fn(Seen) -> Fate + Send + Sync + 'static) -> String {
    let relay = intercept(server.addr(), move |direction, from, to| {
        forward(from, to, direction == Direction::Requests, &decide)
    });
    relay.unwrap().to_string()
}

fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    is_request: bool,
    decide: &impl Fn(Seen) -> Fate,
) -> io::Result<()> {
    to.set_nodelay(true)?;
    if is_request {
        io::copy(&mut from.take(PREFACE_BYTES), &mut to)?;
    }
    let mut bytes = 0;
    loop {
        let mut frame = vec![0; FRAME_HEADER_BYTES];
        from.read_exact(&mut frame)?;
        let len = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
        from.take(len.into()).read_to_end(&mut frame)?;
        bytes += frame.len();
        let fate = match frame.get(FRAME_HEADER_BYTES + MESSAGE_PREFIX_BYTES..) {
            _ if !is_request => decide(Seen::Responses(bytes)),
            Some(message) if frame[3] == DATA => decide(Seen::Request(message)),
            _ => Fate::Pass,
        };
        match fate {
            Fate::Pass => to.write_all(&frame)?,
            Fate::Hang => return io::copy(&mut from, &mut io::sink()).map(drop),
            Fate::Close => return Ok(()),
        }
    }
}
