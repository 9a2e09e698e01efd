//! A core's links to the other members: the server's own peer connections, over simulated pipes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use engine::env::Peers;
use engine::ids::{CoreId, MemberId};
use engine::node::cores::message::PeerMessage;
use futures::future::select;
use server::peer::connection::Connection;
use server::peer::dial::Paths;
use server::peer::frame::{Frame, Kind};
use server::peer::{hello, outbox};

use crate::sim::network::{self, Network};
use crate::sim::pipe::{self, Pipe, Route};
use crate::sim::tasks::{sleep, spawn_in, spawn_on};

pub struct Links {
    net: Rc<Network>,
    from: MemberId,
    core: CoreId,
    /// By member and urgency. Each is dialed when it is first needed.
    dialed: RefCell<BTreeMap<(MemberId, bool), Rc<Connection>>>,
}

impl Links {
    pub fn new(net: &Rc<Network>, from: MemberId, core: CoreId) -> Rc<Self> {
        Rc::new(Self {
            net: net.clone(),
            from,
            core,
            dialed: RefCell::default(),
        })
    }

    fn dial(&self, to: MemberId, is_urgent: bool) -> Option<Rc<Connection>> {
        let routes = [(self.from, to), (to, self.from)].map(|(from, to)| PeerRoute {
            net: self.net.clone(),
            from,
            to,
            connection: network::Connection::new(from, to, self.core, is_urgent),
        });
        if routes.iter().any(|it| it.is_blocked() || it.is_reset()) {
            return None;
        }
        let [here, there] = pipe::pair(routes);
        self.serve(to, self.from, there)?;
        self.serve(self.from, to, here)
    }

    /// Runs the end of a connection to `peer` in the member `own`, if that runs.
    fn serve(&self, own: MemberId, peer: MemberId, pipe: Pipe) -> Option<Rc<Connection>> {
        let member = self.net.member(own)?;
        let cores = self.net.running(own)?;
        let at = usize::from(self.core.0) % cores.len();
        // This stands for the pings of a real connection, from which a follower has its distance.
        let (context, round_trip) = (cores[at].context(), self.net.round_trip.get());
        (context.distances).note_round_trip(peer, round_trip, context.clock.now_ns());
        let hello = hello::to(&cores[at], peer, 0);
        let connection = Connection::new(&hello, 0, own == self.from, Arc::default());
        let server = member.servers.borrow()[at].clone();
        let net = self.net.clone();
        let open = connection.clone();
        drop(spawn_on(member.life.get(), at, async move {
            // It spawns a task, which has to live and die with this member.
            let mut calls = (server.forwarded)(peer, open.outbox.clone());
            drop(server);
            let receive = |frame: Frame| {
                net.frames.update(|frames| frames + 1);
                match frame.kind {
                    Kind::Engine => net.deliver(peer, &cores, at, frame.payload),
                    Kind::Call | Kind::Cancel | Kind::Remind => calls(frame, true),
                    _ => open.answered(frame, &cores[at].context().memory),
                }
            };
            let running = pin!(outbox::run(
                Box::new(pipe),
                BytesMut::new(),
                &open.outbox,
                receive
            ));
            let reminding = pin!(async {
                loop {
                    open.remind(cores[at].context().timing).await;
                }
            });
            select(running, reminding).await;
            open.closed.set(Some("connection closed"));
            open.drop_all();
        }));
        Some(connection)
    }
}

impl Paths for Links {
    fn path(&self, to: MemberId, is_urgent: bool) -> Option<Rc<Connection>> {
        let mut dialed = self.dialed.borrow_mut();
        if !dialed.get(&(to, is_urgent)).is_some_and(|it| it.is_open()) {
            dialed.insert((to, is_urgent), self.dial(to, is_urgent)?);
        }
        dialed.get(&(to, is_urgent)).cloned()
    }
}

impl Peers<PeerMessage> for Links {
    fn send(&self, to: MemberId, message: PeerMessage) {
        let net = &self.net;
        if !net.may_fork.get() {
            (net.book).check(net.votes.borrow_mut().sent(self.from, to, &message));
        }
        if matches!(message, PeerMessage::Standing(_)) {
            net.announce(self.from, to);
        } else if !net.is_framed.get() {
            net.send(self.from, self.core, to, message);
        } else if !net.blocks(self.from, to, &message)
            && let Some(path) = self.path(to, message.is_urgent())
        {
            net.trace(self.from, to, &message);
            path.send_message(message);
        }
    }

    fn is_congested(&self, to: MemberId) -> bool {
        self.net.is_congested(self.from, to)
    }

    fn connected_for(&self, to: MemberId) -> Duration {
        if self.net.refuses(self.from, self.core, to) {
            Duration::ZERO
        } else {
            Duration::MAX
        }
    }
}

/// Has core 0 of `from`, whose connections to `to` have just ended, dial it a few times.
pub fn redial(net: &Rc<Network>, from: MemberId, to: MemberId) {
    let Some((member, cores)) = net.member(from).zip(net.running(from)) else {
        return;
    };
    let net = net.clone();
    drop(spawn_in(member.life.get(), async move {
        sleep(net.delay(to, from)).await;
        for pause_ms in [1, 10, 100] {
            sleep(Duration::from_millis(pause_ms) + net.round_trip.get()).await;
            if net.refuses(from, CoreId(0), to) && !net.cut.borrow().contains(&(to, from)) {
                cores[0].cluster.report_unreachable(to);
            }
        }
    }));
}

/// Has core 0 of `from` connect again to the process of `to`, which has not ended meanwhile.
pub fn reconnect(net: &Rc<Network>, from: MemberId, to: MemberId) {
    let (Some(member), Some(cores)) = (net.member(from), net.running(from)) else {
        return;
    };
    let (net, life) = (net.clone(), net.member(to).map(|it| it.life.get()));
    drop(spawn_in(member.life.get(), async move {
        sleep(Duration::from_millis(10) + net.round_trip.get()).await;
        let is_same = net.member(to).map(|it| it.life.get()) == life;
        let is_cut = net.cut.borrow().contains(&(to, from));
        if is_same && !is_cut && !net.refuses(from, CoreId(0), to) {
            cores[0].cluster.report_reachable(to);
        }
    }));
}

struct PeerRoute {
    net: Rc<Network>,
    from: MemberId,
    to: MemberId,
    connection: network::Connection,
}

impl Route for PeerRoute {
    fn delay(&self) -> Duration {
        self.net.delay(self.from, self.to)
    }

    fn is_blocked(&self) -> bool {
        self.net.cut.borrow().contains(&(self.from, self.to))
            || self.net.stalled.borrow().contains_key(&self.connection)
    }

    fn is_reset(&self) -> bool {
        self.net.refused.borrow().contains(&self.connection)
    }
}
