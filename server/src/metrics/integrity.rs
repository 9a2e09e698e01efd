//! Metrics of damaged pages, the scrubber and the hash checks, and the feature gates.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};

use engine::node::cores::context::counts::CheckCounts;

use super::page::Page;
use crate::Core;
use crate::config::Gates;

#[derive(Debug, Default)]
pub struct IntegrityMetrics {
    gates: OnceLock<Gates>,
    /// Where a damaged store is set aside.
    aside: OnceLock<PathBuf>,
    cores: Mutex<BTreeMap<u16, OfCore>>,
}

#[derive(Debug, Default)]
struct OfCore {
    damaged: u64,
    found: u64,
    counts: CheckCounts,
}

impl IntegrityMetrics {
    pub fn set_gates(&self, gates: &Gates) {
        self.gates.get_or_init(|| gates.clone());
    }

    pub fn set_aside_path(&self, path: PathBuf) {
        self.aside.get_or_init(|| path);
    }

    pub fn publish(&self, core: &Core) {
        let mut own = OfCore {
            counts: core.context().counts.checks.clone(),
            ..OfCore::default()
        };
        for shard in core.owned() {
            let store = shard.store.borrow();
            own.damaged += store.pages.damage().pages().len() as u64;
            own.found += store.pages.damage().found();
        }
        let mut cores = self.cores.lock().unwrap_or_else(PoisonError::into_inner);
        cores.insert(core.context().core.0, own);
    }

    /// How many damaged pages were found, and how many of them are left.
    pub fn damaged_pages(&self) -> (u64, u64) {
        let cores = self.cores.lock().unwrap_or_else(PoisonError::into_inner);
        let add = |(found, left), it: &OfCore| (found + it.found, left + it.damaged);
        cores.values().fold((0, 0), add)
    }

    /// How many damaged files the scrubber has found.
    pub fn damaged_files(&self) -> u64 {
        let cores = self.cores.lock().unwrap_or_else(PoisonError::into_inner);
        cores.values().map(|it| it.counts.damaged_files.get()).sum()
    }

    /// The damaged store that this member has set aside, while that is there.
    pub fn store_set_aside(&self) -> Option<&PathBuf> {
        self.aside.get().filter(|path| path.exists())
    }

    pub(super) fn render(&self, page: &mut Page) {
        let files = self.damaged_files();
        let cores = self.cores.lock().unwrap_or_else(PoisonError::into_inner);
        let sum = |of: fn(&OfCore) -> u64| cores.values().map(of).sum::<u64>();
        let help = "Pages known to be damaged and not repaired yet.";
        page.gauge("stoa_damaged_pages", help, sum(|it| it.damaged));
        let help = "Damaged pages found by the scrubber or by a read.";
        page.counter("stoa_damaged_pages_found_total", help, sum(|it| it.found));
        let help = "Damaged WAL segments, checkpoint files and superblocks found by the scrubber.";
        page.counter("stoa_damaged_files_found_total", help, files);
        let help = "1 while the data directory holds a damaged store that this member has set \
                    aside to heal itself.";
        let is_set_aside = self.store_set_aside().is_some();
        page.gauge("stoa_damaged_store_set_aside", help, u8::from(is_set_aside));
        let help = "Bytes of pages that the scrubber has read in search of damage.";
        let bytes = sum(|it| it.counts.scrubbed_bytes.get());
        page.counter("stoa_scrub_bytes_total", help, bytes);
        let help = "Completed passes of the scrubber over all pages.";
        let passes = sum(|it| it.counts.scrubs.get());
        page.counter("stoa_scrub_passes_total", help, passes);
        let name = "stoa_hash_checks_total";
        let help = "Comparisons of the members' data that this member has run, by result: agreed, \
                    differed, or incomplete if a member was left out.";
        page.head(name, help, "counter");
        for (result, count) in [
            ("agreed", sum(|it| it.counts.agreed.get())),
            ("differed", sum(|it| it.counts.differed.get())),
            ("incomplete", sum(|it| it.counts.incomplete.get())),
        ] {
            page.sample(name, &[("result", result)], count);
        }
        let name = "etcd_server_feature_enabled";
        let help = "Whether an etcd feature gate is in effect: 1 or 0. A gate that Stoa ignores \
                    keeps etcd's default.";
        page.head(name, help, "gauge");
        for (gate, stage, is_on) in self.gates.get().unwrap_or(&Gates::default()).all() {
            page.sample(name, &[("name", gate), ("stage", stage)], u8::from(is_on));
        }
    }
}
