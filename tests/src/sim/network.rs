//! The network of a simulated cluster, which delays, drops, duplicates, stalls and partitions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use engine::error::Error;
use engine::group::message::LogMessage;
use engine::ids::{CoreId, MemberId, ShardId};
use engine::node::cores::message::{PeerMessage, peer_wire};
use testkit::random::Random;

use crate::sim::client::Recorder;
use crate::sim::executor;
use crate::sim::invariants::votes::Votes;
use crate::sim::member::Member;
use crate::sim::node::SimCore;
use crate::sim::tasks::{sleep, spawn};

/// The life of tasks outside any node: clients and the network.
pub const OUTSIDE: u64 = 0;

/// A link with more than this queued is congested, as in the server.
const CONGESTED_BYTES: u64 = 1 << 20;

/// Selects messages by their receiver and contents.
pub type Filter = Box<dyn Fn(MemberId, &PeerMessage) -> bool>;

/// As in the server, each core has two connections to each other member, used in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// The lower member ID first.
    ends: (MemberId, MemberId),
    core: CoreId,
    /// It carries heartbeats, votes and reads rather than entries.
    is_urgent: bool,
}

impl Connection {
    pub fn new(one: MemberId, other: MemberId, core: CoreId, is_urgent: bool) -> Self {
        Self {
            ends: (one.min(other), one.max(other)),
            core,
            is_urgent,
        }
    }
}

/// A message in a stalled connection, after its sender and its receiver.
type Held = (MemberId, MemberId, PeerMessage);

pub struct Network {
    pub members: Vec<Member>,
    /// The engine's messages share the server's connections with forwarded calls. Otherwise each
    /// travels alone, and may be lost, repeated or overtaken.
    pub is_framed: Cell<bool>,
    /// Frames that have arrived on those connections.
    pub frames: Cell<u64>,
    /// Without it, everything takes exactly half a round trip.
    pub has_jitter: Cell<bool>,
    /// Connections that were reset, and cannot be opened again.
    pub refused: RefCell<BTreeSet<Connection>>,
    pub random: RefCell<Random>,
    /// Partitioned links, as (from, to).
    pub cut: RefCell<BTreeSet<(MemberId, MemberId)>>,
    /// Members that get no messages of one shard's log, as when one core's connection is stuck.
    /// Heartbeats and elections of log 0 still pass.
    pub starved: RefCell<BTreeSet<(MemberId, ShardId)>>,
    /// Connections that deliver nothing, and what waits in them.
    pub stalled: RefCell<BTreeMap<Connection, Vec<Held>>>,
    /// What the distance between any two members adds to a round trip.
    pub round_trip: Cell<Duration>,
    /// No message overtakes another.
    pub keeps_order: Cell<bool>,
    /// Further messages to drop, in a scripted run.
    pub drops: RefCell<Option<Filter>>,
    /// Print every message; set by `STOA_SIM_MESSAGES`.
    pub is_traced: bool,
    /// One in this many messages is dropped.
    pub loss: Cell<u64>,
    /// Arrival time of the last message on each link, in nanoseconds.
    pub last: RefCell<BTreeMap<(MemberId, MemberId), u64>>,
    /// The bandwidth of each link, if it is limited. Urgent messages pass those that wait for it.
    pub bytes_per_s: Cell<Option<u64>>,
    /// When each link will have sent what is queued for it, in nanoseconds.
    pub busy_until: RefCell<BTreeMap<(MemberId, MemberId), u64>>,
    /// The lives that have a sender's current standing, after the sender's life.
    met: RefCell<BTreeSet<(u64, u64)>>,
    /// Members may have forgotten acknowledged writes unnoticed, so Raft's invariants do not hold.
    pub may_fork: Cell<bool>,
    pub votes: RefCell<Votes>,
    /// Receives violations of `votes`.
    pub book: Recorder,
}

/// Whether a message carries entries or acknowledges them.
pub fn is_replication(message: &LogMessage) -> bool {
    matches!(
        message,
        LogMessage::Append { .. } | LogMessage::Appended { .. }
    )
}

impl Network {
    #[allow(clippy::print_stderr)]
    pub fn trace(&self, from: MemberId, to: MemberId, message: &PeerMessage) {
        if self.is_traced {
            let ms = executor::current().now_ns() / 1_000_000;
            eprintln!("{ms} ms: {from} to {to}: {message:?}");
        }
    }

    /// A network without faults.
    pub fn new(members: Vec<Member>, random: Random) -> Rc<Self> {
        Rc::new(Self {
            members,
            random: RefCell::new(random),
            has_jitter: Cell::new(true),
            is_traced: std::env::var_os("STOA_SIM_MESSAGES").is_some(),
            loss: Cell::new(u64::MAX),
            book: Recorder::of_cluster(),
            is_framed: Cell::default(),
            frames: Cell::default(),
            round_trip: Cell::default(),
            keeps_order: Cell::default(),
            bytes_per_s: Cell::default(),
            refused: RefCell::default(),
            cut: RefCell::default(),
            starved: RefCell::default(),
            stalled: RefCell::default(),
            drops: RefCell::default(),
            last: RefCell::default(),
            busy_until: RefCell::default(),
            met: RefCell::default(),
            may_fork: Cell::default(),
            votes: RefCell::default(),
        })
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Sends a message that travels alone.
    pub fn send(&self, from: MemberId, core: CoreId, to: MemberId, message: PeerMessage) {
        let connection = Connection::new(from, to, core, message.is_urgent());
        match self.stalled.borrow_mut().get_mut(&connection) {
            _ if self.refused.borrow().contains(&connection) => {}
            Some(held) => held.push((from, to, message)),
            None => self.transmit(from, core, to, message),
        }
    }

    pub fn is_congested(&self, from: MemberId, to: MemberId) -> bool {
        let Some(bytes_per_s) = self.bytes_per_s.get() else {
            return false;
        };
        let until = self.busy_until.borrow().get(&(from, to)).copied();
        let queued_ns = until
            .unwrap_or(0)
            .saturating_sub(executor::current().now_ns());
        queued_ns / 1_000_000 * bytes_per_s / 1000 > CONGESTED_BYTES
    }

    /// Whether `to` is down, or refuses connections from that core of `from`.
    pub fn refuses(&self, from: MemberId, core: CoreId, to: MemberId) -> bool {
        self.running(to).is_none()
            || self
                .refused
                .borrow()
                .contains(&Connection::new(from, to, core, false))
    }

    /// Ends all stalls. What waits is delivered late, or else lost as by a reconnect.
    pub fn resume_connections(self: &Rc<Self>, delivers: bool) {
        let refused = self.refused.take().into_iter();
        for it in refused.filter(|it| it.core == CoreId(0) && it.is_urgent) {
            super::links::reconnect(self, it.ends.0, it.ends.1);
            super::links::reconnect(self, it.ends.1, it.ends.0);
        }
        for (connection, held) in self.stalled.take().into_iter().filter(|_| delivers) {
            for (from, to, message) in held {
                self.transmit(from, connection.core, to, message);
            }
        }
    }

    fn transmit(&self, from: MemberId, core: CoreId, to: MemberId, message: PeerMessage) {
        let (copies, is_lost) = {
            let mut random = self.random.borrow_mut();
            let copies = 1 + usize::from(random.one_in(40));
            (copies, random.one_in(self.loss.get()))
        };
        if is_lost || self.blocks(from, to, &message) {
            return;
        }
        self.trace(from, to, &message);
        let Some(member) = self.member(to) else {
            return;
        };
        let mut inbox = member.inboxes[usize::from(core.0)].borrow_mut();
        let executor = executor::current();
        let queued_ns = self.enqueue(from, to, &message);
        for message in std::iter::repeat_n(message, copies) {
            let at = executor.now_ns() + queued_ns + self.delay(from, to).as_nanos() as u64;
            let place = inbox.messages.partition_point(|other| other.0 <= at);
            inbox.messages.insert(place, (at, from, message));
            if let Some(receiver) = &inbox.receiver {
                executor.add_timer(at, receiver.clone());
            }
        }
    }

    /// Queues `message` for a link, and returns the nanoseconds until it has been sent.
    fn enqueue(&self, from: MemberId, to: MemberId, message: &PeerMessage) -> u64 {
        let Some(bytes_per_s) = self.bytes_per_s.get().filter(|_| !message.is_urgent()) else {
            return 0;
        };
        let bytes: usize = peer_wire::encode(message).iter().map(Bytes::len).sum();
        let (now, mut busy_until) = (executor::current().now_ns(), self.busy_until.borrow_mut());
        let until = busy_until.entry((from, to)).or_default();
        *until = now.max(*until) + bytes as u64 * 1_000_000_000 / bytes_per_s;
        *until - now
    }

    /// Whether a fault keeps `message` from its receiver.
    pub fn blocks(&self, from: MemberId, to: MemberId, message: &PeerMessage) -> bool {
        let is_starved = |shard| self.starved.borrow().contains(&(to, shard));
        let drops = self.drops.borrow();
        self.cut.borrow().contains(&(from, to))
            || matches!(message, PeerMessage::Log(shard, it)
                if is_starved(*shard) && (shard.0 > 0 || is_replication(it)))
            || drops.as_ref().is_some_and(|drops| drops(to, message))
    }

    /// Picks the next message's latency. Most messages stay in order, as on one connection; a few
    /// may overtake, as after a reconnect.
    pub fn delay(&self, from: MemberId, to: MemberId) -> Duration {
        if !self.has_jitter.get() {
            return self.round_trip.get() / 2;
        }
        let mut random = self.random.borrow_mut();
        let most = if random.one_in(100) { 60_000 } else { 800 };
        let now = executor::current().now_ns();
        let one_way_ns = self.round_trip.get().as_nanos() as u64 / 2;
        let mut at = now + one_way_ns + 1000 * random.between(30, most);
        if !random.one_in(50) || self.keeps_order.get() {
            let mut last = self.last.borrow_mut();
            let last = last.entry((from, to)).or_default();
            at = at.max(*last + 1);
            *last = at;
        }
        Duration::from_nanos(at - now)
    }

    /// Delivers the messages in inbox `at` of a member that has just started, one per step,
    /// forever. Those that arrived while it was down are lost.
    pub async fn receive(self: Rc<Self>, cores: Rc<Vec<SimCore>>, at: usize) {
        let id = cores[0].about().member;
        let member = self.member(id);
        let inbox = &member.expect("it is a member").inboxes[at];
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let has_arrived = |time: u64| time <= executor::current().now_ns();
        inbox.borrow_mut().messages.retain(|it| !has_arrived(it.0));
        for (time, ..) in &inbox.borrow().messages {
            executor::current().add_timer(*time, waker.clone());
        }
        inbox.borrow_mut().receiver = Some(waker);
        poll_fn(|cx| {
            let next = inbox
                .borrow_mut()
                .messages
                .pop_front_if(|it| has_arrived(it.0));
            if let Some((_, from, message)) = next {
                self.deliver(
                    from,
                    &cores,
                    at,
                    peer_wire::encode(&message).concat().into(),
                );
            }
            if inbox
                .borrow()
                .messages
                .front()
                .is_some_and(|it| has_arrived(it.0))
            {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    /// Passes an encoded message to core `at` of a member, if that knows the sender.
    pub fn deliver(&self, from: MemberId, cores: &[SimCore], at: usize, bytes: Bytes) {
        let known = cores[0].context().members();
        if known.removed.contains(&from) {
            return self.reject_removed(from);
        }
        if !known.peers.contains_key(&from) {
            return self.introduce(from, &cores[0]);
        }
        if !self.meet(from, cores[0].about().member) {
            return;
        }
        let message = peer_wire::decode(bytes).expect("what was encoded is read back");
        cores[at % cores.len()].receive_peer(from, message);
    }

    /// Gives `to` the standing of `from` unless it has that, as a connection does before any other
    /// message. Returns whether it has one of the sender's last process.
    pub fn meet(&self, from: MemberId, to: MemberId) -> bool {
        let Some((sender, receiver)) = self.member(from).zip(self.member(to)) else {
            return false;
        };
        let lives = (sender.last_life.get(), receiver.last_life.get());
        if self.met.borrow().contains(&lives) {
            return true;
        }
        let Some((theirs, own)) = self.running(from).zip(self.running(to)) else {
            return false;
        };
        self.met.borrow_mut().insert(lives);
        let standing = PeerMessage::Standing(theirs[0].context().meetings().standing().into());
        let standing = peer_wire::decode(peer_wire::encode(&standing).concat().into());
        own[0].receive_peer(from, standing.expect("what was encoded is read back"));
        true
    }

    /// Has `to` get the standing of `from` if the two are connected, even without any message.
    pub fn meet_if_connected(&self, from: MemberId, to: MemberId) {
        let knows = |own, other| {
            let cores = self.running(own);
            cores.is_some_and(|it| it[0].context().members().peers.contains_key(&other))
        };
        if !self.cut.borrow().contains(&(from, to)) && knows(to, from) && knows(from, to) {
            self.meet(from, to);
        }
    }

    /// Sends the new standing of `from`. It is never lost, because a new connection repeats it.
    pub fn announce(self: &Rc<Self>, from: MemberId, to: MemberId) {
        let (net, delay) = (self.clone(), self.delay(from, to));
        drop(spawn(async move {
            sleep(delay).await;
            if let Some((sender, receiver)) = net.member(from).zip(net.member(to)) {
                let lives = (sender.last_life.get(), receiver.last_life.get());
                net.met.borrow_mut().remove(&lives);
                net.meet_if_connected(from, to);
            }
        }));
    }

    /// Passes on the membership that a stranger sends when it is refused.
    fn introduce(&self, id: MemberId, to: &SimCore) {
        if let Some(cores) = self.running(id) {
            to.cluster
                .receive_introduction((*cores[0].context().members()).clone());
        }
    }

    /// Stops a removed member, which learns of its removal when it connects.
    fn reject_removed(&self, id: MemberId) {
        for core in self.running(id).iter().flat_map(|cores| cores.iter()) {
            core.context().stop(&Error::Removed);
        }
    }

    pub fn running(&self, id: MemberId) -> Option<Rc<Vec<SimCore>>> {
        let member = self.member(id)?;
        member.cores.borrow().clone()
    }

    pub fn serving(&self, id: MemberId) -> Option<Rc<Vec<SimCore>>> {
        let member = self.member(id)?;
        member
            .cores
            .borrow()
            .clone()
            .filter(|_| member.serves.get())
    }

    /// Picks a random serving node, or a leader if `leads`. Returns its life and cores.
    pub fn choose(&self, leads: bool) -> Option<(u64, Rc<Vec<SimCore>>)> {
        let mut found = Vec::new();
        for member in &self.members {
            let cores = member.cores.borrow().clone();
            if let Some(cores) = cores.filter(|_| member.serves.get())
                && (!leads || cores[0].context().order.is_open())
            {
                found.push((member.life.get(), cores));
            }
        }
        let at = self.random.borrow_mut().below(found.len().max(1) as u64);
        found.into_iter().nth(at as usize)
    }
}
