//! Measures the server's cost of a unary gRPC call through `net` and `grpc`. The client runs on its
//! own thread and is not counted.

use std::rc::Rc;
use std::sync::mpsc::channel;

use bytes::Bytes;
use runtime::executor::{ExecutorConfig, Pinning, start};
use runtime::listen::{Listener, LocalSpawn, LocalTime};
use server::grpc::context::Node;
use server::grpc::{Inbound, Limits, Metadata, Method, Outbound, Reply, Service, Status};
use server::http::access::Access;
use server::http::front::{Front, Traffic};
use server::http::{Handler, Request, Response};
use server::listen::accept;
use server::net::drain::Drain;
use server::net::silent::Silent;
use server::net::slots::ConnectionSlots;

use super::Row;
use super::paths::{Load, measure};

struct Echo;

impl Service for Echo {
    async fn unary(&self, _: Method, message: Bytes, _: &Metadata) -> Result<Reply, Status> {
        Ok(Reply::from_pieces([message]))
    }

    async fn stream(&self, _: Method, _: Inbound, _: Outbound, _: &Metadata) -> Result<(), Status> {
        Ok(())
    }
}

struct Nothing;

impl Handler for Nothing {
    async fn handle(&self, _: Request) -> Response {
        Response::not_found()
    }
}

pub fn echo(name: &str, load: Load) -> Row {
    let (bound, address) = channel();
    let mut config = ExecutorConfig::new(1);
    config.pinning = Pinning::Cpus(vec![0]);
    let _executors = start(&config, vec![bound], |_, bound| async move {
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = Listener::bind(any).expect("a free port");
        let addr = listener.local_addr().expect("it is bound");
        bound.send(addr).expect("the receiver is alive");
        let front = Front {
            node: Node::new(Echo, LocalTime::default(), Limits::default()),
            handler: Rc::new(Nothing),
            access: Access::pages(),
            traffic: Traffic::All,
            drain: Drain::new(),
            slots: ConnectionSlots::new(1 << 14),
            idle: Silent::new(usize::MAX),
            tls: None,
            takes_plain: false,
        };
        accept::serve(&listener, front, &LocalSpawn).await;
    })
    .expect("cannot start the executor");
    measure(name, load, address.recv().expect("a listener"))
}
