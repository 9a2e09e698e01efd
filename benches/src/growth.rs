//! Runs each operation and background task on a store of n and of 10 n keys, versions, tombstones,
//! leases and watchers. A figure is the server's cost for one unit of work, so it should not grow.

use std::time::Instant;

use bytes::Bytes;
use clap::value_parser;
use futures::{StreamExt, TryStreamExt, stream};
use loadgen::client::{Channel, Status, calls};
use loadgen::report::{Table, number};
use testkit::client::{Client, create, pb, put_op, txn};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Launch, Target};

use crate::{Failure, connect, markdown, wait};

const IN_FLIGHT: usize = 64;
const KEYS_PER_TXN: u64 = 100;

/// Measures what each operation costs at two sizes of the store, and prints Markdown.
#[derive(clap::Args)]
pub struct Args {
    /// Keys of the smaller store; there are fewer versions, tombstones, leases and watchers
    #[arg(long, default_value_t = 500_000, value_parser = value_parser!(u64).range(5000..=1 << 28))]
    keys: u64,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let (few, many) = (
        wait(measure(args.keys, args.keys))?,
        wait(measure(10 * args.keys, args.keys))?,
    );
    let rows = few.iter().zip(many).map(|((label, few), (_, many))| {
        [
            vec![(*label).to_owned()],
            [*few, many].map(number::short).to_vec(),
        ]
        .concat()
    });
    let columns = ["CPU in us, unless it says otherwise", "n", "10 n"];
    print!("{}", markdown::table(&Table::new("", columns, rows)));
    Ok(())
}

async fn measure(size: u64, work: u64) -> Result<Vec<(&'static str, f64)>, Failure> {
    let flags = [
        "--quota-backend-bytes=-1",
        "--shards=4",
        "--page-cache-bytes=67108864",
    ];
    let mut target = Target::prepare_as(Kind::StoaByDefault, &flags, Launch::bound())?;
    target.restart()?;
    let channel = connect(target.addr()).await?;
    let mut store = Store {
        target,
        channel,
        size,
        work,
        figures: Vec::new(),
        cpu_ns: 0,
    };
    store.keys().await?;
    store.whole_passes().await?;
    store.versions_and_watchers().await?;
    store.tombstones().await?;
    store.leases().await?;
    Ok(store.figures)
}

/// 65 bytes. A directory has 100 keys.
fn key(kind: &str, n: u64) -> Bytes {
    let name = (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
    format!(
        "/registry/{kind:_<8}/namespace-{:08}/a-deployment-{:03}-{name:010x}",
        n / 100,
        n % 100
    )
    .into()
}

fn range(kind: &str, keys: std::ops::Range<u64>, limit: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: key(kind, keys.end),
        limit,
        ..calls::read(key(kind, keys.start))
    }
}

async fn each<T, E>(count: u64, call: impl AsyncFn(u64) -> Result<T, E>) -> Result<(), E> {
    let calls = stream::iter(0..count).map(async |n| call(n).await.map(drop));
    calls.buffer_unordered(IN_FLIGHT).try_collect().await
}

struct Store {
    target: Target,
    channel: Channel,
    size: u64,
    /// Scales the numbers of calls, which are the same at both sizes.
    work: u64,
    figures: Vec<(&'static str, f64)>,
    cpu_ns: u64,
}

impl Store {
    async fn keys(&mut self) -> Result<(), Failure> {
        let (size, work) = (self.size, self.work);
        self.fill(size, |n| key("pods", n * 7919 % size)).await?;
        self.lap("keys: creating one", size)?;
        self.compact().await?;
        self.lap("compaction, a key", size)?;
        let (before, value) = (self.written()?, Bytes::from(vec![b'v'; 1024]));
        for _ in 0..5 {
            let update = |n| calls::put(key("hot", n % 10_000), value.clone());
            each(work / 5, async |n| self.channel.put(&update(n)).await).await?;
            self.compact().await?;
        }
        self.lap("update of 1 KiB, with five compactions", work)?;
        self.note(
            "bytes written for it",
            (self.written()? - before) as f64 / work as f64,
        );
        self.note(
            "resident then, MB",
            self.target.process().usage()?.rss_bytes as f64 / 1e6,
        );
        let any = || rand::random_range(0..size);
        self.read("get", work / 100, || calls::read(key("pods", any())))
            .await?;
        self.read("page of 10 with its count", work / 200, || {
            range("pods", any()..size, 10)
        })
        .await
    }

    async fn whole_passes(&mut self) -> Result<(), Failure> {
        let (size, client) = (self.size, self.client().await?);
        client.hash_kv(&pb::HashKvRequest::default()).await?;
        self.lap("HashKV, a key", size)?;
        let mut snapshot = client
            .server_stream::<_, pb::SnapshotResponse>(
                "/etcdserverpb.Maintenance/Snapshot",
                &pb::SnapshotRequest {},
            )
            .await?;
        while snapshot.next().await?.is_some() {}
        self.lap("snapshot, a key", size)?;
        self.target.kill();
        let began = Instant::now();
        self.target.restart()?;
        self.note("restart, s", began.elapsed().as_secs_f64());
        (self.channel, self.cpu_ns) = (connect(self.target.addr()).await?, 0);
        self.lap("restart, a key", size)
    }

    async fn versions_and_watchers(&mut self) -> Result<(), Failure> {
        let (versions, watchers, work) = (self.size / 5, self.size / 250, self.work);
        let first = self.revision().await?;
        self.fill(versions, |n| key("history", n % 100)).await?;
        self.lap("versions of 100 keys: adding one", versions)?;
        let past = || pb::RangeRequest {
            revision: first + 1,
            ..range("history", 0..100, 10)
        };
        self.read("page of 10 at the first revision", work / 100, past)
            .await?;
        self.fill(watchers, |n| key("pods", 100 * n)).await?;
        let client = self.client().await?;
        let (mut requests, mut responses) = client.watch().await?;
        for n in 0..watchers {
            let pb::RangeRequest { key, range_end, .. } = range("pods", 100 * n..100 * n + 99, 0);
            requests.send(&create(pb::WatchCreateRequest {
                key,
                range_end,
                start_revision: first + 1,
                ..Default::default()
            }))?;
        }
        // Each is created, and has one event.
        for _ in 0..2 * watchers {
            responses.next().await?;
        }
        self.lap("watchers: resuming one before those versions", watchers)?;
        self.fill(work / 5, |n| key("history", n % 100)).await?;
        self.lap("put beside them", work / 5)?;
        self.compact().await?;
        self.lap("compaction, a version", versions + work / 5)
    }

    async fn tombstones(&mut self) -> Result<(), Failure> {
        let (size, count, client) = (self.size, self.size / 5, self.client().await?);
        let before = self.revision().await?;
        let delete = pb::DeleteRangeRequest {
            key: key("pods", 0),
            range_end: key("pods", count),
            prev_kv: false,
        };
        client.delete_range(&delete).await?;
        self.lap("tombstones: range delete, a key", count)?;
        self.read("first key after them", self.work / 200, || {
            range("pods", 0..size, 1)
        })
        .await?;
        let next = std::cell::Cell::new(0);
        let past = || pb::RangeRequest {
            revision: before,
            ..range("pods", next.replace(next.get() + 10)..size, 10)
        };
        self.read(
            "list from before the delete, a page of 10",
            self.work / 250,
            past,
        )
        .await?;
        self.fill(1, |n| key("hot", n)).await?;
        self.compact().await?;
        self.lap("compaction, a tombstone", count)?;
        let path = "/etcdserverpb.Maintenance/Defragment";
        client
            .unary::<_, pb::DefragmentResponse>(path, &pb::DefragmentRequest {})
            .await?;
        self.lap("rewriting all pages and the index, a key", size)
    }

    async fn leases(&mut self) -> Result<(), Failure> {
        let (count, client) = (self.size / 50, self.client().await?);
        let grant = async |n| {
            let lease = client
                .lease_grant(&pb::LeaseGrantRequest {
                    id: n as i64 + 1,
                    ttl: 3600,
                })
                .await?
                .id;
            client
                .put(&pb::PutRequest {
                    lease,
                    ..calls::put(key("leased", n), "v")
                })
                .await
        };
        each(count, grant).await?;
        self.lap("leases: granting one with a key", count)?;
        self.fill(self.work / 5, |n| key("history", n % 100))
            .await?;
        self.lap("put beside them", self.work / 5)?;
        each(count, async |n| {
            client
                .lease_revoke(&pb::LeaseRevokeRequest { id: n as i64 + 1 })
                .await
        })
        .await?;
        self.lap("revoking one", count)
    }

    async fn fill(&self, count: u64, key: impl Fn(u64) -> Bytes) -> Result<(), Status> {
        let put = |n| put_op(calls::put(key(n), &[b'v'; 100][..]));
        let puts = |n| {
            (n * KEYS_PER_TXN..count)
                .take(KEYS_PER_TXN as usize)
                .map(put)
                .collect()
        };
        each(count.div_ceil(KEYS_PER_TXN), async |n| {
            self.channel.txn(&txn(puts(n))).await
        })
        .await
    }

    /// One at a time, as the pages of a list are.
    async fn read(
        &mut self,
        label: &'static str,
        count: u64,
        request: impl Fn() -> pb::RangeRequest,
    ) -> Result<(), Failure> {
        for _ in 0..count {
            self.channel.range(&request()).await?;
        }
        self.lap(label, count)
    }

    async fn compact(&self) -> Result<(), Failure> {
        self.client()
            .await?
            .compact_at(self.revision().await?, true)
            .await?;
        Ok(())
    }

    async fn revision(&self) -> Result<i64, Failure> {
        Ok(self
            .target
            .status()
            .await?
            .header
            .unwrap_or_default()
            .revision)
    }

    async fn client(&self) -> Result<Client, Failure> {
        Ok(Client::connect(self.target.addr())
            .await?
            .with_timeout(4 * WAIT_TIMEOUT))
    }

    fn written(&self) -> Result<u64, Failure> {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.target.process().pid()))?;
        let bytes = io
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: "));
        Ok(bytes.ok_or("the kernel does not count I/O")?.parse()?)
    }

    /// Notes the CPU time since the last lap, for each of `units`.
    fn lap(&mut self, label: &'static str, units: u64) -> Result<(), Failure> {
        let before = std::mem::replace(&mut self.cpu_ns, self.target.process().usage()?.cpu_ns);
        self.note(
            label,
            self.cpu_ns.saturating_sub(before) as f64 / 1e3 / units as f64,
        );
        Ok(())
    }

    fn note(&mut self, label: &'static str, figure: f64) {
        eprintln!("{} keys: {label}: {figure:.2}", self.size);
        self.figures.push((label, figure));
    }
}
