//! A core's listeners: gRPC and HTTP for clients, and HTTP only for monitoring.

use std::rc::Rc;
use std::sync::Arc;

use engine::env::Clock;
use engine::ids::CoreId;
use runtime::executor::spawn_scheduled;
use runtime::listen::{LocalSpawn, LocalTime};

use super::common::Common;
use super::endpoints::Kind;
use super::memory;
use super::pages::Pages;
use crate::Core;
use crate::api::Api;
use crate::config::{Config, Url};
use crate::fatal::{self, Exit};
use crate::grpc::context::Node;
use crate::http::access::Access;
use crate::http::front::{Front, Traffic};
use crate::listen::accept;
use crate::net::TlsMode;
use crate::net::drain::Drain;
use crate::net::endpoint::Endpoint;
use crate::net::silent::Silent;
use crate::net::slots::ConnectionSlots;
use crate::peer::dial::Links;

pub(super) struct Serving {
    id: CoreId,
    node: Rc<Node<Api, LocalTime>>,
    pages: Rc<Pages>,
    drain: Drain,
}

impl Serving {
    /// Sets up the services without opening any listener.
    pub fn new(core: &Rc<Core>, links: Rc<Links>, common: &Common) -> Self {
        let flags = &common.config.flags;
        let request_bytes_max = flags.max_request_bytes as usize;
        let api = Api::new(core.clone(), request_bytes_max, common.auth.clone())
            .with_links(links, common.removal.clone())
            .with_winners(common.winners.clone())
            .with_metrics(common.metrics.core(core.context().core.0).cloned());
        let (ledger, time) = (common.shared.memory.clone(), common.clock);
        let node = Node::of_member(api, time, common.limits.clone(), common.admission.clone());
        (core.context()).set_budget(Rc::new(node.admission.heavy.clone()));
        node.counters.time_all(flags.metrics == "extensive");
        let pages = Rc::new(Pages::new(core.clone(), node.clone(), common));
        drop(spawn_scheduled(pages.clone().publish()));
        // Work on any core may wait for what stalled clients hold here.
        let responses = node.admission.responses.clone();
        let evict = move || responses.evict_stalled(time.now_ns());
        drop(spawn_scheduled(memory::release_freed(
            core.context().core,
            ledger,
            evict,
        )));
        Self {
            id: core.context().core,
            node,
            pages,
            drain: Drain::new(),
        }
    }

    /// The handle that drains connections at shutdown.
    pub fn drain(&self) -> Drain {
        self.drain.clone()
    }

    pub fn open_to_monitoring(&self, common: &Common) {
        let idle = Silent::new(usize::MAX);
        let (slots, access) = (&common.slots.pages, access(&common.config).for_pages());
        self.open(
            common,
            &common.places.metrics,
            Traffic::Metrics,
            &access,
            (slots, &idle),
        );
    }

    pub fn open_to_clients(&self, common: &Common) {
        let (access, places) = (access(&common.config), &common.places);
        let traffic = match places.http.is_empty() {
            true => Traffic::All,
            false => Traffic::Calls,
        };
        let idle = Silent::new(usize::MAX);
        let clients = (&common.slots.clients, &idle);
        self.open(common, &places.clients, traffic, &access, clients);
        self.open(common, &places.http, Traffic::Pages, &access, clients);
        self.pages.is_serving.set(true);
    }

    fn open(
        &self,
        common: &Common,
        kind: &Kind,
        traffic: Traffic,
        access: &Access,
        (slots, idle): (&Arc<ConnectionSlots>, &Rc<Silent>),
    ) {
        for (place, speech) in &kind.all {
            let front = Front {
                node: self.node.clone(),
                handler: self.pages.clone(),
                access: access.clone(),
                traffic,
                drain: self.drain.clone(),
                slots: slots.clone(),
                idle: idle.clone(),
                tls: common.tls.clone().filter(|_| *speech != TlsMode::Plain),
                takes_plain: *speech == TlsMode::Both,
            };
            listen(self.id, place, kind.flag, front);
        }
    }
}

fn access(config: &Config) -> Access {
    let flags = &config.flags;
    let own = (config.advertise_client_urls.iter())
        .chain(&config.listen_client_urls)
        .chain(&config.listen_http_urls);
    Access::new(
        &flags.cors,
        &flags.host_whitelist,
        flags.enable_grpc_gateway,
    )
    .with_own_hosts(own.map(Url::host))
}

fn listen(id: CoreId, addr: &Endpoint, flag: &'static str, front: Front<Api, LocalTime, Pages>) {
    // These messages match etcd's.
    let serving = match front.tls.is_some() && !front.takes_plain {
        _ if front.traffic == Traffic::Metrics => "serving metrics",
        true => "serving client traffic securely",
        false => "serving client traffic insecurely; this is strongly discouraged!",
    };
    match addr.listen() {
        Ok(listener) => drop(spawn_scheduled(async move {
            accept::serve(&listener, front, &LocalSpawn).await;
        })),
        Err(error) => fatal::exit(&Exit::of_listener(addr, &error, flag)),
    }
    if id == CoreId(0) {
        tracing::info!(address = %addr, "{serving}");
    }
}
