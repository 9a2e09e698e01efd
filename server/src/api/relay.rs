//! Sends a core's calls to the leader. A write goes by way of the core that has its key's shard.
//! That core's connection leads to the same shard on the leader, and brings the response together
//! with the commit, so no other core of the leader wakes and this one wakes only once.

use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use engine::env::task::{boxed, sleep};
use engine::error::Error;
use engine::ids::{CoreId, MemberId};
use engine::request::call_count::CallCount;
use engine::request::route::shard_of;
use futures::future::select;

use super::classify;
use crate::Core;
use crate::admission::Returns;
use crate::grpc::Method;
use crate::peer::call_head::CallHead;
use crate::peer::connection::Ended;
use crate::peer::dial::Paths;
use crate::rpc::scan;

/// A relayed write cannot be cancelled, so only few and short ones with short responses are
/// relayed.
const RELAYED_BYTES_MAX: usize = 32 << 10;

pub(super) struct Relay {
    core: Rc<Core>,
    links: Rc<dyn Paths>,
    calls: CallCount,
}

impl Relay {
    pub fn new(core: Rc<Core>, links: Rc<dyn Paths>) -> Rc<Self> {
        let calls = CallCount::default();
        let relay = Rc::new(Self { core, links, calls });
        relay.core.attach(Rc::downgrade(&relay));
        relay
    }

    /// Forwards a client's call. `None` if it was not sent.
    pub async fn call(&self, leader: MemberId, head: CallHead, message: &Bytes) -> Option<Ended> {
        if let Some(core) = self.better_core(&head, message) {
            match boxed(|| self.call_from(core, leader, head.clone(), message.clone())).await {
                // That core has no connection.
                Ok(None) | Err(Error::NoLeader) => {}
                Ok(answer) => return answer,
                Err(error) => return Some(Ended::Answered(Err(error.into()))),
            }
        }
        let _counted = self.calls.enter();
        // Renewals travel with the heartbeats.
        let path = self
            .links
            .path(leader, head.method == Method::LeaseKeepAlive)?;
        path.call(head, message.clone(), self.core.context()).await
    }

    fn better_core(&self, head: &CallHead, message: &[u8]) -> Option<CoreId> {
        let context = self.core.context();
        if !self.calls.is_quiet() || message.len() > RELAYED_BYTES_MAX || !context.fitness.is_fit()
        {
            return None;
        }
        let shard = shard_of(scan::first_key(head.method, message)?, context.shards);
        let core = context.layout.owner(shard);
        (core != context.core && classify::kind(head.method, message).returns != Returns::Ranges)
            .then_some(core)
    }

    async fn call_from(
        &self,
        core: CoreId,
        leader: MemberId,
        head: CallHead,
        message: Bytes,
    ) -> Result<Option<Ended>, Error> {
        let counted = self.calls.enter();
        let call = async move |there: Rc<Self>| {
            let Some(path) = there.links.path(leader, false) else {
                return Ok(None);
            };
            let answer = path.call(head, message, there.core.context()).await;
            if let Some(Ended::Answered(Ok((reply, _)))) = &answer {
                // The caller waits for this too, and for longer.
                let context = there.core.context();
                let settled = pin!(context.settler.wait_settled(scan::revision(reply.start())));
                select(settled, pin!(sleep(context.timing.heartbeat()))).await;
            }
            drop(counted);
            Ok(answer)
        };
        self.core.attached_to(core).call(call).await
    }
}
