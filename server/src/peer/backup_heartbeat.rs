//! Backup heartbeats for a leader whose core 0 is blocked in one long operation, such as deleting a
//! million keys. Without them the peers would elect a new leader, the operation would be void, and
//! every retry would fail the same way. A separate thread monitors core 0 and, when heartbeats are
//! late, sends them over separate connections. Their acknowledgements never confirm a read.
//! That thread also has a leader's sentinels opened.

use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use engine::node::cores::message::{PeerMessage, peer_wire};
use engine::node::cores::shared::status::MemberStatus;

use super::frame::{self, Kind};
use super::hello::{Hello, Lane};
use super::others::{Other, Others, connect, named};
use super::sentinel::Sentinels;
use crate::tls::Tls;

/// Heartbeats that core 0 must miss before backup heartbeats start.
const MISSED: u64 = 2;

/// Maximum backup heartbeats per stall. After that core 0 is presumed hung, and another member
/// should take over.
const SENT_MAX: u64 = 100;

/// Polling period of a node without peers, in heartbeat intervals.
const RARELY: u32 = 10;

/// Starts the thread that monitors core 0 for the life of the process.
///
/// # Errors
/// The thread cannot be spawned.
pub fn watch(
    status: Arc<MemberStatus>,
    others: Others,
    tls: Option<Arc<Tls>>,
    interval: Duration,
) -> io::Result<()> {
    let watching = move || {
        runtime::affinity::unpin();
        let (mut last, mut missed, mut sentinels) = (0, 0, Sentinels::default());
        loop {
            let (term, beats) = status.pulse();
            missed = if beats == last { missed + 1 } else { 0 };
            last = beats;
            let is_alone = others.get().is_empty();
            if term != 0 {
                sentinels.replenish(&others.get(), tls.as_ref());
            }
            if term != 0 && missed == MISSED && !is_alone {
                tracing::info!(
                    term,
                    "core 0 is busy; sending heartbeats from the backup thread"
                );
                for other in others.get().clone() {
                    let (status, tls) = (status.clone(), tls.clone());
                    let sending = move || send_to(&other, tls.as_deref(), &status, interval);
                    // If the spawn fails, the worst outcome is a new election.
                    let _ = named().spawn(sending);
                }
            }
            thread::sleep(match is_alone {
                true => interval * RARELY,
                // A follower only has to notice that it has begun to lead.
                false if term == 0 => interval * 2,
                false => interval,
            });
        }
    };
    named().spawn(watching).map(drop)
}

/// Sends heartbeats until core 0 resumes or `SENT_MAX` is reached.
fn send_to(
    other: &Other,
    tls: Option<&Tls>,
    status: &MemberStatus,
    interval: Duration,
) -> io::Result<()> {
    let pulse = status.pulse();
    let (mut io, _) = connect(other, tls)?;
    let (lane, hello) = (Lane::Backup, other.hello);
    io.write_all(&Hello { lane, ..hello }.encode())?;
    let beat = peer_wire::encode(&PeerMessage::heartbeat(pulse.0));
    let beat = frame::encode(Kind::Engine, 0, &beat);
    for _ in 0..SENT_MAX {
        if status.pulse() != pulse {
            break;
        }
        io.write_all(&beat)?;
        io.flush()?;
        thread::sleep(interval);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use bytes::BytesMut;

    use super::super::hello::HELLO_BYTES;
    use super::super::hello::tests::OWN;
    use super::super::upgrade;
    use super::*;
    use crate::config::Url;

    #[test]
    fn backup_heartbeats_run_only_while_core_0_is_busy() {
        let member = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", member.local_addr().expect("bound"));
        let others = Others::default();
        others.set(vec![Other {
            hello: OWN,
            takes_sentinels: false,
            urls: vec![Url::parse(&url).expect("well formed")],
        }]);
        let status = Arc::new(MemberStatus::default());
        status.beat(9);
        watch(status.clone(), others, None, Duration::from_millis(5)).expect("a thread");
        let (mut io, _) = member.accept().expect("it connects");
        let mut request = vec![0; upgrade::request(&Url::parse(&url).unwrap()).len()];
        io.read_exact(&mut request).expect("it asks");
        io.write_all(b"HTTP/1.1 101 Yes\r\n\r\n").expect("it waits");
        let mut greeting = [0; HELLO_BYTES];
        io.read_exact(&mut greeting).expect("it greets");
        assert_eq!(Hello::decode(&greeting), Ok(OWN));
        let mut received = BytesMut::new();
        let frame = loop {
            if let Some(frame) = frame::take(&mut received, false).expect("sound") {
                break frame;
            }
            let mut byte = [0];
            io.read_exact(&mut byte).expect("it goes on");
            received.extend_from_slice(&byte);
        };
        let message = peer_wire::decode(frame.payload).expect("a message");
        assert_eq!(message.heartbeat_term(), Some(9));
        status.beat(9);
        io.read_to_end(&mut Vec::new()).expect("it ends");
    }
}
