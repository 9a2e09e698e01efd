//! The two clients whose every call is recorded. Each has one connection, and sends calls with a
//! deadline at a fixed rate, without waiting for answers and without retries.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use loadgen::client::{Options, calls};
use testkit::client::{Client, Status, Windows};
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_rustls::TlsConnector;

use super::job::Job;
use super::members::Hosts;
use super::record::{Call, DEADLINE_S, Outcome, Recorder, Series};

/// The player counts keys below this as its own, and so goes on compacting. No apiserver caches or
/// checks them.
pub const PREFIX: &str = "/registry/events/ns-day/";

const SMALL_INTERVAL: Duration = Duration::from_millis(50);
static SMALL_VALUE: [u8; 256] = [b's'; 256];

/// 2 MB a second. That fills a server's window of writes
/// within the first second of a stall, so that later writes queue.
const LARGE_INTERVAL: Duration = Duration::from_millis(20);
static LARGE_VALUE: [u8; 40_000] = [b'l'; 40_000];
const LARGE_KEYS: u64 = 100;

const DEADLINE: Duration = Duration::from_secs(DEADLINE_S as u64);
const METADATA: [(&str, &str); 1] = [("grpc-timeout", "5S")];
const _: () = assert!(DEADLINE.as_millis() == 5000, "METADATA has the deadline");

pub struct Steady {
    home: Arc<AtomicUsize>,
    _job: Job<()>,
}

impl Steady {
    /// Begins to call the member `home`.
    pub fn start(hosts: Hosts, home: usize, recorder: Recorder) -> Self {
        let home = Arc::new(AtomicUsize::new(home));
        let shared = home.clone();
        let job = Job::spawn(async move || {
            // These clients should not wait for a CPU behind the heavy ones.
            let _ = rustix::process::setpriority_process(None, -20);
            let small = [Series::SmallPuts, Series::SmallGets];
            let client = |all, every| run(all, every, &hosts, &shared, &recorder);
            join(
                client(&small, SMALL_INTERVAL),
                client(&[Series::LargePuts], LARGE_INTERVAL),
            )
            .await;
        });
        Self { home, _job: job }
    }

    pub fn home(&self) -> usize {
        self.home.load(Relaxed)
    }

    /// Sends later calls to `member`.
    pub fn move_to(&self, member: usize) {
        self.home.store(member, Relaxed);
    }
}

struct Connection {
    member: usize,
    client: Result<Client, Status>,
    is_broken: Cell<bool>,
}

/// One client, which sends a call of each of `all` at every tick.
async fn run(
    all: &[Series],
    every: Duration,
    hosts: &Hosts,
    home: &AtomicUsize,
    recorder: &Recorder,
) {
    let (mut ticks, mut last) = (interval(every), None::<Rc<Connection>>);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for number in 0..=u64::MAX {
        ticks.tick().await;
        let (member, sent) = (home.load(Relaxed), recorder.now());
        let connection = match last.take() {
            Some(last) if last.member == member && !last.is_broken.get() => last,
            _ => {
                let client = timeout(DEADLINE, connect(&hosts[member].secured)).await;
                let client = client.unwrap_or_else(|late| Err(late.into()));
                Rc::new(Connection {
                    member,
                    is_broken: Cell::new(client.is_err()),
                    client: client.map_err(Status::transport),
                })
            }
        };
        for &series in all {
            let (connection, recorder) = (connection.clone(), recorder.clone());
            spawn_local(async move {
                let outcome = connection.call(series, number).await;
                let ended = recorder.now();
                recorder.day().calls.push(Call {
                    series,
                    sent,
                    ended,
                    outcome,
                });
            });
        }
        last = Some(connection);
    }
}

impl Connection {
    async fn call(&self, series: Series, number: u64) -> Outcome {
        let call = async {
            let client = self.client.as_ref().map_err(Status::clone)?;
            let small = || Bytes::from(format!("{PREFIX}small"));
            let put = match series {
                Series::SmallGets => return client.range(&calls::read(small())).await.map(drop),
                Series::SmallPuts => calls::put(small(), &SMALL_VALUE[..]),
                Series::LargePuts => {
                    let key = format!("{PREFIX}large-{}", number % LARGE_KEYS);
                    calls::put(key, &LARGE_VALUE[..])
                }
            };
            client.put(&put).await.map(drop)
        };
        match timeout(DEADLINE, call).await {
            Ok(Ok(())) => Outcome::Done,
            Ok(Err(status)) if status.is_transport() => {
                self.is_broken.set(true);
                Outcome::Unanswered(status.message)
            }
            Ok(Err(status)) => Outcome::Refused(status.message),
            Err(_) => Outcome::Unanswered("no answer within the deadline".to_owned()),
        }
    }
}

/// Connects the tests' client, since the load generator's sends no deadlines.
async fn connect(options: &Options) -> io::Result<Client> {
    let endpoint = options.endpoint(0).map_err(io::Error::other)?;
    let ip: IpAddr = endpoint.host.parse().map_err(io::Error::other)?;
    let addr = SocketAddr::new(ip, endpoint.port);
    let dialler = client::Dialler::new(endpoint, options).map_err(io::Error::other)?;
    let mut config = Arc::unwrap_or_clone(dialler.tls.expect("the members have TLS"));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tcp = TcpStream::connect(addr).await?;
    tcp.set_nodelay(true)?;
    let secured = TlsConnector::from(Arc::new(config)).connect(ip.into(), tcp);
    let client = Client::over(secured.await?, addr, Windows::default()).await?;
    Ok(client.with_metadata(&METADATA))
}
