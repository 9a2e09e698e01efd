//! What a client or a member can do at scale.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use loadgen::client::calls::{self, paths};
use loadgen::client::{Channel, Status, frame};
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::time::sleep;

use super::side::Side;
use super::{Args, pods};
use crate::Failure;

const MB: f64 = 1e6;
const WATCHERS: usize = 5000;
const LEASE: i64 = 1;

/// In the order in which they run. Later ones change the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Neighbour {
    None,
    Lists,
    SmallPages,
    Streams,
    Sorts,
    Gets,
    Snapshots,
    Hashes,
    History,
    Watchers,
    Puts,
    Connections,
    Txns,
    LargePuts,
    Defragment,
    Return,
    Revoke,
    Delete,
}

impl Neighbour {
    /// Its name, and the unit of what it gets done.
    pub fn describe(self) -> (&'static str, Option<&'static str>) {
        let (name, unit) = match self {
            Self::None => return ("none", None),
            Self::Lists => ("3 lists in pages of 10,000", "MB"),
            Self::SmallPages => ("16 lists in pages of 500", "MB"),
            Self::Streams => ("3 streamed lists", "MB"),
            Self::Sorts => ("3 searches for the newest pod", "calls"),
            Self::Gets => ("2,000 gets in flight", "calls"),
            Self::Snapshots => ("snapshots", "MB"),
            Self::Hashes => ("hashes", "calls"),
            Self::History => ("6 watches from the first revision", "events"),
            Self::Watchers => ("5,000 watchers of one key", "events"),
            Self::Puts => ("2,000 puts of pods in flight", "calls"),
            Self::Connections => ("the same on 100 connections", "calls"),
            Self::Txns => ("64 transactions of 100 small puts", "calls"),
            Self::LargePuts => ("32 puts of 1 MB in flight", "MB"),
            Self::Defragment => ("a compaction and defragmentation", "calls"),
            Self::Return => ("a member that catches up", "pods"),
            Self::Revoke => ("a revoke of as many keys as pods", "keys"),
            Self::Delete => ("a delete of all pods", "keys"),
        };
        (name, Some(unit))
    }

    /// Whether a second run on the same store has as much to do as the first.
    pub fn repeats(self) -> bool {
        !matches!(self, Self::Defragment | Self::Delete)
    }

    /// The part that is not measured.
    pub async fn prepare(self, args: &Args, side: &mut Side) -> Result<(), Failure> {
        match self {
            Self::Return => {
                side.bystander().stop()?;
                pods::fill(&side.options(), args.pods).await?;
            }
            Self::Revoke => {
                let channel = Channel::connect(&side.options(), 0).await?;
                count(
                    &channel,
                    paths::GRANT,
                    &pb::LeaseGrantRequest {
                        id: LEASE,
                        ttl: 3600,
                    },
                )
                .await?;
                let put = |number| pb::PutRequest {
                    lease: LEASE,
                    ..calls::put(format!("/registry/events/{number}"), "event")
                };
                pods::write(&channel, args.pods, put).await?;
            }
            _ => return Ok(()),
        }
        side.wait_until_quiet();
        Ok(())
    }

    /// Returns how much it has got done.
    pub async fn run(self, args: &Args, side: &mut Side) -> Result<f64, Failure> {
        let (connections, callers) = match self {
            Self::None => {
                sleep(args.duration).await;
                return Ok(0.0);
            }
            Self::Return => {
                side.bystander().restart()?;
                let channel = crate::connect(side.bystander().addr()).await?;
                channel.range(&pods::range(0, 1)).await?;
                return Ok(args.pods.into());
            }
            Self::Lists | Self::Streams | Self::Sorts => (3, 3),
            Self::History => (6, 6),
            Self::SmallPages => (16, 16),
            Self::Gets | Self::Puts => (1, 2000),
            Self::Connections => (100, 2000),
            Self::Txns => (1, 64),
            Self::LargePuts => (1, 32),
            _ => (1, 1),
        };
        let (options, end) = (side.options(), Instant::now() + args.duration);
        let channels =
            try_join_all((0..connections).map(|_| Channel::connect(&options, 0))).await?;
        let is_single = matches!(self, Self::Defragment | Self::Revoke | Self::Delete);
        let repeat = async |channel| {
            let mut done = self.call(channel, args.pods, end).await?;
            while !is_single && Instant::now() < end {
                done += self.call(channel, args.pods, end).await?;
            }
            Ok::<_, Status>(done)
        };
        Ok(
            try_join_all(channels.iter().cycle().take(callers).map(repeat))
                .await?
                .iter()
                .sum(),
        )
    }

    async fn call(self, channel: &Channel, all: u32, end: Instant) -> Result<f64, Status> {
        let pod = rand::random_range(0..all);
        let page = |limit| pods::range(pod - pod % limit, limit);
        let one = |_| 1.0;
        match self {
            Self::None | Self::Return => unreachable!("it makes no calls"),
            Self::Lists => count(channel, paths::RANGE, &page(10_000)).await,
            Self::SmallPages => count(channel, paths::RANGE, &page(500)).await,
            Self::Streams => count(channel, paths::RANGE_STREAM, &pods::range(0, 0)).await,
            Self::Sorts => {
                let mut newest = pods::range(0, 1);
                newest.set_sort_target(pb::range_request::SortTarget::Mod);
                newest.set_sort_order(pb::range_request::SortOrder::Descend);
                count(channel, paths::RANGE, &newest).await.map(one)
            }
            Self::Gets => count(channel, paths::RANGE, &calls::read(pods::key(pod)))
                .await
                .map(one),
            Self::Snapshots => count(channel, "/etcdserverpb.Maintenance/Snapshot", &()).await,
            Self::Hashes => count(channel, "/etcdserverpb.Maintenance/HashKV", &())
                .await
                .map(one),
            Self::History => replay(channel, all).await,
            Self::Watchers => fan_out(channel, end).await,
            Self::Puts | Self::Connections => {
                count(channel, paths::PUT, &pods::put(pod)).await.map(one)
            }
            Self::Txns => {
                let puts = (0..100).map(|at| calls::put(format!("/small/{}", pod + at), "value"));
                count(channel, paths::TXN, &pods::txn(puts)).await.map(one)
            }
            Self::LargePuts => {
                let put = calls::put(format!("/large/{}", pod % 32), vec![b'l'; MB as usize]);
                count(channel, paths::PUT, &put).await.map(one)
            }
            Self::Defragment => {
                let revision = channel
                    .put(&pods::put(pod))
                    .await?
                    .header
                    .unwrap_or_default()
                    .revision;
                channel
                    .compact(&pb::CompactionRequest {
                        revision,
                        physical: true,
                    })
                    .await?;
                channel
                    .defragment(&pb::DefragmentRequest {})
                    .await
                    .map(|_| 1.0)
            }
            Self::Revoke => channel.revoke(LEASE).await.map(|()| all.into()),
            Self::Delete => {
                let pb::RangeRequest { key, range_end, .. } = pods::range(0, 0);
                let delete = pb::DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                };
                Ok(channel.delete(&delete).await?.deleted as f64)
            }
        }
    }
}

/// Makes a call, and returns the megabytes of its responses.
async fn count(channel: &Channel, path: &str, request: &impl Message) -> Result<f64, Status> {
    Ok(channel
        .count(path, frame(&mut BytesMut::new(), request))
        .await? as f64
        / MB)
}

/// Reads the event of each pod.
async fn replay(channel: &Channel, all: u32) -> Result<f64, Status> {
    let pb::RangeRequest { key, range_end, .. } = pods::range(0, 0);
    let mut watch = channel.watch(pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: 1,
        ..Default::default()
    })?;
    let mut events = 0;
    while events < all as usize
        && let Some(response) = watch.next().await?.filter(|it| !it.canceled)
    {
        events += response.events.len();
    }
    Ok(events as f64)
}

/// Puts a watched pod ten times a second, and returns the number of events.
async fn fan_out(channel: &Channel, end: Instant) -> Result<f64, Status> {
    let key = Bytes::from_static(b"/watched");
    let watch = |_| {
        channel.watch(pb::WatchCreateRequest {
            key: key.clone(),
            ..Default::default()
        })
    };
    let mut watches = Result::<Vec<_>, _>::from_iter((0..WATCHERS).map(watch))?;
    try_join_all(watches.iter_mut().map(|it| it.next())).await?;
    let (mut ticks, mut events) = (tokio::time::interval(Duration::from_millis(100)), 0);
    while events == 0 || Instant::now() < end {
        ticks.tick().await;
        channel
            .put(&pb::PutRequest {
                key: key.clone(),
                ..pods::put(0)
            })
            .await?;
        events += try_join_all(watches.iter_mut().map(|it| it.next()))
            .await?
            .len();
    }
    Ok(events as f64)
}
