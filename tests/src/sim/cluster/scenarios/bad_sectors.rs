//! A page that cannot be read is damage like a bad checksum, whoever meets it first.

use engine::node::frontend::dump::Dump;

use super::damage::has_file;
use super::*;
use crate::sim::cluster::plan::frequent_checks;

const FILE: &str = "pages/1/0000000001.pages";

/// The size of a page that holds the value of one put.
const PAGE: usize = 8192;

fn spoil(member: &Member, offset: usize) {
    assert!(member.disk.borrow().make_unreadable(FILE, offset));
}

/// Without a cache, whose warming would find the damage first.
fn unscrubbed(nodes: u64) -> Cluster {
    scripted(nodes, 0, |it| it.page_cache_bytes = 0)
}

impl Cluster {
    /// Writes a page to [`FILE`].
    fn add_page(&self) {
        assert!(self.put(1).is_some());
        self.members().for_each(|member| self.checkpoint(member));
    }

    fn on_core<T: 'static>(
        &self,
        member: &Member,
        call: impl AsyncFnOnce(SimCore) -> T + 'static,
    ) -> T {
        let core = self.net.serving(member.id).unwrap()[0].clone();
        let called = spawn_in(member.life.get(), call(core));
        self.drive("the call", called).unwrap()
    }

    fn assert_repaired(&self, member: &Member) {
        self.wait(10);
        assert!(!has_file(member, FILE));
        assert_eq!(self.read_value(member), Ok(()));
        self.heal_and_settle(Vec::new()).unwrap();
        self.audit(0).unwrap();
    }
}

async fn snapshot(core: SimCore) -> Result<(), Error> {
    let mut dump = Dump::open(&core).await?;
    dump.rewind(true).await?;
    while dump.next().await?.is_some() {}
    Ok(())
}

#[test]
fn a_member_starts_and_its_readers_report_damage() {
    for reader in ["range", "hash", "snapshot"] {
        let cluster = unscrubbed(3);
        let [_, hit, _] = cluster.with_page();
        spoil(hit, 0);
        cluster.restart(hit);
        let read = match reader {
            "range" => cluster.read_value(hit),
            "hash" => cluster.on_core(hit, async |it| it.maintenance.hash_kv(0).await.map(drop)),
            _ => cluster.on_core(hit, snapshot),
        };
        assert!(matches!(read, Err(Error::Damaged(_))), "{reader}: {read:?}");
        cluster.assert_repaired(hit);
    }
}

#[test]
fn warming_the_cache_finds_damage_before_any_client() {
    let cluster = scripted(3, 0, |it| it.page_cache_bytes = 64 << 20);
    let [_, hit, _] = cluster.with_page();
    spoil(hit, 0);
    cluster.restart(hit);
    cluster.assert_repaired(hit);
}

#[test]
fn garbage_collection_goes_on() {
    // Either block of the dead page and of the live one.
    for offset in (0..2 * PAGE).step_by(PAGE / 2) {
        let cluster = unscrubbed(3);
        let [hit, ..] = cluster.with_page();
        cluster.add_page();
        spoil(hit, offset);
        let (share, physical) = (0, true);
        cluster.request(Request::Compact { share, physical });
        let collected = cluster.on_core(hit, async |it| it.maintenance.defragment().await);
        assert_eq!(collected, Ok(()));
        cluster.assert_repaired(hit);
    }
}

#[test]
fn the_scrubber_finds_damage_behind_a_bad_sector() {
    let cluster = unscrubbed(1);
    let [alone] = cluster.started();
    for page in 0..3 {
        cluster.add_page();
        spoil(alone, page * PAGE + PAGE / 2);
    }
    cluster.checks.set(engine::node::options::Checks {
        is_initial: false,
        periodic: None,
        compaction: None,
        ..frequent_checks()
    });
    cluster.restart(alone);
    let cores = cluster.net.serving(alone.id).unwrap();
    let shards = cores.iter().flat_map(|core| core.owned());
    let found = shards.map(|shard| shard.pages().damage().found());
    assert_eq!(found.sum::<u64>(), 3);
}

#[test]
fn members_repair_the_checkpoint_that_they_cannot_send() {
    let cluster = unscrubbed(3);
    let [one, other, wiped] = cluster.with_page();
    cluster.purge_logs();
    spoil(one, 0);
    spoil(other, PAGE);
    cluster.wipe(wiped);
    cluster.wait(30);
    assert!(wiped.serves.get());
    cluster.assert_repaired(one);
}
