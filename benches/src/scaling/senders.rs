//! The threads that send the loads of `scaling`, with the same number of connections to every core.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use loadgen::client::{Channel, Status};
use loadgen::threads::{self, Share, Threads};
use testkit::client::Client as HeaderClient;
use testkit::limit::Deadline;
use testkit::page::of_each_core;
use tokio::runtime::Runtime;
use tokio::sync::Mutex;
use tokio::task::LocalSet;

use super::client::{Client, catch_up, failed};
use super::load::{BURST, CONNECTIONS_PER_CORE, KEYS, Load};
use crate::{Failure, connect};

/// One thread sends the load of this many executors.
const CORES_PER_SENDER: usize = 4;

pub struct Senders {
    threads: Threads<RefCell<Vec<Client>>>,
    connections: usize,
    local: LocalSet,
    runtime: Runtime,
}

impl Senders {
    /// Connects to each of the `cores` of all `members`, and writes the clients' keys.
    pub fn connect(
        members: Vec<SocketAddr>,
        cores: usize,
        shards: u16,
        loads: &[Load],
    ) -> Result<Self, Failure> {
        let each = (CONNECTIONS_PER_CORE / members.len()).max(1);
        let connections = members.len() * cores * each;
        let needs_second = loads.contains(&Load::ApiserverSwap) || loads.contains(&Load::LargeSwap);
        let wanted = vec![vec![each; cores]; members.len()];
        let wanted = Arc::new(Mutex::new([wanted.clone(), wanted]));
        let open = async move |share: Share| {
            let [first, second] = &mut *wanted.lock().await;
            let (mut first, mut second) = (Placement::new(first), Placement::new(second));
            let mut clients = Vec::new();
            for number in share.of(connections) {
                let member = number % members.len();
                let addr = members[member];
                let channel = first.reach_a_core(member, addr, open_channel).await;
                let other = match needs_second {
                    true => Some(second.reach_a_core(member, addr, open_second).await),
                    false => None,
                };
                let other = other.transpose().map_err(failed)?;
                clients.push(Client::new(channel.map_err(failed)?, other, number, shards));
            }
            Ok(RefCell::new(clients))
        };
        let (local, runtime) = (LocalSet::new(), threads::runtime()?);
        let threads = local.block_on(
            &runtime,
            Threads::start(cores.div_ceil(CORES_PER_SENDER), open),
        )?;
        let senders = Self {
            threads,
            connections,
            local,
            runtime,
        };
        senders.prepare(Load::Put)?;
        for _ in 0..KEYS / BURST {
            senders.run_in_turn(Load::Put)?;
        }
        Ok(senders)
    }

    /// Runs `work` beside the connections of the calling thread.
    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.local.block_on(&self.runtime, work)
    }

    /// Sets up `load` on the server, except for the stock of a read, and encodes its requests.
    pub fn prepare(&self, load: Load) -> Result<(), Status> {
        let all = self.connections;
        self.sum(async move |client| client.prepare(load, all).await.map(|()| 0))
            .map(drop)
    }

    /// Has each client run rounds of `load` for `time`, and at least one. Returns the number of
    /// operations completed.
    pub fn run(&self, load: Load, time: Duration) -> Result<usize, Status> {
        let end = Instant::now() + time;
        self.sum(async move |client| {
            let mut operations = client.round(load).await?;
            while operations > 0 && Instant::now() < end {
                operations += client.round(load).await?;
            }
            Ok(operations)
        })
    }

    /// Has one client after the other run a round. The order in which keys are created shapes the
    /// index, and that moves a count by up to 5%.
    pub fn run_in_turn(&self, load: Load) -> Result<(), Status> {
        for number in 0..self.connections {
            self.sum(async move |client| match client.number == number {
                true => client.round(load).await,
                false => Ok(0),
            })?;
        }
        Ok(())
    }

    /// Runs rounds of `load` until at least `wanted` operations are done. Returns their number.
    pub fn run_at_least(&self, load: Load, wanted: usize) -> Result<usize, Status> {
        let mut operations = 0;
        while operations < wanted {
            operations += self.run(load, Duration::ZERO)?;
        }
        Ok(operations)
    }

    fn sum<J>(&self, job: J) -> Result<usize, Status>
    where
        J: AsyncFn(&mut Client) -> Result<usize, Status> + Clone + Send + 'static,
    {
        let sums = self.wait(self.threads.each(async move |state| {
            let mut clients = state.take();
            let counts = try_join_all(clients.iter_mut().map(|client| job(client))).await?;
            state.replace(clients);
            Ok(counts.into_iter().sum::<usize>())
        }));
        sums.into_iter().sum()
    }
}

/// Spreads connections of one kind evenly over the cores.
struct Placement<'a, C> {
    /// The connections that are still missing, by member and core.
    wanted: &'a mut [Vec<usize>],
    /// Kept open, or a server that fills one core after the other would pick the same one again.
    surplus: Vec<C>,
}

impl<'a, C> Placement<'a, C> {
    fn new(wanted: &'a mut [Vec<usize>]) -> Self {
        Self {
            wanted,
            surplus: Vec::new(),
        }
    }

    /// Connects until it reaches a core for which a connection is still wanted. `open` must send a
    /// request, which shows the core.
    async fn reach_a_core(
        &mut self,
        member: usize,
        addr: SocketAddr,
        open: impl AsyncFn(SocketAddr) -> Result<C, Failure>,
    ) -> Result<C, Failure> {
        let wanted = &mut self.wanted[member];
        let requests = || of_each_core(addr, "stoa_core_requests_total");
        let (mut before, deadline) = (requests()?, Deadline::start());
        loop {
            deadline.check();
            let connection = open(addr).await?;
            let now = requests()?;
            let core = now.iter().zip(&before).position(|(now, then)| now > then);
            if let Some(core) = core.filter(|core| wanted[*core] > 0) {
                wanted[core] -= 1;
                return Ok(connection);
            }
            self.surplus.push(connection);
            before = now;
        }
    }
}

async fn open_channel(addr: SocketAddr) -> Result<Channel, Failure> {
    let channel = connect(addr).await?;
    catch_up(&channel).await?;
    Ok(channel)
}

async fn open_second(addr: SocketAddr) -> Result<HeaderClient, Failure> {
    let client = HeaderClient::connect(addr).await?;
    client.get("any", "").await?;
    Ok(client)
}
