//! Changes sent to any node. Like the server, a follower forwards them once and responds when its
//! own reads reflect the change.

use std::rc::Rc;
use std::time::Duration;

use engine::keys::KeyRange;
use engine::node::request::RangeRequest;

use crate::sim::client::{self, Recorder};
use crate::sim::invariants::linearizability::not_older;
use crate::sim::network::{Member, Network};
use crate::sim::node::SimCore;
use crate::sim::tasks::{self, spawn_in};
use crate::sim::workload::Request;

/// Maximum wait for a change to become visible; a partitioned node may take longer.
const SHOWN_MAX: Duration = Duration::from_secs(5);

/// Retry interval while no leader is reachable: the longest that the server uses.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// The receiving node and the node that it believes is the leader.
struct Route {
    asked: u64,
    asked_life: u64,
    asked_cores: Rc<Vec<SimCore>>,
    leader: u64,
    leader_life: u64,
    leader_cores: Rc<Vec<SimCore>>,
}

/// Sends a request through a random node. If that node or the leader dies meanwhile, the outcome is
/// unknown.
pub(super) async fn send_via_any(net: &Rc<Network>, request: Request, book: &Recorder) {
    let way = loop {
        match way(net) {
            Some(way) => break way,
            None => tasks::sleep(LOOK_AGAIN).await,
        }
    };
    let at = net.random.borrow_mut().below(way.leader_cores.len() as u64) as usize;
    if way.asked != way.leader {
        tasks::sleep(net.delay(way.asked, way.leader)).await;
    }
    if !lives(net, way.leader, way.leader_life) {
        return;
    }
    let noted = book.clone();
    let done = spawn_in(way.leader_life, async move {
        client::ask(&way.leader_cores, at, request, &noted).await
    });
    let Ok(Some(revision)) = done.await else {
        return;
    };
    if way.asked == way.leader || net.cut.borrow().contains(&(way.leader, way.asked)) {
        return;
    }
    tasks::sleep(net.delay(way.leader, way.asked)).await;
    if !lives(net, way.asked, way.asked_life) {
        return;
    }
    let noted = book.clone();
    let shown = spawn_in(way.asked_life, async move {
        let core = &way.asked_cores[at % way.asked_cores.len()];
        core.wait_write_visible(revision, false).await;
        let mut range = RangeRequest::all(KeyRange::One("k00".into()));
        range.serializable = true;
        if let Ok(read) = core.range(&range).await {
            noted.check(not_older(Some(read.revision), revision));
        }
    });
    let _ = tasks::timeout(SHOWN_MAX, shown).await;
}

/// Whether member `id` is still running as process `life`.
fn lives(net: &Network, id: u64, life: u64) -> bool {
    let mut members = net.members.iter();
    members.any(|member| member.id == id && member.life.get() == life)
}

fn way(net: &Network) -> Option<Route> {
    let (asked_life, asked_cores) = net.choose(false)?;
    let asked = asked_cores[0].about().member;
    let leader = asked_cores[0].context().order.leader();
    let serves = |member: &&Member| member.id == leader && member.serves.get();
    let member = net.members.iter().find(serves)?;
    if net.cut.borrow().contains(&(asked, leader)) {
        return None;
    }
    let leader_cores = member.cores.borrow().clone()?;
    Some(Route {
        asked,
        asked_life,
        asked_cores,
        leader,
        leader_life: member.life.get(),
        leader_cores,
    })
}
