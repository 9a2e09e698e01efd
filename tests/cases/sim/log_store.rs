//! Tests a group's log store on the in-memory disk: openraft's suite for storage, and what that and
//! single-voter runs do not reach.

use std::pin::pin;
use std::rc::Rc;

use engine::env::MemoryDisk;
use engine::group::codec;
use engine::group::log_store::LogStore;
use engine::group::machine::Machine;
use engine::group::outgoing::Outgoing;
use engine::group::raft::{Ballot, Types};
use engine::group::recovered::GroupLog;
use engine::group::types::{Entry, LogId, Payload, Vote};
use engine::ids::{ClusterId, GroupId, LaneId, MemberId, StoreId};
use engine::wal::{Identity, Lane, LaneOptions, recover};
use futures::poll;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader, StorageError};
use tests::sim::tasks::{self, spawn};

const ME: Identity = Identity {
    cluster: ClusterId(7),
    member: MemberId(9),
    store: StoreId(0),
};

fn open(disk: &MemoryDisk, lane: &Lane, found: GroupLog) -> LogStore {
    let fail = |error| panic!("{error}");
    LogStore::new(
        GroupId(1),
        (
            Rc::new(Outgoing::new(lane.clone())),
            engine::wal::FrameReader::new(disk.shared(), "wal"),
        ),
        found,
        (None, None),
        fail,
    )
}

/// A disk whose operations complete at once, and a new lane on it that does not run yet.
pub(super) async fn new_lane() -> (MemoryDisk, Lane) {
    let disk = MemoryDisk::new(1);
    disk.set_immediate(true);
    let (dir, lane) = ("wal".to_owned(), LaneId(0));
    let options = LaneOptions {
        segment_bytes: 4 << 20,
        ..LaneOptions::default()
    };
    let lane = Lane::create(disk.shared(), dir, lane, 1, ME, None, options).await;
    (disk, lane.unwrap())
}

pub(super) fn start(lane: &Lane) {
    let lane = lane.clone();
    drop(spawn(async move { lane.run().await }));
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    Entry {
        id: LogId { term, index },
        payload: Payload::Batch(vec![index as u8; bytes].into()),
    }
}

async fn append(store: &mut LogStore, entries: Vec<Entry>) {
    store.append(entries, IOFlushed::noop()).await.unwrap();
}

async fn purge(store: &mut LogStore, index: u64) {
    store.purge(LogId { term: 1, index }.into()).await.unwrap();
}

async fn indexes(store: &LogStore, range: std::ops::Range<u64>) -> Vec<u64> {
    let entries = store.clone().try_get_log_entries(range).await.unwrap();
    entries.iter().map(|entry| entry.id.index).collect()
}

struct Stores;

impl StoreBuilder<Types, LogStore, Machine> for Stores {
    async fn build(&self) -> Result<((), LogStore, Machine), StorageError<Types>> {
        let (disk, lane) = new_lane().await;
        start(&lane);
        let machine = Machine::new(None, None, Machine::checkpoint_all);
        Ok(((), open(&disk, &lane, GroupLog::default()), machine))
    }
}

#[test]
fn the_log_store_passes_openrafts_suite() {
    tasks::run(Suite::test_all(Stores)).unwrap();
}

#[test]
fn checkpoint_restates_inflight_vote() {
    tasks::run(async {
        let (disk, lane) = new_lane().await;
        let found = GroupLog {
            vote: Some(Vote {
                term: 4,
                member: MemberId(7),
            }),
            ..GroupLog::default()
        };
        let mut store = open(&disk, &lane, found);
        let checkpoint = store.clone();
        let vote = Ballot::new(5, MemberId(8));
        let mut saving = pin!(store.save_vote(&vote));
        assert!(poll!(&mut saving).is_pending(), "nobody writes the log yet");
        let hard_state = checkpoint.hard_state();
        let mut restating = pin!(lane.append_durably(&hard_state));
        assert!(poll!(&mut restating).is_pending(), "it is to be durable");
        start(&lane);
        saving.await.unwrap();
        restating.await.unwrap();
        lane.flush().await.unwrap();
        let images = recover(&disk, "wal", ME).await.unwrap();
        let frames = images[0].frames.iter();
        let votes: Vec<u64> = frames
            .filter(|frame| frame.head.kind == codec::VOTE)
            .map(|frame| frame.head.term)
            .collect();
        assert_eq!(votes, [5, 5], "the former vote came back");
    });
}

#[test]
fn range_reads_omit_only_purged_prefix() {
    tasks::run(async {
        let (disk, lane) = new_lane().await;
        start(&lane);
        let mut store = open(&disk, &lane, GroupLog::default());
        append(&mut store, (0..6).map(|n| entry(1, n, 10)).collect()).await;
        purge(&mut store, 2).await;
        assert_eq!(indexes(&store, 0..5).await, [3, 4]);
        assert_eq!(indexes(&store, 2..9).await, [3, 4, 5]);
        assert_eq!(indexes(&store, 0..3).await, [0; 0]);
        assert_eq!(indexes(&store, 4..4).await, [0; 0]);
        assert_eq!(indexes(&store, 7..9).await, [0; 0]);
        // They would be sent as if they followed entry 1.
        assert_eq!(store.limited_get_log_entries(2, 9).await.unwrap(), []);
    });
}

#[test]
fn truncation_releases_cached_bytes() {
    tasks::run(async {
        let (disk, lane) = new_lane().await;
        start(&lane);
        let mut store = open(&disk, &lane, GroupLog::default());
        append(&mut store, vec![entry(0, 0, 10)]).await;
        let first = store.cached_bytes();
        for term in 1..4 {
            append(&mut store, (1..5).map(|n| entry(term, n, 1000)).collect()).await;
            store
                .truncate_after(Some(LogId::default().into()))
                .await
                .unwrap();
            assert_eq!(store.cached_bytes(), first);
            assert_eq!(indexes(&store, 0..9).await, [0]);
        }
        store.truncate_after(None).await.unwrap();
        assert_eq!(store.cached_bytes(), 0);
    });
}

#[test]
fn recovered_entries_do_not_block_cache_eviction() {
    tasks::run(async {
        let (disk, lane) = new_lane().await;
        start(&lane);
        let found = GroupLog {
            entries: [entry(0, 0, 10), entry(1, 1, 10)].into(),
            ..GroupLog::default()
        };
        let mut store = open(&disk, &lane, found);
        for index in 2..14 {
            append(&mut store, vec![entry(1, index, 1 << 20)]).await;
            lane.flush().await.unwrap();
        }
        store.set_applied(entry(1, 13, 0).id, 4 << 20);
        assert!(store.cached_bytes() <= 4 << 20, "{}", store.cached_bytes());
        // All entries are still readable, and the cache accounting returns to zero.
        assert_eq!(indexes(&store, 0..14).await, (0..14).collect::<Vec<_>>());
        assert_eq!(
            store.limited_get_log_entries(2, 3).await.unwrap(),
            [entry(1, 2, 1 << 20)]
        );
        purge(&mut store, 5).await;
        assert_eq!(indexes(&store, 0..14).await, (6..14).collect::<Vec<_>>());
        purge(&mut store, 13).await;
        assert_eq!(store.cached_bytes(), 0);
    });
}
