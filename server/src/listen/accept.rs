//! Accepts connections on one core and spawns a task for each. `node` runs one [`serve`] per core
//! and listen address, after `port::check`.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use engine::memory::Ledger;
use runtime::seam::{Listen, Spawn, Time};

use super::conn;
use crate::grpc::service::Service;
use crate::http;
use crate::http::front::Front;
use crate::log::throttle::Throttle;
use crate::metrics::Counters;
use crate::net::drain::Drain;
use crate::net::silent::Silent;
use crate::net::slots::ConnectionSlot;

/// Connections to accept before yielding to the core's other tasks.
const ACCEPTS_PER_TURN: usize = 32;

/// Backoff after a failed accept, typically from running out of file descriptors or memory.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Maximum connections per accept loop that have sent nothing yet. Beyond it the oldest is closed.
const SILENT_MAX: usize = 1 << 10;

/// The node's connection limit per core, if the file descriptor limit allows it.
pub const CORE_CONNECTIONS_MAX: usize = 1 << 14;

/// One connection for so much of the memory limit is accepted even if memory is scarce.
const ASSURED_BYTES: u64 = 512 << 10;

/// What the kernel charges the cgroup for an idle socket.
const SOCKET_BYTES: u64 = 4 << 10;

pub async fn serve<L, S, T, H>(listener: &L, front: Front<S, T, H>, spawn: &impl Spawn)
where
    L: Listen,
    S: Service,
    T: Time,
    H: http::Handler,
{
    let front = Rc::new(front);
    let silent = Silent::new(SILENT_MAX);
    let counters = &front.node.counters;
    let mut accepts = 0;
    while let Some(accepted) = next(listener, &front.drain).await {
        accepts += 1;
        if accepts % ACCEPTS_PER_TURN == 0 {
            front.node.time.sleep(Duration::ZERO).await;
        }
        let Ok((io, peer)) = accepted else {
            front.node.time.sleep(ACCEPT_RETRY).await;
            continue;
        };
        let has_memory = has_memory(&front.node.limits.memory, front.slots.taken());
        let place = match has_memory.then(|| front.slots.enter()).flatten() {
            Some(place) => place,
            None if silent.evict() || front.idle.evict() => {
                let place = front.slots.acquire_over_limit();
                // Yield so that the evicted connection closes before the next accept.
                front.node.time.sleep(Duration::ZERO).await;
                place
            }
            None => {
                counters.connections_refused.inc();
                if !has_memory {
                    log_no_memory(front.node.limits.memory.refuse(front.slots.taken()));
                }
                continue;
            }
        };
        counters.connections_total.inc();
        let guards = (
            Open::new(front.node.counters.clone(), place),
            front.drain.guest(),
        );
        let (front, silent) = (front.clone(), silent.clone());
        spawn.spawn(async move {
            let _guards = guards;
            // A connection error affects only its peer, which sees the close.
            let ended = match &front.tls {
                None => conn::serve(&front, &silent, io, peer.into()).await,
                Some(tls) => Box::pin(conn::serve_secured(&front, &silent, tls, io, peer)).await,
            };
            if let Err(error) = ended {
                tracing::info!(target: "debug", ?peer, %error, "connection ended");
            }
        });
    }
}

/// Few connections are always let in, so that an operator can free a full member.
fn has_memory(memory: &Ledger, connections: usize) -> bool {
    let connections = connections as u64;
    connections < memory.limit() / ASSURED_BYTES
        || memory.room() > memory.limit() / 8 + connections * SOCKET_BYTES
}

fn log_no_memory(connections: usize) {
    thread_local! {
        static LOGGED: RefCell<Throttle<()>> = const { RefCell::new(Throttle::new()) };
    }
    if LOGGED.with_borrow_mut(|logged| logged.admit(())) {
        let remedy = "close connections, or give the member more memory";
        tracing::warn!(
            connections,
            remedy,
            "not enough memory for another connection"
        );
    }
}

async fn next<L: Listen>(
    listener: &L,
    drain: &Drain,
) -> Option<io::Result<(L::Io, Option<SocketAddr>)>> {
    let mut accept = pin!(listener.accept());
    let drain = drain.watch();
    poll_fn(|cx| {
        if drain.poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        accept.as_mut().poll(cx).map(Some)
    })
    .await
}

struct Open(Arc<Counters>, #[allow(dead_code)] ConnectionSlot);

impl Open {
    fn new(counters: Arc<Counters>, place: ConnectionSlot) -> Self {
        counters.connections.add(1);
        Self(counters, place)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.connections.add(-1);
    }
}

#[cfg(test)]
mod kernel_tests;
#[cfg(test)]
mod tests;
