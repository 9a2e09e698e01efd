//! The clients that move many bytes: floods, relists, the update of most pods, and the lists that
//! show what a member's cache holds. Only the last are judged; the others retry what fails.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use engine::limits::PAGE_BYTES;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use loadgen::client::calls::{self, Values, paths};
use loadgen::client::{Channel, Slot, Status, frame, metrics, within};
use rand::seq::SliceRandom;
use testkit::client::pb;
use testkit::limit::WAIT_TIMEOUT;
use tokio::time::sleep;

use super::members::{Host, Hosts};
use super::plan::{FLOODS, flood_start};
use super::record::{List, Lists, MEMBERS};
use super::steady;
use crate::neighbours::pods;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Each flood has so many puts in flight, and as many keys.
const FLOOD_PUTS: usize = 100;
static FLOOD_VALUE: [u8; 10_000] = [b'f'; 10_000];

const RELISTS_PER_MEMBER: usize = 2;

const POD_BYTES: usize = 4000;
const PAGE_KEYS: i64 = 10_000;
const UPDATE_TXN_PUTS: usize = 25;
const UPDATE_TXNS: usize = 16;

/// Before a list, its member should have read less than this from the device in the last interval.
const QUIET_BYTES: u64 = 1_000_000;
const QUIET_INTERVAL: Duration = Duration::from_millis(500);
const QUIET_TRIES: usize = 30;

/// Floods until it is dropped. The floods begin apart within `length`, at `home` and then at the
/// other members in turn.
pub async fn flood(hosts: &Hosts, home: usize, length: Duration, moved_bytes: &AtomicU64) {
    let flood = async |number: usize| {
        sleep(length.mul_f64(flood_start(number))).await;
        let slot = Slot::fixed(&hosts[(home + number) % MEMBERS].secured, 0);
        let put = |at: usize| {
            let key = format!("{}flood-{number}-{at}", steady::PREFIX);
            let request = frame(&mut BytesMut::new(), &calls::put(key, &FLOOD_VALUE[..]));
            repeat(&slot, paths::PUT, request, moved_bytes)
        };
        join_all((0..FLOOD_PUTS).map(put)).await;
    };
    join_all((0..FLOODS).map(flood)).await;
}

/// Lists all pods at every member, again and again, until it is dropped.
pub async fn relist(hosts: &Hosts, moved_bytes: &AtomicU64) {
    let relist = async |number: usize| {
        let slot = Slot::fixed(&hosts[number % MEMBERS].secured, 0);
        let request = frame(&mut BytesMut::new(), &all_pods());
        repeat(&slot, paths::RANGE_STREAM, request, moved_bytes).await;
    };
    join_all((0..RELISTS_PER_MEMBER * MEMBERS).map(relist)).await;
}

async fn repeat(slot: &Slot, path: &str, request: Bytes, moved_bytes: &AtomicU64) {
    loop {
        match slot
            .call(async |it| it.count(path, request.clone()).await)
            .await
        {
            Ok(bytes) => drop(moved_bytes.fetch_add((request.len() + bytes) as u64, Relaxed)),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Updates two thirds of the pods, in no order.
pub async fn update(host: &Host, moved_bytes: &AtomicU64) -> Result<(), Status> {
    let slot = Slot::fixed(&host.secured, 0);
    let mut keys = pod_keys(&slot).await?;
    keys.shuffle(&mut rand::rng());
    keys.truncate(keys.len() * 2 / 3);
    let mut values = Values::new(rand::random(), 1 << 20);
    let txn = |some: &[Bytes]| {
        pods::txn(
            some.iter()
                .map(|key| calls::put(key.clone(), values.cut(POD_BYTES))),
        )
    };
    let send = async |txn: pb::TxnRequest| {
        retry(&slot, async |it| it.txn(&txn).await).await?;
        moved_bytes.fetch_add((txn.success.len() * POD_BYTES) as u64, Relaxed);
        Ok(())
    };
    let txns = stream::iter(keys.chunks(UPDATE_TXN_PUTS).map(txn));
    txns.map(send)
        .buffer_unordered(UPDATE_TXNS)
        .try_collect()
        .await
}

async fn pod_keys(slot: &Slot) -> Result<Vec<Bytes>, Status> {
    let mut request = pb::RangeRequest {
        keys_only: true,
        limit: PAGE_KEYS,
        ..all_pods()
    };
    let mut keys = Vec::new();
    loop {
        let page = retry(slot, async |it| it.range(&request).await).await?;
        keys.extend(page.kvs.into_iter().map(|it| it.key));
        match keys.last() {
            Some(last) if page.more => request.key = [&last[..], b"\0"].concat().into(),
            _ => return Ok(keys),
        }
    }
}

async fn retry<T>(
    slot: &Slot,
    call: impl AsyncFn(Channel) -> Result<T, Status>,
) -> Result<T, Status> {
    let began = Instant::now();
    loop {
        match slot.call(&call).await {
            Err(_) if began.elapsed() < WAIT_TIMEOUT => sleep(RETRY_DELAY).await,
            ended => return ended,
        }
    }
}

/// Adds a role. The backup then takes a snapshot, since only snapshots hold roles.
pub async fn add_role(host: &Host) -> Result<(), Status> {
    let add = async |channel: Channel| {
        let name = format!("day-{:x}", rand::random::<u64>());
        let request = frame(&mut BytesMut::new(), &pb::AuthRoleAddRequest { name });
        channel.count("/etcdserverpb.Auth/RoleAdd", request).await
    };
    retry(&Slot::fixed(&host.secured, 0), add).await.map(drop)
}

/// Lists all pods at a member. If the cache did not serve that list, a second one shows whether the
/// first has filled it.
pub async fn list_twice(host: &Host) -> Lists {
    let first = list(host).await;
    let second = match first.error.is_some() || first.read_bytes > first.slack_bytes() {
        true => Some(list(host).await),
        false => None,
    };
    Lists { first, second }
}

async fn list(host: &Host) -> List {
    let read_bytes = || host.disk.read_bytes().expect("the host keeps its cgroup");
    // The kernel cannot tell a list's reads from those of upkeep or of a snapshot.
    for _ in 0..QUIET_TRIES {
        let before = read_bytes();
        sleep(QUIET_INTERVAL).await;
        if read_bytes() - before < QUIET_BYTES {
            break;
        }
    }
    let missed_before = missed_bytes(host).await;
    let (before, began) = (read_bytes(), Instant::now());
    let list = async {
        let request = frame(&mut BytesMut::new(), &all_pods());
        let channel = Channel::connect(&host.secured, 0).await?;
        channel.count(paths::RANGE_STREAM, request).await
    };
    let listed = within(WAIT_TIMEOUT, list).await;
    let (read, seconds) = (read_bytes() - before, began.elapsed().as_secs_f64());
    // A rewrite of files pauses between its reads, so it can seem to have ended.
    let missed = missed_bytes(host).await.zip(missed_before);
    let missed = missed.and_then(|(now, before)| now.checked_sub(before));
    List {
        bytes: listed.as_ref().map_or(0, |bytes| *bytes as u64),
        read_bytes: read.min(missed.unwrap_or(u64::MAX)),
        seconds,
        error: listed.err().map(|it| it.message),
    }
}

/// The most bytes that the pages can have which a Stoa has missed in its cache since its start.
async fn missed_bytes(host: &Host) -> Option<u64> {
    let page = metrics::page(&host.plain, 0).await?;
    let misses = metrics::sum(&page, "stoa_core_page_misses_total")?;
    Some(misses as u64 * PAGE_BYTES as u64)
}

fn all_pods() -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: calls::prefix_end(pods::PREFIX),
        ..calls::read(pods::PREFIX)
    }
}
