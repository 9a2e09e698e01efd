//! One core's outgoing peer connections, which reconnect indefinitely. They carry engine messages
//! (elections, logs) and client calls forwarded to the leader.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::env::Peers;
use engine::group::types::Members;
use engine::node::message::{PeerMessage, peer_wire};
use futures::future::{Either, select};
use runtime::executor::spawn_scheduled;
use runtime::timer::Sleep;

use super::backup_heartbeat::{Other, Others};
use super::claims::CLAIMS;
use super::frame::Kind;
use super::hello::{self, Hello};
use super::link::{Answer, Link, Mismatched};
use crate::Core;
use crate::grpc::{Credentials, Method};
use crate::metrics::CoreMetrics;
use crate::metrics::peer::PeerMetrics;
use crate::tls::Tls;

/// With more bytes than this queued, an unacknowledged message is presumed delayed, not lost.
const HELD_UP_BYTES: usize = 1 << 20;

/// How long to wait for the connection to a dead process to close.
const BREAK_MAX: Duration = Duration::from_secs(1);

/// One core's links to the other members.
pub struct Links {
    /// This process's run ID.
    run: u64,
    tls: Option<Arc<Tls>>,
    links: RefCell<BTreeMap<u64, Rc<Link>>>,
    mismatched: Mismatched,
    /// The peer list shared with the backup heartbeat thread. Core 0 only.
    others: Option<Others>,
}

impl Links {
    /// `run` is the random ID that this process chose at startup.
    pub fn new(run: u64, tls: Option<Arc<Tls>>, others: Option<Others>) -> Self {
        Self {
            run,
            tls,
            links: RefCell::default(),
            mismatched: Mismatched::default(),
            others,
        }
    }

    /// The hello to send to `member`.
    pub fn hello(&self, core: &Core, member: u64) -> Hello {
        hello::to(core, member, self.run)
    }

    fn get(&self, member: u64) -> Option<Rc<Link>> {
        self.links.borrow().get(&member).cloned()
    }

    /// Whether `run` is the current or last process reached at `member`'s URLs. Messages from any
    /// other must be ignored, or a copy of the member's data could vote a second time.
    pub fn is_member(&self, member: u64, run: u64) -> bool {
        let links = self.links.borrow();
        links
            .get(&member)
            .is_some_and(|link| link.process.get().or(link.last_process.get()) == Some(run))
    }

    /// Records the URLs announced by the sender of `hello`; new ones cut the redial delay short.
    pub fn record_claim(&self, hello: &Hello, urls: &[u8]) {
        let is_news = CLAIMS.take(hello, urls);
        let link = self.get(hello.from).filter(|_| is_news);
        link.inspect(|link| link.called.notify());
    }

    /// Whether `run`, which connected as `member`, is a duplicate: a different process is still
    /// connected at that member's URLs.
    pub async fn is_duplicate(&self, member: u64, run: u64) -> bool {
        let Some(link) = self.get(member) else {
            return false;
        };
        link.called.notify();
        let is_other = || link.process.get().is_some_and(|known| known != run);
        let ended = link.changed.until(|| (!is_other()).then_some(()));
        match select(pin!(ended), pin!(Sleep::new(BREAK_MAX))).await {
            Either::Left(_) => false,
            Either::Right(_) => true,
        }
    }

    /// Keeps the links in sync with the membership. Never returns.
    pub async fn keep(self: Rc<Self>, core: Rc<Core>, metrics: Arc<CoreMetrics>) {
        let context = core.context();
        loop {
            let members = context.members();
            self.meet(&core, &metrics.peers, &members);
            let has_changed = || (!Arc::ptr_eq(&members, &context.members())).then_some(());
            context.members_changed.until(has_changed).await;
        }
    }

    /// Opens links to new or moved members and closes obsolete ones.
    fn meet(&self, core: &Rc<Core>, metrics: &PeerMetrics, members: &Members) {
        let mut links = self.links.borrow_mut();
        let former = links.clone();
        links.retain(|member, link| {
            let peer = members.peers.get(member);
            let stays = peer.is_some_and(|peer| peer.peer_urls == link.peer_urls);
            if !stays {
                link.end();
            }
            if peer.is_none() {
                metrics.forget(*member);
            }
            stays
        });
        let own = core.about().member;
        for (member, peer) in members.peers.iter().filter(|(member, _)| **member != own) {
            links.entry(*member).or_insert_with(|| {
                let counters = metrics.link(*member);
                let hello = self.hello(core, *member);
                let (tls, mismatched) = (self.tls.clone(), self.mismatched.clone());
                let link = Link::new(
                    core.clone(),
                    hello,
                    &peer.peer_urls,
                    tls,
                    counters,
                    mismatched,
                );
                former.get(member).inspect(|former| link.inherit(former));
                let link = Rc::new(link);
                drop(spawn_scheduled(link.clone().run()));
                link
            });
        }
        if let Some(others) = &self.others {
            let other = |link: &Rc<Link>| Other {
                hello: link.hello,
                urls: link.urls.clone(),
            };
            others.set(links.values().map(other).collect());
        }
    }

    /// Forwards a client call to `member`. `None` if it was not sent.
    pub async fn call(
        &self,
        member: u64,
        method: Method,
        credentials: Credentials,
        message: Bytes,
    ) -> Option<Answer> {
        self.get(member)?.call(method, credentials, message).await
    }
}

impl Peers<PeerMessage> for Links {
    fn send(&self, member: u64, message: PeerMessage) {
        if let Some(link) = self.links.borrow().get(&member) {
            message.heartbeat_term().inspect(|term| link.beats(*term));
            let payload = peer_wire::encode(&message);
            match message.is_urgent() {
                true => link.send_urgent(payload),
                false => drop(link.send(Kind::Engine, 0, payload)),
            }
        }
    }

    fn is_congested(&self, member: u64) -> bool {
        let links = self.links.borrow();
        let link = links.get(&member);
        link.is_some_and(|link| link.outbox.bytes() > HELD_UP_BYTES)
    }

    fn connected_for(&self, member: u64) -> Duration {
        let link = self.get(member);
        link.map_or(Duration::ZERO, |link| link.outbox.connected_for())
    }
}
