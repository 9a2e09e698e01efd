//! Operations that `stoa-loadgen bench` does not have, run and recorded by its engine.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use loadgen::bench::load::Load;
use loadgen::client::calls::{self, paths};
use loadgen::client::{Options, Status, frame};
use loadgen::progress::{Progress, Stop};
use loadgen::session::{Called, Caller, Outcome, Session, Slot, Source};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::kernel::MEASURING;
use crate::requests::{self, Read, Stock, Wide};

/// Outlasts a run, in seconds.
const TTL: i64 = 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    Read(Read),
    Wide(Wide),
    /// Locks and unlocks a mutex that no other client wants.
    Mutex,
    /// Grants a lease, puts a key with it, and revokes it.
    LeaseLife,
}

impl Script {
    /// What must be filled before it runs.
    pub fn stock(self) -> Option<Stock> {
        match self {
            Self::Read(read) => Some(read.stock()),
            Self::Wide(_) => Some(Wide::STOCK),
            Self::Mutex | Self::LeaseLife => None,
        }
    }

    /// Runs in place of the operations of `load`.
    pub async fn run(
        self,
        load: &Load,
        options: &Options,
        stop: Stop,
        progress: &Progress,
    ) -> Result<Outcome, String> {
        let shared = Arc::new(Shared {
            script: self,
            load: load.clone(),
        });
        let held = async {
            let session = Session::open(options, load.threads, load.conns, shared).await?;
            session.hold(&load.when(), MEASURING, stop, progress).await
        };
        held.await.map_err(|status| status.to_string())
    }
}

struct Shared {
    script: Script,
    load: Load,
}

struct Client {
    shared: Arc<Shared>,
    slot: Rc<Slot>,
    number: u64,
    random: SmallRng,
    buffer: BytesMut,
    /// The lease behind its mutex.
    session: Option<i64>,
}

impl Source for Shared {
    type Client = Client;

    fn client(self: &Arc<Self>, slot: &Rc<Slot>, number: u64) -> Client {
        Client {
            shared: self.clone(),
            slot: slot.clone(),
            number,
            random: SmallRng::seed_from_u64(self.load.seed ^ (number << 32)),
            buffer: BytesMut::with_capacity(4096),
            session: None,
        }
    }
}

impl Caller for Client {
    async fn call(&mut self, due: Instant) -> Called {
        Called {
            name: "script",
            result: self.operate().await.map(|()| Some(due)),
        }
    }
}

impl Client {
    async fn operate(&mut self) -> Result<(), Status> {
        let channel = self.slot.channel().await?;
        let check = |holds: bool, fault: &str| match holds {
            true => Ok(()),
            false => Err(Status::new(Status::ABORTED, fault)),
        };
        match self.shared.script {
            Script::Read(read) => {
                let request = frame(&mut self.buffer, &read.request(self.random.random()));
                let bytes = channel.count(paths::RANGE, request).await?;
                check(bytes > read.bytes(), "an answer lacks values")
            }
            Script::Wide(wide) => {
                let request = wide.request(self.number, || self.random.random());
                let bytes = channel
                    .count(paths::TXN, frame(&mut self.buffer, &request))
                    .await?;
                check(bytes > wide.bytes(), "an answer lacks values")
            }
            Script::Mutex => {
                let lease = match self.session {
                    Some(lease) => lease,
                    None => *self.session.insert(channel.grant(TTL).await?.id),
                };
                let (lock, unlock) = requests::mutex(self.number, lease);
                check(channel.txn(&lock).await?.succeeded, "the mutex was held")?;
                let deleted = channel.delete(&unlock).await?.deleted;
                check(deleted == 1, "the mutex was lost")
            }
            Script::LeaseLife => {
                let value = vec![b'v'; self.shared.load.value_size];
                let mut put = calls::put(format!("/leased/{:024}", self.number), value);
                put.lease = channel.grant(TTL).await?.id;
                channel.put(&put).await?;
                channel.revoke(put.lease).await
            }
        }
    }
}
