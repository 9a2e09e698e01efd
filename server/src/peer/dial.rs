//! One core's links to the other members, kept in step with the membership. They carry engine
//! messages (elections, logs) and client calls forwarded to the leader.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Peers;
use engine::group::types::Members;
use engine::ids::MemberId;
use engine::level;
use engine::node::cores::message::PeerMessage;
use runtime::executor::spawn_scheduled;

use super::connection::Connection;
use super::link::{Link, Local};
use super::others::{Other, Others};
use super::redial;
use crate::config::Url;

/// With more bytes than this queued, an unacknowledged message is presumed delayed, not lost.
const HELD_UP_BYTES: usize = 1 << 20;

/// One core's links to the other members.
pub struct Links {
    links: RefCell<BTreeMap<MemberId, Rc<Link>>>,
    /// The peer list shared with the backup heartbeat thread. Core 0 only.
    others: Option<Others>,
}

impl Links {
    pub fn new(others: Option<Others>) -> Self {
        let links = RefCell::default();
        Self { links, others }
    }

    pub(super) fn get(&self, member: MemberId) -> Option<Rc<Link>> {
        self.links.borrow().get(&member).cloned()
    }

    /// Keeps the links in sync with the membership. Never returns.
    pub async fn keep(self: Rc<Self>, local: Rc<Local>) {
        let context = local.core.context();
        loop {
            let members = context.members();
            self.meet(&local, &members);
            let has_changed = || (!Arc::ptr_eq(&members, &context.members())).then_some(());
            context.member_view.changed.until(has_changed).await;
        }
    }

    /// Opens links to new members and closes those to removed ones. Connections outlast a change of
    /// URLs. As in etcd, a mistyped URL can then be corrected even if a quorum needs it.
    fn meet(&self, local: &Rc<Local>, members: &Members) {
        let mut links = self.links.borrow_mut();
        links.retain(|member, link| {
            let stays = members.peers.contains_key(member);
            if !stays {
                link.end();
                local.metrics.peers.forget(*member);
            }
            stays
        });
        let own = local.core.about().member;
        for (member, peer) in members.peers.iter().filter(|(member, _)| **member != own) {
            let link = links.entry(*member).or_insert_with(|| {
                let link = Rc::new(Link::new(local.clone(), *member));
                drop(spawn_scheduled(redial::run(link.clone())));
                link
            });
            let urls = peer.peer_urls.iter().filter_map(|url| Url::parse(url).ok());
            if link.urls.replace(urls.collect()) != *link.urls.borrow() {
                link.moved.notify();
            }
        }
        if let Some(others) = &self.others {
            let other = |link: &Rc<Link>| Other {
                hello: link.hello,
                urls: link.urls.borrow().clone(),
                takes_sentinels: members.level() >= level::WITNESSES,
            };
            others.set(links.values().map(other).collect());
        }
    }
}

/// Where a core's forwarded calls go: over its [`Links`], or over a simulated network.
pub trait Paths {
    /// The connection to `member` on which to send a call, if there is one.
    fn path(&self, member: MemberId, is_urgent: bool) -> Option<Rc<Connection>>;
}

impl Paths for Links {
    fn path(&self, member: MemberId, is_urgent: bool) -> Option<Rc<Connection>> {
        let link = self.get(member)?;
        let path = link.path(is_urgent);
        if path.is_none() {
            link.counters.sent_failures.inc();
        }
        path
    }
}

impl Peers<PeerMessage> for Links {
    fn send(&self, member: MemberId, message: PeerMessage) {
        if let Some(link) = self.links.borrow().get(&member) {
            link.send(message);
        }
    }

    fn is_congested(&self, member: MemberId) -> bool {
        let path = self.get(member).and_then(|link| link.path(false));
        path.is_some_and(|path| path.outbox.bytes() > HELD_UP_BYTES)
    }

    fn connected_for(&self, member: MemberId) -> Duration {
        let at = self.get(member).and_then(|link| link.connected_at.get());
        at.map_or(Duration::ZERO, |at| at.elapsed())
    }
}
