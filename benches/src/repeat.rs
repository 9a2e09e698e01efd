//! Has the load generator's engine repeat one call.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loadgen::client::{Channel, Status};
use loadgen::progress::{Progress, Stop};
use loadgen::session::results::Results;
use loadgen::session::{Called, Caller, DRAIN_TIMEOUT, Schedule, Session, Slot, Source, When};

const CONNECTIONS: usize = 8;

/// On a busy machine a shorter round can end before its first call. It is then made longer.
const SHORT: Duration = Duration::from_secs(5);

pub trait Call: AsyncFn(Channel) -> Result<(), Status> + Send + Sync + 'static {}

impl<C: AsyncFn(Channel) -> Result<(), Status> + Send + Sync + 'static> Call for C {}

struct Repeated<C>(C);

struct Client<C>(Arc<Repeated<C>>, Rc<Slot>);

impl<C: Call> Source for Repeated<C> {
    type Client = Client<C>;

    fn client(self: &Arc<Self>, slot: &Rc<Slot>, _: u64) -> Client<C> {
        Client(self.clone(), slot.clone())
    }
}

impl<C: Call> Caller for Client<C> {
    async fn call(&mut self, due: Instant) -> Called {
        let Client(call, slot) = self;
        let result = async { call.0(slot.channel().await?).await }.await;
        Called {
            name: "call",
            result: result.map(|()| Some(due)),
        }
    }
}

/// `clients` matters only to a closed loop.
pub fn repeat(
    addr: SocketAddr,
    (schedule, clients): (Schedule, usize),
    duration: Duration,
    call: impl Call,
) -> Result<Results, String> {
    let mut when = When {
        schedule,
        clients,
        begin: None,
        warmup: Duration::ZERO,
        duration,
        drain_timeout: DRAIN_TIMEOUT,
        behind_max: None,
    };
    let (options, source) = (crate::options(&[addr]), Arc::new(Repeated(call)));
    let progress = Progress::new("connecting", duration.as_millis() as u64);
    let outcome = crate::wait(async {
        let session = Session::open(&options, 1, CONNECTIONS, source).await?;
        loop {
            let held = session.hold(&when, "measuring", Stop::without_signals(), &progress);
            let results = held.await?.results;
            if results.operations() > 0 || !results.errors.is_empty() || when.duration >= SHORT {
                return Ok(results);
            }
            when.duration = SHORT.min(2 * when.duration + Duration::from_millis(1));
        }
    });
    let results = outcome.map_err(|status: Status| status.to_string())?;
    check(&results).map(|()| results)
}

/// Rejects a measurement with errors or without responses.
pub fn check(results: &Results) -> Result<(), String> {
    match results.errors.first_key_value() {
        Some((code, (count, text))) => Err(format!("{count} errors, such as {code}: {text}")),
        None if results.operations() > 0 => Ok(()),
        None => Err("no operation completed; give a longer --duration".to_owned()),
    }
}

/// The rate of a closed loop that passed [`check`]. It completed all that it began, so the last
/// operations count too, and a short round of slow ones still has a rate.
pub fn rate(results: &Results) -> f64 {
    results.rate_of(results.operations())
}
