//! Salvages damaged copies of a lone member's files, and compares each result with the model.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::env::MemoryDisk;
use engine::event::KeyValue;
use engine::format::kv_wire::KvFields;
use engine::format::sector::{DATA_BYTES, SECTOR_BYTES};
use engine::limits::BLOCK_BYTES;
use engine::node::salvage::{Preference, Report, Salvage, salvage};
use engine::node::startup::BootError;
use testkit::random::Random;

pub use crate::sim::member::Files;
use crate::sim::model::Model;
use crate::sim::run::shape;
use crate::sim::world::{End, Service, World};

pub type Keys = BTreeMap<Bytes, KeyValue>;

/// Damaged copies of each store.
const COPIES: u64 = 24;

const SERVICE: Service = Service {
    clients: 4,
    requests: 25,
    value_bytes: 300,
};

/// How many results of a run were of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcomes {
    pub whole_and_latest: u64,
    pub whole_and_older: u64,
    pub partial: u64,
}

/// Serves clients through a few crashes, and then damages and salvages the files.
///
/// # Errors
/// The damage, and what is wrong with its salvage.
pub fn run(seed: u64) -> Result<Outcomes, String> {
    let (mut world, mut random) = (World::new(seed), Random(seed));
    let shape = shape(&world);
    for _ in 0..random.between(1, 3) {
        let cores = world.boot(shape).map_err(|end| end.to_string())?;
        world
            .disk
            .crash_at(world.disk.operations() + random.between(30, 600));
        if let Err(End::Failed(what)) = world.serve(&cores, SERVICE) {
            return Err(what);
        }
        world.crash();
    }
    let (sound, shown) = (
        world.disk.contents(),
        world.book.with(|model| model.promise()),
    );
    // The audit tells the model what became of the requests that got no answer.
    world.boot(shape).map_err(|end| end.to_string())?;
    let mut outcomes = Outcomes::default();
    for copy in 0..COPIES {
        let mut files = sound.clone();
        let damage =
            Vec::from_iter((0..copy.min(1 + copy % 3)).map(|_| hit(&mut files, &mut random)));
        let disk = MemoryDisk::with_files(&files);
        let preference = random.pick(&[Preference::Whole, Preference::Whole, Preference::Newest]);
        let fail = |what: String| format!("after {damage:?}, with {preference:?}: {what}");
        let Some((found, keys)) = read(&disk, preference).map_err(|it| fail(it.to_string()))?
        else {
            continue;
        };
        let report = &found.report;
        let checked = world.book.with(|model| check(model, &sound, report, &keys));
        checked.map_err(|what| fail(format!("{what}\n{report:?}")))?;
        if disk.contents() != files {
            return Err(fail("the files have changed".to_owned()));
        }
        match (report.is_whole, report.revision >= shown) {
            (true, true) => outcomes.whole_and_latest += 1,
            _ if copy == 0 => return Err(fail(format!("revision {shown} was shown: {report:?}"))),
            (true, false) => outcomes.whole_and_older += 1,
            (false, _) => outcomes.partial += 1,
        }
    }
    Ok(outcomes)
}

/// Salvages `disk`, and reads the keys in small windows.
///
/// # Errors
/// The salvage failed.
///
/// # Panics
/// Its records do not fit their heads.
pub fn read(
    disk: &MemoryDisk,
    preference: Preference,
) -> Result<Option<(Salvage, Keys)>, BootError> {
    let read = disk.run(async {
        let Some(found) = salvage(disk, preference, |_| ()).await? else {
            return Ok(None);
        };
        let (mut keys, mut last) = (Keys::new(), None);
        let visited = found.records.for_each(2000, async |head, bytes: &[u8]| {
            assert!(last.replace(head.revision) < Some(head.revision));
            assert!(head.revision.main <= found.report.revision);
            let fields = KvFields::read(bytes).expect("it is a key-value pair");
            let key = Bytes::copy_from_slice(fields.key);
            let pair = KeyValue {
                key: key.clone(),
                create_revision: fields.create_revision,
                mod_revision: fields.mod_revision,
                version: fields.version,
                lease: fields.lease,
                value: Bytes::copy_from_slice(fields.value),
            };
            assert!(head.is_delete || keys.insert(key, pair).is_none());
            Ok::<_, BootError>(())
        });
        visited.await?;
        Ok(Some((found, keys)))
    });
    read.expect("it waits only for the disk")
}

/// Damages one file or directory, and says how.
fn hit(files: &mut Files, random: &mut Random) -> String {
    let part = random.pick(&[
        "wal/",
        "wal/",
        "wal/",
        "pages/",
        "pages/",
        "checkpoint/",
        "SUPER",
        "WITNESS",
    ]);
    let used = |bytes: &[u8]| Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at] != 0));
    let is_target =
        |at: &usize| files[*at].0.starts_with(part) && files[*at].1.iter().any(|it| *it != 0);
    let targets = Vec::from_iter((0..files.len()).filter(is_target));
    if targets.is_empty() {
        return String::new();
    }
    let (path, bytes) = &mut files[random.pick(&targets)];
    let (path, at) = (path.clone(), random.pick(&used(bytes)));
    let start = at / BLOCK_BYTES * BLOCK_BYTES;
    let block = start..bytes.len().min(start + BLOCK_BYTES);
    let what = random.pick(&[
        "flip", "flip", "zeros", "zeros", "noise", "cut", "remove", "all",
    ]);
    match what {
        "flip" => bytes[at] ^= 1 << random.below(8),
        "zeros" => bytes[block].fill(0),
        "noise" => bytes[block].fill_with(|| random.bits() as u8),
        "cut" => bytes.truncate(start),
        "remove" => files.retain(|it| it.0 != path),
        _ => files.retain(|it| !it.0.starts_with(part)),
    }
    format!("{what} at {at} of {path}")
}

fn check(model: &Model, sound: &Files, report: &Report, keys: &Keys) -> Result<(), String> {
    for pair in keys.values() {
        let mut versions = model.versions.get(&pair.key).into_iter().flatten();
        if !versions.any(|it| it.1.as_ref() == Some(pair))
            && (report.is_whole || !is_logged(sound, pair))
        {
            return Err(format!("{pair:?} was never written"));
        }
    }
    if report.is_whole && report.revision > model.verified {
        return Err(format!(
            "the store has only reached revision {}",
            model.verified
        ));
    }
    if report.has_unknown_changes {
        return Ok(());
    }
    for (key, versions) in &model.versions {
        let latest = versions.iter().rfind(|it| it.0 <= report.revision);
        let (expected, found) = (latest.and_then(|it| it.1.as_ref()), keys.get(key));
        let is_reported = match found {
            Some(_) => report.outdated_keys.first.contains(key),
            None => report.missing_keys.first.contains(key),
        };
        if (found == expected) == is_reported
            || is_reported && (report.is_whole || expected.is_none())
        {
            return Err(format!("{key:?} is {found:?}, and should be {expected:?}"));
        }
    }
    Ok(())
}

/// Whether a client has sent `pair`. The model does not have a write that a crash made void.
fn is_logged(files: &Files, pair: &KeyValue) -> bool {
    let put = [&pair.key[..], &pair.value[..]].concat();
    let segments = files.iter().filter(|it| it.0.starts_with("wal/"));
    segments.into_iter().any(|(_, bytes)| {
        let sectors = bytes.as_chunks::<SECTOR_BYTES>().0.iter();
        let data = Vec::from_iter(sectors.flat_map(|it| &it[..DATA_BYTES]).copied());
        data.windows(put.len()).any(|it| it == put)
    })
}
