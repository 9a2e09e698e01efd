//! The server's peer connections over pipes in memory. Every frame takes half a round trip, and
//! none is lost.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use engine::env::Peers;
use engine::env::task::now_ns;
use engine::ids::MemberId;
use engine::node::cores::message::{PeerMessage, peer_wire};
use futures::StreamExt;
use futures::channel::mpsc;
use server::peer::connection::Connection;
use server::peer::dial::Paths;
use server::peer::frame::{Frame, Kind};
use server::peer::link::CallServer;
use server::peer::{hello, outbox};
use tests::sim::node::SimCore;
use tests::sim::tasks::{sleep, spawn_in};
use tokio::io::DuplexStream;

/// What a pipe holds, as a socket's buffer does.
pub const PIPE_BYTES: usize = 1 << 20;

pub fn now() -> Duration {
    Duration::from_nanos(now_ns())
}

/// One core's connections, by member and urgency.
#[derive(Default)]
pub struct Links(RefCell<BTreeMap<(MemberId, bool), Rc<Connection>>>);

impl Paths for Links {
    fn path(&self, member: MemberId, is_urgent: bool) -> Option<Rc<Connection>> {
        self.0.borrow().get(&(member, is_urgent)).cloned()
    }
}

impl Peers<PeerMessage> for Links {
    fn send(&self, member: MemberId, message: PeerMessage) {
        if let Some(path) = self.path(member, message.is_urgent()) {
            path.send_message(message);
        }
    }
}

/// A core as its peers see it.
pub struct End {
    pub core: SimCore,
    pub links: Rc<Links>,
    pub calls: CallServer,
}

pub struct Network {
    pub round_trip: Duration,
    /// Frames sent so far.
    pub messages: Rc<Cell<u64>>,
}

impl Network {
    pub fn connect(&self, one: &End, other: &End) {
        for is_urgent in [false, true] {
            let (here, there) = tokio::io::duplex(PIPE_BYTES);
            self.serve(one, other.core.about().member, is_urgent, here);
            self.serve(other, one.core.about().member, is_urgent, there);
        }
    }

    fn serve(&self, end: &End, peer: MemberId, is_urgent: bool, pipe: DuplexStream) {
        let (core, member) = (end.core.clone(), end.core.about().member);
        let connection = Connection::new(&hello::to(&core, peer, 0), 0, true, Arc::default());
        let mut links = end.links.0.borrow_mut();
        links.insert((peer, is_urgent), connection.clone());
        let outbox = connection.outbox.clone();
        let mut calls = (end.calls)(peer, outbox.clone());
        let (sent, mut on_the_way) = mpsc::unbounded();
        let (messages, one_way) = (self.messages.clone(), self.round_trip / 2);
        let delay = move |frame: Frame| {
            messages.set(messages.get() + 1);
            sent.unbounded_send((now() + one_way, frame)).unwrap();
        };
        drop(spawn_in(member.0, async move {
            let error = outbox::run(Box::new(pipe), BytesMut::new(), &outbox, delay).await;
            panic!("a peer connection ended: {error}");
        }));
        drop(spawn_in(member.0, async move {
            while let Some((due, frame)) = on_the_way.next().await {
                sleep(due.saturating_sub(now())).await;
                match frame.kind {
                    Kind::Engine => {
                        core.receive_peer(peer, peer_wire::decode(frame.payload).unwrap());
                    }
                    Kind::Call | Kind::Cancel => calls(frame, true),
                    _ => connection.answered(frame, &core.context().memory),
                }
            }
        }));
    }
}
