//! What a salvage gives after each kind of damage to a lone member's files.

use std::ops::RangeInclusive;

use engine::auth::{Change, ROOT, User};
use engine::env::MemoryDisk;
use engine::format::segment::{Found, Header};
use engine::keys::KeyRange;
use engine::node::salvage::{Authentication, Preference, Salvage};
use engine::request::origin::Warrant;
use engine::request::{DeleteRequest, PutRequest};
use tests::sim::node::{Shape, SimCore};
use tests::sim::salvage::{Files, Keys, read, run};

use super::costs::{on_node, put, shape};

/// Keys before the checkpoint, and after it.
const SAVED: usize = 200;
const LOGGED: usize = 40;

const LEASE: i64 = 7;
const BLOCK: usize = 4096;

#[test]
fn results_match_the_model_after_any_damage() {
    let seeds = testkit::env::number("STOA_SALVAGE_SEEDS", 12);
    let runs = (0..seeds).map(|seed| run(seed).unwrap_or_else(|it| panic!("seed {seed}: {it}")));
    let runs = Vec::from_iter(runs);
    assert!(runs.iter().any(|it| it.whole_and_latest > 1), "{runs:?}");
    assert!(runs.iter().any(|it| it.whole_and_older > 0), "{runs:?}");
    assert!(runs.iter().any(|it| it.partial > 0), "{runs:?}");
}

fn key(number: usize) -> String {
    format!("key/{number:03}")
}

async fn enable_authentication(core: &SimCore) {
    let role = Change::GrantRole(ROOT.into(), ROOT.into());
    for change in [
        Change::AddUser(ROOT.into(), User::default()),
        role,
        Change::Enable,
    ] {
        core.accounts.change(change, None, None).await.unwrap();
    }
}

/// A store with a lease, and a key that is deleted and compacted away. With short segments, the
/// checkpoint has released the start of its log. It enables authentication before that key.
fn store(segment_bytes: u64, enables_before: usize) -> Files {
    let shape = Shape {
        segment_bytes,
        checkpoint_bytes: u64::MAX,
        ..shape(2, 2)
    };
    on_node(shape, async move |cores, disk| {
        let core = &cores[0];
        core.leases.grant(LEASE, 500, None).await.unwrap();
        core.writes.put(&put("gone", 10)).await.unwrap();
        for number in 0..SAVED + LOGGED {
            if number == enables_before {
                enable_authentication(core).await;
            }
            if number == SAVED / 2 {
                core.maintenance.checkpoint_now().await.unwrap();
                let range = KeyRange::One("gone".into());
                let delete = DeleteRequest {
                    range,
                    prev_kv: false,
                    warrant: Warrant::default(),
                };
                core.writes.delete(delete).await.unwrap();
            } else if number == SAVED {
                core.maintenance
                    .compact(core.revision(), true, None)
                    .await
                    .unwrap();
                core.maintenance.checkpoint_now().await.unwrap();
            }
            let lease = if number == 0 { LEASE } else { 0 };
            let request = PutRequest {
                lease,
                ..put(&key(number), 200)
            };
            core.writes.put(&request).await.unwrap();
        }
        disk.contents()
    })
}

fn aged() -> Files {
    store(16 * BLOCK as u64, 0)
}

fn young() -> Files {
    store(2 << 20, 0)
}

/// The file below `dir` that has a key, and the key's offset.
fn find<'a>(files: &'a mut Files, dir: &str, number: usize) -> (&'a mut Vec<u8>, usize) {
    let key = key(number);
    let below = files.iter_mut().filter(|it| it.0.starts_with(dir));
    let mut found = below.filter_map(|(_, bytes)| {
        let at = bytes
            .windows(key.len())
            .position(|it| it == key.as_bytes())?;
        Some((bytes, at))
    });
    found.next().unwrap()
}

fn zero_block_of(files: &mut Files, number: usize) {
    let (bytes, at) = find(files, "wal/", number);
    bytes[at / BLOCK * BLOCK..][..BLOCK].fill(0);
}

fn without(mut files: Files, prefix: &str) -> Files {
    files.retain(|it| !it.0.starts_with(prefix));
    files
}

fn salvaged(files: &Files, preference: Preference) -> (Salvage, Keys) {
    read(&MemoryDisk::with_files(files), preference)
        .unwrap()
        .unwrap()
}

#[track_caller]
fn assert_whole(files: &Files, count: usize) -> Salvage {
    let (found, keys) = salvaged(files, Preference::Whole);
    assert!(found.report.is_whole, "{:?}", found.report);
    assert!(
        keys.keys().eq(&Vec::from_iter((0..count).map(key))),
        "{:?}",
        found.report
    );
    assert_eq!(found.state.leases, [(LEASE, 500)]);
    assert_eq!(found.report.authentication, Authentication::On);
    assert!(found.state.accounts.users.contains_key(ROOT));
    found
}

#[test]
fn zeroed_block_in_the_log_costs_what_follows_it_or_only_itself() {
    let mut files = aged();
    zero_block_of(&mut files, SAVED + 10);
    let report = assert_whole(&files, SAVED + 10).report;
    let last = report.revision + LOGGED as i64 - 10;
    let first = report.revision + 1;
    assert_eq!(report.lost_revisions, [RangeInclusive::new(first, last)]);
    assert_eq!(report.revisions_behind_gap, LOGGED as i64 - 11);

    let (newest, keys) = salvaged(&files, Preference::Newest);
    assert_eq!(
        (keys.len(), newest.report.revision),
        (SAVED + LOGGED - 1, last)
    );
    assert_eq!(
        newest.report.lost_revisions,
        [RangeInclusive::new(first, first)]
    );
    assert!(!newest.report.is_whole && newest.report.has_unknown_changes);
}

#[test]
fn damage_that_other_files_make_up_for_costs_nothing() {
    let mut covered = young();
    zero_block_of(&mut covered, 10);
    let mut headless = aged();
    find(&mut headless, "wal/", SAVED + 20).0[..BLOCK].fill(0);
    let mut flipped = young();
    let (page, at) = find(&mut flipped, "pages/", 10);
    page[at] ^= 1;
    let lacking = ["checkpoint/", "pages/", "checkpoint/MANIFEST"].map(|it| without(young(), it));
    let nameless = without(aged(), "SUPERBLOCK");
    for files in [covered, headless, flipped, nameless]
        .iter()
        .chain(&lacking)
    {
        let report = assert_whole(files, SAVED + LOGGED).report;
        assert!(
            report.lost_revisions.is_empty() && !report.may_lack_later_changes,
            "{report:?}"
        );
    }
}

#[test]
fn checkpoint_is_whole_without_the_log() {
    let report = assert_whole(&without(aged(), "wal/"), SAVED).report;
    assert!(report.may_lack_later_changes);
}

#[test]
fn damaged_page_costs_its_keys_and_they_are_named() {
    let mut files = aged();
    let (page, at) = find(&mut files, "pages/", 10);
    page[at] ^= 1;
    let (Salvage { report, .. }, keys) = salvaged(&files, Preference::Whole);
    assert!(!report.is_whole && !report.has_unknown_changes);
    assert!(report.missing_keys.first.contains(&key(10).into()));
    assert_eq!(keys.len() + report.missing_keys.first.len(), SAVED + LOGGED);
    assert!(keys.len() > SAVED);
    assert!(report.damage.first[0].contains(".pages"), "{report:?}");
}

#[test]
fn unreadable_sector_is_damage_like_any_other() {
    let mut files = aged();
    let (bytes, at) = find(&mut files, "wal/", SAVED + 10);
    let bytes = bytes.clone();
    let disk = MemoryDisk::with_files(&files);
    disk.make_unreadable(&files.iter().find(|it| it.1 == bytes).unwrap().0, at);
    let (_, keys) = read(&disk, Preference::Newest).unwrap().unwrap();
    assert_eq!(keys.len(), SAVED + LOGGED - 1);
}

#[test]
fn pages_give_all_keys_without_the_checkpoint_and_the_report_warns() {
    let (found, keys) = salvaged(&without(aged(), "checkpoint/"), Preference::Whole);
    assert_eq!(
        keys.len(),
        SAVED + LOGGED + usize::from(keys.contains_key(&b"gone"[..]))
    );
    let report = found.report;
    assert!(!report.is_whole && report.has_unknown_changes && report.may_lack_accounts);
    assert_eq!(
        (report.authentication, report.regranted_leases),
        (Authentication::Lost, 1)
    );
}

#[test]
fn indexes_keep_a_deleted_key_out_without_the_manifest() {
    let (found, keys) = salvaged(&without(aged(), "checkpoint/MANIFEST"), Preference::Whole);
    assert_eq!(keys.len(), SAVED + LOGGED);
    assert!(!found.report.is_whole);
}

#[test]
fn revision_from_before_authentication_was_enabled_is_not_preferred() {
    let mut files = store(16 * BLOCK as u64, SAVED + 20);
    zero_block_of(&mut files, SAVED + 10);
    let (found, _) = salvaged(&files, Preference::Whole);
    assert_eq!(found.report.authentication, Authentication::On);
    assert!(!found.report.is_whole);
}

#[test]
fn missing_checkpoint_is_listed_though_the_log_makes_up_for_it() {
    let report = assert_whole(&without(young(), "checkpoint/"), SAVED + LOGGED).report;
    assert_eq!(
        report.damage.first,
        ["checkpoint/MANIFEST: the file is missing"]
    );
}

#[test]
fn log_of_another_member_is_refused() {
    let mut files = young();
    for (_, bytes) in files.iter_mut().filter(|it| it.0.starts_with("wal/")) {
        if let Found::Header(mut header, _) = Header::parse(bytes) {
            header.identity.member.0 += 1;
            header.write(bytes);
        }
    }
    let refusal = read(&MemoryDisk::with_files(&files), Preference::Whole)
        .err()
        .unwrap();
    assert!(
        refusal.to_string().contains("belongs to member"),
        "{refusal}"
    );
}
