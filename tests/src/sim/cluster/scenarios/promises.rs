//! The promises of admission (resources.md), for any call beside a crowd of any other. The time is
//! virtual, and only the disks' bytes take much of it.

use engine::request::{Op, TxnRequest};
use futures::future::{join_all, select};
use prost::Message;
use server::rpc::Method;
use testkit::client::{pair, pb, put_op, range_op};
use testkit::random::Random;

use super::*;
use crate::sim::grpc::{Channel, Dial};
use crate::sim::network::Network;
use crate::sim::session::Session;
use crate::sim::store::Store;
use crate::sim::tasks::{now, sleep, timeout};

const MB: usize = 1_000_000;

/// What a disk writes to its WAL in a second, and what it reads of its pages.
const DISK_RATE: usize = 4 * MB;

/// The store has so many values of this size, none of them cached.
const VALUES: usize = 120;
const VALUE_BYTES: usize = 100_000;

/// More keys than a list may have without a permit.
const KEYS: usize = 2500;

/// Less than one list of all values.
const UNREAD_BYTES_MAX: usize = 4 * MB;

/// What may be on its way to the disk: the window of writes, and its overdraft.
const WINDOW_BYTES: usize = 3 * MB;

/// What a connection may take in its turn beyond one request.
const BURST_BYTES: usize = 64 << 10;

/// For round trips, and for the reads that a disk has begun.
const SLACK: Duration = Duration::from_secs(1);

const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum Call {
    Put(usize),
    /// A transaction whose compare fails, and which returns the value.
    LostSwap,
    Get,
    /// Of so many values.
    List(usize),
    Stream(usize),
    /// A heavy list that reads no page.
    Keys,
}

/// How a client behaves. All times are in ms.
#[derive(Clone, Copy, Debug)]
enum Manner {
    Patient,
    /// It takes 64 KiB in so long.
    ReadsSlowly(u64),
    /// The member knows the deadline.
    TimesOut(u64),
    Cancels(u64),
    /// It makes a connection for each call, and closes that.
    HangsUp(u64),
}

/// Clients that repeat one call.
#[derive(Clone, Copy, Debug)]
struct Crowd {
    call: Call,
    connections: usize,
    /// The open calls of each connection.
    depth: usize,
    manner: Manner,
}

#[derive(Clone, Copy, Debug)]
struct Trial {
    seed: u64,
    /// With one, the clients call a follower of three members. Otherwise there is one member.
    round_trip_ms: Option<u64>,
    victim: Call,
    crowd: Crowd,
}

impl Call {
    fn draw(random: &mut Random) -> Self {
        let values = random.pick(&[1, 3, 30, VALUES]);
        match random.below(8) {
            0..3 => Self::Put(random.pick(&[8000, 20_000, 150_000, MB])),
            3 => random.pick(&[Self::LostSwap, Self::Get]),
            4 | 5 => Self::List(values),
            6 => Self::Stream(values),
            _ => Self::Keys,
        }
    }

    /// What it takes of the disk.
    fn bytes(self) -> usize {
        match self {
            Self::Put(bytes) => bytes,
            Self::LostSwap | Self::Get => VALUE_BYTES,
            Self::List(values) | Self::Stream(values) => values * VALUE_BYTES,
            Self::Keys => 0,
        }
    }

    async fn make(self, session: &Session) -> Result<(), Error> {
        let span = |key: &'static str, end: String| pb::RangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        };
        let (get, first) = (span("v/000", String::new()), |count: usize| {
            span("v/", format!("v/{count:03}"))
        });
        match self {
            Self::Put(bytes) => {
                let key = key_in((now().as_micros() % 2) as u16);
                (session.call(Method::KvPut, &pair(key, vec![1; bytes]))).await
            }
            Self::LostSwap => {
                let is_absent = pb::Compare {
                    key: get.key.clone(),
                    ..Default::default()
                };
                let swap = pb::TxnRequest {
                    compare: vec![is_absent],
                    success: vec![put_op(pair(get.key.clone(), "new"))],
                    failure: vec![range_op(get)],
                };
                session.call(Method::KvTxn, &swap).await
            }
            Self::Get => session.call(Method::KvRange, &get).await,
            Self::List(values) => session.call(Method::KvRange, &first(values)).await,
            Self::Keys => {
                let keys = pb::RangeRequest {
                    keys_only: true,
                    ..span("k/", "k0".to_owned())
                };
                session.call(Method::KvRange, &keys).await
            }
            Self::Stream(values) => {
                let (method, request) = (Method::KvRangeStream, first(values).encode_to_vec());
                let (_requests, mut parts) = session.open(method, &request).await?;
                while session.next(method, &mut parts).await?.is_some() {}
                Ok(())
            }
        }
    }
}

impl Crowd {
    fn draw(random: &mut Random) -> Self {
        let (call, ms) = (Call::draw(random), random.pick(&[20, 200, 1000]));
        let (connections, depth) = match call {
            Call::Put(..100_000) => (random.between(10, 60), random.between(1, 10)),
            _ if call.bytes() > MB => (random.between(1, 5), 1),
            _ => (random.between(1, 8), random.between(1, 2)),
        };
        let manners = [
            Manner::Patient,
            Manner::ReadsSlowly(ms),
            Manner::TimesOut(ms),
            Manner::Cancels(ms),
            Manner::HangsUp(ms),
        ];
        Self {
            call,
            connections: connections as usize,
            depth: depth as usize,
            manner: random.pick(&manners),
        }
    }

    /// What all its connections take of the disk when each has one turn. Reads do not queue by
    /// connection, and a cold one takes more than it returns.
    fn round_bytes(self) -> usize {
        let calls = match self.call {
            Call::Put(_) => 1,
            _ => self.depth,
        };
        self.connections * (BURST_BYTES + 4 * calls * self.call.bytes())
    }

    /// Never ends.
    async fn run(self, door: &Door) {
        let one_way = match self.manner {
            Manner::ReadsSlowly(ms) => Duration::from_millis(ms / 2),
            _ => Duration::ZERO,
        };
        let repeat = async |mut session: Session| {
            loop {
                let mut patience = PATIENCE;
                match self.manner {
                    Manner::Patient | Manner::ReadsSlowly(_) => {}
                    Manner::TimesOut(ms) => session.deadline = Duration::from_millis(ms),
                    Manner::Cancels(ms) | Manner::HangsUp(ms) => {
                        patience = Duration::from_millis(ms);
                    }
                }
                let began = now();
                let _ = timeout(patience, self.call.make(&session)).await;
                if matches!(self.manner, Manner::HangsUp(_)) {
                    session = door.connect(one_way);
                }
                // Work that takes no virtual time would be repeated without end.
                sleep(Duration::from_millis(20).saturating_sub(now() - began)).await;
            }
        };
        let sessions = (0..self.connections).map(|_| door.connect(one_way));
        let calls = sessions.flat_map(|it| std::iter::repeat_n(it, self.depth));
        join_all(calls.map(repeat)).await;
    }
}

/// Where all clients connect: one core, so that they share all that can be shared.
#[derive(Clone)]
struct Door(Rc<Network>, MemberId);

impl Door {
    fn connect(&self, one_way: Duration) -> Session {
        let dial = Dial {
            one_way,
            ..Dial::default()
        };
        let channel = Channel::connect(self.0.member(self.1).unwrap(), dial);
        Session::new(&self.0, channel.unwrap(), PATIENCE)
    }

    /// How long `call` takes on a new connection.
    async fn time(&self, call: Call) -> Duration {
        let began = now();
        let made = call.make(&self.connect(Duration::ZERO)).await;
        assert_eq!(made, Ok(()), "{call:?} after {:?}", now() - began);
        now() - began
    }

    async fn fill(&self) {
        let session = self.connect(Duration::ZERO);
        let put = |key: String, bytes| PutRequest {
            key: key.into(),
            value: vec![1; bytes].into(),
            ..PutRequest::default()
        };
        for first in (0..KEYS).step_by(100) {
            let puts = (first..first + 100).map(|it| Op::Put(put(format!("k/{it}"), 1)));
            let txn = TxnRequest {
                success: puts.collect(),
                ..TxnRequest::default()
            };
            session.txn(txn).await.unwrap();
        }
        for number in 0..VALUES {
            let value = put(format!("v/{number:03}"), VALUE_BYTES);
            session.put(&value).await.unwrap();
        }
    }
}

fn disk_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / DISK_RATE as f64)
}

/// Rations a member's disk, and adds the bytes that it reads of pages to `read_bytes`.
fn ration(member: &Member, read_bytes: &Rc<Cell<usize>>) {
    let [reads, writes] = [(); 2].map(|()| Rc::new(tokio::sync::Mutex::new(())));
    let read_bytes = read_bytes.clone();
    member
        .disk
        .borrow()
        .throttle(Rc::new(move |kind, path, bytes| {
            let (queue, counted) = match kind {
                OpKind::Read if path.starts_with("pages/") => (reads.clone(), read_bytes.clone()),
                OpKind::Write if path.starts_with("wal/") => (writes.clone(), Rc::default()),
                _ => return Box::pin(async {}),
            };
            Box::pin(async move {
                let _turn = queue.lock().await;
                sleep(disk_time(bytes)).await;
                counted.update(|all| all + bytes);
            })
        }));
}

impl Trial {
    fn draw(seed: u64) -> Self {
        let mut random = Random(seed);
        Self {
            seed,
            round_trip_ms: random.pick(&[None, None, Some(1), Some(20)]),
            victim: Call::draw(&mut random),
            crowd: Crowd::draw(&mut random),
        }
    }

    /// A cluster with a cold store and rationed disks.
    fn begin(self, read_bytes: &Rc<Cell<usize>>) -> (Cluster, Door) {
        let nodes = self.round_trip_ms.map_or(1, |_| 3);
        let cluster = without_observer(nodes, self.seed, |it| {
            (it.segment_bytes, it.checkpoint_bytes) = (8 << 20, 32 << 20);
            (it.seal_bytes, it.staged_bytes_max) = (1 << 20, u64::MAX);
            it.page_cache_bytes = 0;
        });
        cluster.settings.set(Settings {
            election_ms: 5000,
            unread_bytes_max: UNREAD_BYTES_MAX,
            ..Settings::default()
        });
        cluster.kept_log_bytes.set(1 << 30);
        cluster.executor.limit_disk_delay(Duration::from_millis(1));
        cluster.net.has_jitter.set(false);
        cluster.start_all();
        let leader = cluster.await_members().unwrap();
        let called = cluster.any_other(leader).unwrap_or(leader);
        let door = Door(cluster.net.clone(), called.id);
        let filler = door.clone();
        let filled = spawn_in(OUTSIDE, async move { filler.fill().await });
        cluster.drive("the store", filled).unwrap();
        for member in cluster.members() {
            cluster.checkpoint(member);
            ration(member, read_bytes);
        }
        let round_trip = Duration::from_millis(self.round_trip_ms.unwrap_or(0));
        cluster.net.round_trip.set(round_trip);
        (cluster, door)
    }

    fn check(self) {
        let (Self { victim, crowd, .. }, read_bytes) = (self, Rc::new(Cell::new(0)));
        let (cluster, door) = self.begin(&read_bytes);
        let clients = async move {
            let alone = door.time(victim).await;
            // By then the crowd's first calls have been executed.
            let lead = 2 * SLACK + disk_time(2 * crowd.call.bytes());
            let beside = Box::pin(async {
                sleep(lead).await;
                door.time(victim).await
            });
            let futures::future::Either::Left((beside, crowding)) =
                select(beside, Box::pin(crowd.run(&door))).await
            else {
                unreachable!("the crowd stays");
            };
            drop(crowding);
            let most = disk_time(WINDOW_BYTES + 8 * victim.bytes() + crowd.round_bytes()) + SLACK;
            assert!(beside <= most, "{beside:?} beside the crowd: {self:?}");

            let written = match crowd.call {
                Call::Put(bytes) => disk_time(WINDOW_BYTES + 2 * bytes),
                _ => Duration::ZERO,
            };
            sleep(SLACK).await;
            let after = door.time(victim).await;
            let most = alone + alone / 2 + written + SLACK / 2;
            assert!(after <= most, "{after:?} after the crowd: {self:?}");
            read_bytes.set(0);
            sleep(5 * SLACK).await;
            assert_eq!(read_bytes.get(), 0, "reads go on: {self:?}");
        };
        (cluster.drive("the clients", spawn_in(OUTSIDE, clients))).unwrap();
        cluster.check_nothing_is_left().unwrap();
    }
}

/// Checks the promises on a lone member.
fn check(victim: Call, call: Call, (connections, depth): (usize, usize), manner: Manner) {
    let crowd = Crowd {
        call,
        connections,
        depth,
        manner,
    };
    let trial = Trial {
        seed: 0,
        round_trip_ms: None,
        victim,
        crowd,
    };
    trial.check();
}

/// More seeds: `STOA_PROMISE_SEEDS=1000`.
#[test]
#[ignore = "tests/run system"]
fn promises_hold_for_any_call_beside_any_crowd() {
    let seeds = std::env::var("STOA_PROMISE_SEEDS").map_or(12, |it| it.parse().unwrap());
    (0..seeds).map(Trial::draw).for_each(Trial::check);
}

#[test]
#[ignore = "tests/run system"]
fn large_put_waits_about_one_round_of_small_ones() {
    check(Call::Put(MB), Call::Put(8000), (60, 10), Manner::Patient);
}

#[test]
#[ignore = "tests/run system"]
fn slow_reader_of_a_large_list_holds_back_no_list() {
    for victim in [Call::Stream(3), Call::List(60)] {
        let slowly = Manner::ReadsSlowly(1000);
        check(victim, Call::List(VALUES), (1, 1), slowly);
    }
}

#[test]
#[ignore = "tests/run system"]
fn list_ends_with_its_caller() {
    for manner in [Manner::TimesOut(1000), Manner::HangsUp(1000)] {
        check(Call::Keys, Call::List(VALUES), (4, 1), manner);
    }
}

#[test]
#[ignore = "tests/run system"]
fn writes_of_impatient_clients_stay_within_the_window() {
    for manner in [Manner::TimesOut(20), Manner::HangsUp(20)] {
        check(Call::Put(8000), Call::Put(20_000), (20, 1), manner);
    }
}

#[test]
#[ignore = "tests/run system"]
fn large_writes_that_are_cancelled_stay_within_the_window() {
    check(Call::Put(8000), Call::Put(MB), (1, 1), Manner::Cancels(20));
}
