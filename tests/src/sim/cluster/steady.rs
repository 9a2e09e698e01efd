//! A light load with deadlines, whose rate does not depend on the answers. The model does not
//! follow it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use engine::env::memory::{OpKind, Transfer};
use engine::error::Error;
use futures::future::{join, join_all};
use server::rpc::Method;
use testkit::client::pb;

use super::Cluster;
use crate::sim::invariants::calm::{Call, Kind};
use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::session::Session;
use crate::sim::store::Store;
use crate::sim::tasks::{JoinHandle, now, sleep, spawn, spawn_in};
use crate::sim::wire;

/// The weight of a write, with which those of half a second fill the window.
pub(super) const PUT_WEIGHT_BYTES: usize = 256 << 10;

/// At each member.
const PUT_EVERY: Duration = Duration::from_millis(100);
const PUTS_PER_LIST: usize = 2;

/// The keys that are listed do not change. The puts go to as many others.
const KEYS: usize = 10;

pub(super) struct SteadyLoad {
    is_stopped: Rc<Cell<bool>>,
    calls: Rc<RefCell<Vec<Call>>>,
    clients: Vec<JoinHandle<()>>,
}

impl SteadyLoad {
    /// Opens one connection to each of `members`.
    pub fn start(cluster: &Cluster, members: &[&Member], deadline: Duration) -> Self {
        let mut load = Self {
            is_stopped: Rc::default(),
            calls: Rc::default(),
            clients: Vec::new(),
        };
        for member in members {
            let mut session = connect(cluster, member);
            session.deadline = deadline;
            load.add_client(member, session);
        }
        load
    }

    fn add_client(&mut self, member: &Member, session: Session) {
        let (is_stopped, calls) = (self.is_stopped.clone(), self.calls.clone());
        let (id, disk) = (member.id, member.disk.borrow().clone());
        let call = async move |kind, number| {
            let began = now();
            let is_page = |it: &&Transfer| it.kind == OpKind::Read && it.path.starts_with("pages/");
            let pages_read = || disk.take_transfers().iter().filter(is_page).count();
            let outcome = match kind {
                Kind::Put => put(&session, "s/", number, 30).await.map(|_| 0),
                Kind::List => {
                    pages_read();
                    list(&session).await.map(|()| pages_read())
                }
            };
            calls.borrow_mut().push(Call {
                member: id,
                kind,
                time: began..now(),
                outcome,
            });
        };
        let call = Rc::new(call);
        self.clients.push(spawn_in(OUTSIDE, async move {
            let mut open = Vec::new();
            for number in (0..).take_while(|_| !is_stopped.get()) {
                let list = (number % PUTS_PER_LIST == 0).then_some(Kind::List);
                for kind in [Some(Kind::Put), list] {
                    let call = call.clone();
                    open.extend(kind.map(|kind| spawn(async move { call(kind, number).await })));
                    sleep(PUT_EVERY / 2).await;
                }
            }
            join_all(open).await;
        }));
    }

    /// Returns the calls, once all have ended.
    pub fn stop(self, cluster: &Cluster) -> Result<Vec<Call>, String> {
        self.is_stopped.set(true);
        for client in self.clients {
            cluster.drive("the steady load", client)?;
        }
        Ok(self.calls.take())
    }
}

/// Drops the history of earlier loads, and has the keys of the lists in the pages of `members`.
pub(super) fn prepare(cluster: &Cluster, members: &[&Member]) -> Result<(), String> {
    let sessions = Vec::from_iter(members.iter().map(|it| connect(cluster, it)));
    let prepared = spawn_in(OUTSIDE, async move {
        let mut revision = 0;
        for number in 0..KEYS {
            revision = put(&sessions[0], "l/", number, 300).await?;
        }
        sessions[0].compact(revision, true).await?;
        for session in &sessions {
            list(session).await?;
            session.defragment().await?;
        }
        Ok::<_, Error>(())
    });
    let prepared = cluster.drive("the keys of the lists", prepared)?;
    prepared.map_err(|error| format!("the keys of the lists were not written: {error}"))
}

/// Sends so many `puts` at once on a new connection, and waits for their ends. A put that another
/// core's client sends meanwhile must pass a good part of them.
pub(super) fn flood(cluster: &Cluster, member: &Member, puts: usize) -> Result<(), String> {
    let session = connect(cluster, member);
    let other = cluster
        .connect(member, member.core_count() - 1)
        .expect("it serves");
    let flood = spawn_in(OUTSIDE, async move {
        let all = join_all((0..puts).map(|number| put(&session, "s/", number, 30)));
        let lone = async {
            // By the end of this one, the flood has arrived.
            put(&other, "s/", 0, 30).await?;
            put(&other, "s/", 0, 30).await
        };
        join(all, lone).await
    });
    let (all, lone) = cluster.drive("a flood", flood)?;
    let is_before = |it: &&i64| lone.as_ref().is_ok_and(|lone| *it < lone);
    match all.iter().flatten().filter(is_before).count() {
        before if before < puts => Ok(()),
        _ => Err("a lone put has waited for a whole flood".to_owned()),
    }
}

fn connect(cluster: &Cluster, member: &Member) -> Session {
    cluster.connect(member, 0).expect("it serves")
}

async fn put(session: &Session, prefix: &str, number: usize, bytes: usize) -> Result<i64, Error> {
    let request = pb::PutRequest {
        key: format!("{prefix}{}", number % KEYS).into(),
        value: vec![1; bytes].into(),
        ..Default::default()
    };
    let response: pb::PutResponse = session.call(Method::KvPut, &request).await?;
    Ok(wire::revision(response.header))
}

async fn list(session: &Session) -> Result<(), Error> {
    let request = pb::RangeRequest {
        key: "l/".into(),
        range_end: "l0".into(),
        ..Default::default()
    };
    session.call(Method::KvRange, &request).await
}
