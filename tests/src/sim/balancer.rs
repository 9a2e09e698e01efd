//! A client with the endpoints of all members. Like etcd's, it spreads its calls over those that
//! take connections, whether or not they can serve, and reconnects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::ids::MemberId;
use testkit::random::Random;

use crate::sim::client::is_transient;
use crate::sim::grpc::{Channel, Dial};
use crate::sim::member::Member;
use crate::sim::network::Network;
use crate::sim::session::Session;
use crate::sim::tasks::sleep;

const BACKOFF: Duration = Duration::from_millis(50);

/// One of so many calls gets a new connection.
const RECONNECT_ONE_IN: u64 = 40;

pub struct Balancer {
    pub net: Rc<Network>,
    pub random: Random,
    election_timeout: Duration,
    channels: BTreeMap<MemberId, Channel>,
    token: Rc<RefCell<Option<String>>>,
}

impl Balancer {
    pub fn new(net: &Rc<Network>, random: Random, election_timeout: Duration) -> Self {
        Self {
            net: net.clone(),
            random,
            election_timeout,
            channels: BTreeMap::new(),
            token: Rc::default(),
        }
    }

    /// Waits for any member that serves.
    pub async fn any(&mut self) -> Session {
        self.pick(|it| it.serves.get()).await
    }

    /// Waits for a member that `is_wanted`. The deadline is of some election timeouts.
    pub async fn pick(&mut self, is_wanted: fn(&Member) -> bool) -> Session {
        loop {
            if let Some(channel) = self.channel(is_wanted) {
                let deadline = self.random.pick(&[1, 2, 5, 10]) * self.election_timeout;
                let mut session = Session::new(&self.net, channel, deadline);
                session.requires_leader = self.random.one_in(4);
                session.token = self.token.clone();
                return session;
            }
            sleep(BACKOFF).await;
        }
    }

    /// A deadline that may pass at any step of a call that meets no fault.
    pub fn short_deadline(&mut self) -> Duration {
        let longest =
            Duration::from_millis(self.random.pick(&[2, 5, 20])) + 2 * self.net.round_trip.get();
        longest * self.random.between(1, 100) as u32 / 100
    }

    /// Repeats `call` at any member while it meets a fault or a limit, `attempts` times at most.
    pub async fn retry<T>(
        &mut self,
        attempts: u32,
        call: impl AsyncFn(&Session) -> Result<T, Error>,
    ) -> Result<T, Error> {
        for attempt in 1..attempts {
            match call(&self.any().await).await {
                Err(error) if is_transient(&error) => sleep(attempt * BACKOFF).await,
                answer => return answer,
            }
        }
        call(&self.any().await).await
    }

    /// Sleeps for up to `most_ms`.
    pub async fn pause(&mut self, most_ms: u64) {
        sleep(Duration::from_micros(self.random.below(1000 * most_ms))).await;
    }

    fn channel(&mut self, is_wanted: fn(&Member) -> bool) -> Option<Channel> {
        let random = &mut self.random;
        let members = Vec::from_iter(self.net.members.iter().filter(|it| is_wanted(it)));
        let member = members.get(random.index(members.len().max(1)))?;
        if !self.channels.get(&member.id).is_some_and(Channel::is_open)
            || random.one_in(RECONNECT_ONE_IN)
        {
            let dial = Dial {
                core: random.index(member.core_count()),
                one_way: Duration::from_micros(random.pick(&[0, 0, 50, 300])),
                window: random.one_in(4).then_some(1000),
                is_root: false,
            };
            self.channels
                .insert(member.id, Channel::connect(member, dial)?);
        }
        self.channels.get(&member.id).cloned()
    }
}
