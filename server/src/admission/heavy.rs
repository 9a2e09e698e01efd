//! Permits for heavy work: long reads, hashes, and writes that read much. They limit how many run
//! on the member at once, and their memory.

use std::rc::Rc;
use std::sync::Arc;

use engine::error::{Error, Limit};
use engine::limits::HEAVY_BYTES;
use engine::request::budget::{Admitted, Budget, Demand};
use engine::request::connection::ConnectionId;
use engine::request::cost::ReadCost;
use futures::future::LocalBoxFuture;

use super::limits::{HEAVY_MIN, HEAVY_WAITING_MAX, Limits};
use super::pool::{Pool, Share};

/// The requests that come over no client's gRPC connection wait as those of one.
const OTHERS: ConnectionId = ConnectionId(u64::MAX);

#[derive(Clone)]
pub struct HeavyWork(Arc<Pool>);

impl HeavyWork {
    pub(super) fn new(limits: &Limits) -> Self {
        let (running_max, memory) = (HEAVY_MIN.max(limits.cores), limits.memory.clone());
        Self(Pool::new(move |taken, bytes| {
            let all = taken.bytes.saturating_add(bytes) as u64;
            // Work that exceeds the whole budget runs alone.
            taken.shares == 0 || taken.shares < running_max && all <= HEAVY_BYTES.min(memory.room())
        }))
    }

    /// The current and the highest number of permits.
    pub fn running(&self) -> (usize, usize) {
        let taken = self.0.taken();
        (taken.shares, taken.shares_peak)
    }

    /// Waits for a permit if the work has a `cost`.
    ///
    /// # Errors
    /// The queue is full, and the connection already has a request in it.
    pub(super) async fn permit(
        &self,
        connection: ConnectionId,
        cost: Option<ReadCost>,
    ) -> Result<Option<Share>, Error> {
        let Some(cost) = cost else { return Ok(None) };
        if self.0.waiting() >= HEAVY_WAITING_MAX && self.0.has_waiting((0, connection)) {
            return Err(Limit::HeavyRequests.into());
        }
        // Work that runs alone need not also wait out more than the budget's worth of others.
        let bytes = cost.bytes().min(HEAVY_BYTES) as usize;
        Ok(Some(self.0.take((0, connection), bytes).await))
    }
}

/// For forwarded calls and those in JSON, whose responses are bounded where they are sent.
impl Budget for HeavyWork {
    fn try_admit(&self, _: u32, _: usize) -> Option<Admitted> {
        Some(Admitted::default())
    }

    fn admit(
        self: Rc<Self>,
        _: u32,
        demand: Demand,
        _: usize,
    ) -> LocalBoxFuture<'static, Result<Admitted, Error>> {
        let connection = ConnectionId::current().unwrap_or(OTHERS);
        Box::pin(async move {
            let (response, permit) = (None, self.permit(connection, demand.permit).await?);
            let shares = Some(Box::new(permit) as _);
            Ok(Admitted { response, shares })
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn modest_connection_passes_a_full_queue_and_withdrawn_requests_leave_nothing() {
        let heavy = HeavyWork::new(&Limits::default());
        let ask =
            |connection| Box::pin(heavy.permit(ConnectionId(connection), Some(ReadCost::TURN)));
        let mut greedy = Vec::from_iter((0..HEAVY_MIN + HEAVY_WAITING_MAX).map(|_| ask(1)));
        let mut running = Vec::from_iter(greedy.iter_mut().filter_map(|it| it.now_or_never()));
        assert_eq!(running.len(), HEAVY_MIN);
        let refusal = ask(1).now_or_never().and_then(Result::err);
        assert_eq!(refusal, Some(Limit::HeavyRequests.into()));
        let mut modest = ask(2);
        assert!((&mut modest).now_or_never().is_none());
        running.truncate(HEAVY_MIN - 2);
        assert!(matches!(modest.now_or_never(), Some(Ok(_))));
        drop((greedy, running));
        assert_eq!((heavy.running(), heavy.0.waiting()), ((0, HEAVY_MIN), 0));
    }
}
