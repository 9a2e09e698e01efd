//! Sets the relays between members to a round trip. A relay's own wake-ups and system calls are a
//! good part of a short one, so they are measured and deducted from its delay.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use testkit::proxy::Proxy;

const PROBES: usize = 41;

/// More than this is a wait for a CPU, which may be over when the members run.
const OVERHEAD_MAX: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
pub struct Distance {
    /// What a relay adds in each direction.
    pub delay: Duration,
    /// The median round trip through an idle relay with that delay.
    pub measured: Duration,
}

impl Distance {
    pub fn calibrate(round_trip: Duration) -> io::Result<Self> {
        let overhead = measure(round_trip / 2)?.saturating_sub(round_trip);
        let delay = round_trip.saturating_sub(overhead.min(OVERHEAD_MAX)) / 2;
        Ok(Self {
            delay,
            measured: measure(delay)?,
        })
    }

    pub fn millis(self) -> f64 {
        self.measured.as_secs_f64() * 1e3
    }
}

fn measure(delay: Duration) -> io::Result<Duration> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let relay = Proxy::start(listener.local_addr()?, delay)?;
    let near = TcpStream::connect(relay.addr())?;
    let (far, _) = listener.accept()?;
    let mut times = Vec::new();
    for _ in 0..PROBES {
        let began = Instant::now();
        for (mut from, mut to) in [(&near, &far), (&far, &near)] {
            from.write_all(&[0])?;
            to.read_exact(&mut [0])?;
        }
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[PROBES / 2])
}
