//! Crash tests on a one-shard store made only of pages and checkpoints. After a crash at any
//! operation it must recover its last durable checkpoint, and skipping any sync must break that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::env::memory::MemoryDisk;
use crate::format::checkpoint::{INDEX_VERSION, IndexHead};
use crate::format::document;
use crate::format::identity::Identity;
use crate::format::manifest::{Manifest, ShardImage};
use crate::format::superblock::{self, Superblock};
use crate::ids::{Revision, ShardId};
use crate::mvcc::checkpoint::{
    DIR, IndexReader, IndexWriter, commit, load_manifest, remove_others, suits_delta,
};
use crate::mvcc::pages::{PageOptions, Pages, SealRecord};
use crate::mvcc::version::{Key, PageSlot, Value, Version};

const SHARD: ShardId = ShardId(0);

type Failure = String;
type Model = BTreeMap<Key, (i64, Vec<u8>)>;

fn identity() -> Identity {
    Identity::new(1, 2)
}

fn text(error: impl ToString) -> Failure {
    error.to_string()
}

fn value(main: i64) -> Vec<u8> {
    // Some values exceed a block, so that multi-block pages get torn too.
    (0..(main * 991) % 7000)
        .map(|at| (at ^ main) as u8)
        .collect()
}

fn key(number: i64) -> Key {
    format!("key-{:03}", number % 40).into_bytes().into()
}

struct Store {
    disk: MemoryDisk,
    pages: Pages,
    index: BTreeMap<Key, (i64, PageSlot)>,
    revision: i64,
    generation: u64,
    /// Of the last checkpoint.
    image: ShardImage,
}

impl Store {
    async fn open(disk: MemoryDisk) -> Result<Self, Failure> {
        if superblock::load(&disk).await.map_err(text)?.is_none() {
            let block = Superblock {
                cluster: 1,
                member: 2,
                shards: 1,
                shard_hash: "none".into(),
                shard_hash_version: 1,
                store: Default::default(),
                has_witness: false,
                created_by: "test".into(),
            };
            superblock::create(&disk, &block, &["pages/0", "checkpoint"])
                .await
                .map_err(text)?;
        }
        let options = PageOptions::new(SHARD, identity());
        let found = load_manifest(&disk, identity()).await.map_err(text)?;
        let removed = remove_others(&disk, found.as_ref().map_or(&[], |it| &it.shards)).await;
        removed.map_err(text)?;
        let Some(manifest) = found else {
            let pages = Pages::open(disk.shared(), options, 0, &[])
                .await
                .map_err(text)?;
            return Ok(Self {
                disk,
                pages,
                index: BTreeMap::new(),
                revision: 1,
                generation: 0,
                image: ShardImage::default(),
            });
        };
        let image = manifest.shards[0].clone();
        let mut reader = IndexReader::open(&disk, identity(), SHARD, &image)
            .await
            .map_err(text)?;
        let mut index = BTreeMap::new();
        while let Some((key, versions)) = reader.next().await.map_err(text)? {
            let last = versions.last().unwrap();
            index.insert(key.into(), (last.main(), last.unpack().slot().unwrap()));
        }
        let files = reader.files();
        let pages = Pages::open(disk.shared(), options, image.next_file, files);
        let pages = pages.await.map_err(text)?;
        let Manifest {
            settled,
            generation,
            ..
        } = manifest;
        Ok(Self {
            disk,
            pages,
            index,
            revision: settled,
            generation,
            image,
        })
    }

    /// Writes `count` keys and seals them.
    async fn write(&mut self, count: i64) -> Result<(), Failure> {
        let mut records = Vec::new();
        for _ in 0..count {
            self.revision += 1;
            records.push(record(key(self.revision * 7), self.revision));
        }
        let slots = self.pages.seal(records.clone()).await.map_err(text)?;
        for (record, slot) in records.into_iter().zip(slots) {
            let main = record.revision.main;
            if let Some((_, old)) = self.index.insert(record.key, (main, slot)) {
                self.pages.dead(&old);
            }
        }
        Ok(())
    }

    /// Writes a checkpoint's index file and returns the uncommitted manifest.
    async fn prepare(&mut self) -> Result<Manifest, Failure> {
        self.generation += 1;
        let mut manifest = Manifest {
            cluster: 1,
            member: 2,
            generation: self.generation,
            settled: self.revision,
            ..Manifest::default()
        };
        // The first has the old format, the second converts it, and the next is a delta.
        let before = Some(self.image.clone()).filter(|it| suits_delta(it, self.index.len() as u64));
        let mut writer =
            IndexWriter::begin(&self.disk, head(&manifest), before.unwrap_or_default())
                .await
                .map_err(text)?;
        for (key, (main, slot)) in &self.index {
            writer.push(key, &version(*main, *slot)).map_err(text)?;
            writer.write_out().await.map_err(text)?;
        }
        let files = self.pages.files_of(self.generation);
        self.image = writer
            .finish(&files, self.pages.next_file())
            .await
            .map_err(text)?;
        manifest.shards = vec![self.image.clone()];
        Ok(manifest)
    }

    async fn checkpoint(&mut self) -> Result<(), Failure> {
        let manifest = self.prepare().await?;
        commit(&self.disk, &manifest).await.map_err(text)?;
        self.pages
            .remove_retired(self.generation)
            .await
            .map_err(text)?;
        Ok(())
    }

    /// Rewrites one page file that has garbage, if there is any.
    async fn rewrite(&mut self) -> Result<(), Failure> {
        self.pages.rotate_garbage().await;
        let Some(work) = self.pages.garbage(true) else {
            return Ok(());
        };
        let mut from = Some(0);
        while let Some(block) = from {
            let chunk = self.pages.records(work.file, block).await.map_err(text)?;
            let live = |(slot, record): &(PageSlot, SealRecord)| {
                self.index
                    .get(&record.key)
                    .is_some_and(|(_, place)| place == slot)
            };
            let records: Vec<_> = chunk
                .records
                .into_iter()
                .filter(live)
                .map(|(_, record)| record)
                .collect();
            let slots = self.pages.seal(records.clone()).await.map_err(text)?;
            for (record, slot) in records.into_iter().zip(slots) {
                self.index.insert(record.key, (record.revision.main, slot));
            }
            from = chunk.next;
        }
        self.pages.retire(work.file, self.generation);
        Ok(())
    }

    /// Reads the revision and value of every key.
    async fn contents(&self) -> Result<Model, Failure> {
        let mut found = Model::new();
        for (key, (main, slot)) in &self.index {
            let pinned = self.pages.load(slot.page).await.map_err(text)?;
            let record = self
                .pages
                .peek_record(slot)
                .ok_or("a place without a record")?;
            drop(pinned);
            if record.key != *key || record.revision.main != *main {
                return Err(format!("another record at revision {main}"));
            }
            found.insert(key.clone(), (*main, record.value.to_vec()));
        }
        Ok(found)
    }
}

fn head(manifest: &Manifest) -> IndexHead {
    IndexHead {
        version: INDEX_VERSION,
        identity: identity(),
        shard: SHARD,
        generation: manifest.generation,
        settled: manifest.settled,
    }
}

fn record(key: Key, main: i64) -> SealRecord {
    let revision = Revision::new(main, 0);
    let value = value(main).into();
    SealRecord {
        key,
        revision,
        create_revision: main,
        version: 1,
        lease: 0,
        value,
    }
}

fn version(main: i64, slot: PageSlot) -> Version {
    Version {
        revision: Revision::new(main, 0),
        create_revision: main,
        version: 1,
        lease: 0,
        value: Value::Sealed(slot),
    }
}

/// The expected contents at `revision`. Each write depends only on its revision.
fn model(revision: i64) -> Model {
    (2..=revision)
        .map(|main| (key(main * 7), (main, value(main))))
        .collect()
}

/// Runs the workload until it ends or the disk stops. Sets `durable` to the revision of the last
/// completed checkpoint and `begun` to that of the last one started.
async fn work(store: &mut Store, durable: &Cell<i64>, begun: &Cell<i64>) -> Result<(), Failure> {
    for round in 0..3 {
        store.write(9 + round).await?;
        store.write(3).await?;
        begun.set(store.revision);
        store.checkpoint().await?;
        durable.set(store.revision);
        store.write(5).await?;
        store.rewrite().await?;
    }
    Ok(())
}

/// Makes the disk ignore sync number `sync`, if given. Returns the running count of syncs.
fn leave_out(disk: &MemoryDisk, sync: Option<usize>) -> Rc<Cell<usize>> {
    let count = Rc::new(Cell::new(0));
    let counted = Rc::clone(&count);
    disk.ignore_sync(Rc::new(move |_, _| {
        counted.set(counted.get() + 1);
        Some(counted.get() - 1) == sync
    }));
    count
}

/// Checks that the store recovers to revision `durable` or `begun`.
fn verify(disk: &MemoryDisk, durable: i64, begun: i64) -> Result<Store, Failure> {
    let store = disk
        .run(Store::open(disk.clone()))
        .expect("the disk is on")?;
    if store.revision != durable && store.revision != begun {
        let found = store.revision;
        return Err(format!("revision {found}, not {durable} nor {begun}"));
    }
    let contents = disk.run(store.contents()).expect("the disk is on")?;
    if contents != model(store.revision) {
        return Err(format!("other contents at revision {}", store.revision));
    }
    Ok(store)
}

/// Runs with a crash at operation `at`, then again with a crash at operation `again` of the second
/// run. Returns `true` if the first run finished before its crash.
fn run(seed: u64, at: u64, again: u64, sync: Option<usize>) -> Result<bool, Failure> {
    let disk = MemoryDisk::new(seed);
    leave_out(&disk, sync);
    let (durable, begun) = (Cell::new(1), Cell::new(1));
    let life = async || {
        let mut store = Store::open(disk.clone()).await?;
        durable.set(store.revision);
        begun.set(store.revision);
        work(&mut store, &durable, &begun).await
    };
    disk.crash_at(at);
    let through = disk.run(life()).transpose()?.is_some();
    disk.crash();
    verify(&disk, durable.get(), begun.get())?;
    disk.crash_at(disk.operations() + again);
    disk.run(life()).transpose()?;
    disk.crash();
    verify(&disk, durable.get(), begun.get())?;
    Ok(through)
}

fn operations() -> u64 {
    (1..2000).find(|at| run(0, *at, 1, None).unwrap()).unwrap()
}

#[test]
fn checkpoint_is_crash_atomic() {
    let operations = operations();
    assert!(operations > 60, "{operations} operations");
    for seed in 0..3 {
        for at in 1..=operations {
            let again = 1 + (at * 13 + seed * 7) % operations;
            let done = run(seed, at, again, None);
            done.unwrap_or_else(|error| panic!("seed {seed}, crash at {at}, {again}: {error}"));
        }
    }
}

#[test]
fn checkpoint_needs_every_sync() {
    let disk = MemoryDisk::new(0);
    let count = leave_out(&disk, None);
    let all = disk.run(async {
        let mut store = Store::open(disk.clone()).await?;
        work(&mut store, &Cell::new(0), &Cell::new(0)).await
    });
    all.unwrap().unwrap();
    let operations = operations();
    // The first two rounds cover every kind of sync. Skip the fifth, done at startup, which matters
    // only after a process kill.
    for sync in (0..count.get() * 2 / 3).filter(|sync| *sync != 4) {
        let fails = |seed: u64| {
            let at = 1 + (seed * 17 + seed / operations) % operations;
            run(seed, at, 1 + seed % operations, Some(sync)).is_err()
        };
        assert!((0..3000).any(fails), "sync {sync} can be left out");
    }
}

/// Kills the process while its manifest is renamed but not durable, restarts it, and cuts the power
/// during its first operations. The restart's sync number `sync` is skipped.
fn killed(seed: u64, sync: Option<usize>) -> Result<(), Failure> {
    let disk = MemoryDisk::new(seed);
    let first = disk.run(async {
        let mut store = Store::open(disk.clone()).await?;
        work(&mut store, &Cell::new(0), &Cell::new(0)).await?;
        store.checkpoint().await?;
        store.write(30).await?;
        store.rewrite().await?;
        let manifest = store.prepare().await?;
        disk.sync_dir(DIR).await.map_err(text)?;
        disk.ignore_sync(Rc::new(|path, _| path == DIR));
        document::replace(&disk, DIR, "MANIFEST", "MANIFEST.new", &manifest.encode())
            .await
            .map_err(text)
    });
    first.expect("the disk is on")?;
    leave_out(&disk, sync);
    disk.crash_at(disk.operations() + 1 + seed % 16);
    disk.run(async {
        let mut store = Store::open(disk.clone()).await?;
        store.write(9).await
    })
    .transpose()?;
    disk.crash();
    let store = disk
        .run(Store::open(disk.clone()))
        .expect("the disk is on")?;
    let contents = disk.run(store.contents()).expect("the disk is on")?;
    if contents != model(store.revision) {
        return Err(format!("other contents at revision {}", store.revision));
    }
    Ok(())
}

#[test]
fn startup_after_kill_syncs_existing_files() {
    for seed in 0..100 {
        killed(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert!(
        (0..3000).any(|seed| killed(seed, Some(0)).is_err()),
        "the start needs no sync"
    );
}
