//! Starts a whole member: the engine, and on each core the server's gRPC, API and forwarding.

use std::rc::Rc;
use std::sync::Arc;

use engine::ids::CoreId;
use engine::limits::REQUEST_BYTES_DEFAULT;
use engine::memory::Ledger;
use engine::node::cores::shared::Shared;
use engine::node::startup::{BootError, NodeOptions};
use server::admission::MemberAdmission;
use server::api::{Api, forwarded};
use server::auth::{Authenticator, Passwords};
use server::grpc::Limits;
use server::grpc::context::Node;

use crate::sim::clock::SimTime;
use crate::sim::executor;
use crate::sim::links::Links;
use crate::sim::member::{CORES_MAX, Server};
use crate::sim::network::Network;
use crate::sim::node::{self, SimCore};
use crate::sim::scaled_heap::ScaledHeap;
use crate::sim::tasks::spawn_on;

/// Call it in the life of the member that `options` name. `window` is the most unsettled revisions.
/// `limits` are those of all cores together. The member has yet to catch up.
pub async fn boot(
    net: &Rc<Network>,
    options: NodeOptions,
    window: u64,
    quota_bytes: u64,
    limits: Limits,
) -> Result<Rc<Vec<SimCore>>, BootError> {
    let member = net.member(options.identity.member).expect("it is a member");
    let heap = ScaledHeap::new(member);
    let ledger = Arc::new(Ledger::new(Some(Box::new(heap.clone()))));
    let shared = Shared::with_window(options.cores, quota_bytes, ledger.clone(), window);
    heap.count_index(&shared.index_memory);
    let follow_limit = || ledger.set_limit(member.memory_bytes.get().unwrap_or(u64::MAX), u64::MAX);
    follow_limit();
    let links =
        Vec::from_iter((0..options.cores).map(|core| Links::new(net, member.id, CoreId(core))));
    let disk = member.disk.borrow().clone();
    let started = node::start(disk, options, shared, &member.clock, |core| {
        links[usize::from(core.0)].clone()
    });
    let cores = Rc::new(started.await?);
    follow_limit();
    member.servers.replace(serve(&cores, &links, &limits));
    heap.count_responses(&member.servers.borrow());
    member.cores.replace(Some(cores.clone()));
    member.last_life.set(member.life.get());
    for at in 0..CORES_MAX {
        let receive = net.clone().receive(cores.clone(), at);
        drop(spawn_on(member.life.get(), at % cores.len(), receive));
    }
    Ok(cores)
}

fn serve(cores: &[SimCore], links: &[Rc<Links>], limits: &Limits) -> Vec<Rc<Server>> {
    let auth = Arc::new(Authenticator {
        jwt: None,
        has_simple_tokens: true,
        passwords: Passwords::new(4).inline(),
    });
    let removal = Arc::default();
    let winners = Arc::default();
    let limits = (limits.clone()).shared_by(cores.len(), cores[0].context().memory.clone());
    let admission = MemberAdmission::new(&limits);
    let server = |at: usize| {
        let core = &cores[at];
        let api = Api::new(core.clone(), REQUEST_BYTES_DEFAULT, auth.clone())
            .with_links(links[at].clone(), Arc::clone(&removal))
            .with_winners(Arc::clone(&winners));
        let clients = Node::of_member(api, SimTime, limits.clone(), admission.clone());
        (core.context()).set_budget(Rc::new(clients.admission.heavy.clone()));
        Rc::new(Server {
            core: core.clone(),
            clients,
            forwarded: forwarded::server(core.clone(), REQUEST_BYTES_DEFAULT, auth.clone()),
            paths: links[at].clone(),
        })
    };
    (0..cores.len())
        .map(|at| executor::current().on_core(at, || server(at)))
        .collect()
}
