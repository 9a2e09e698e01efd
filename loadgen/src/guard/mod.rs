//! Keeps a run from harming the server that it loads.
//!
//! Before the run, `admission` refuses a store whose data or space the run would harm. During it,
//! every write passes a [`Gate`] whose budget follows the store's size and `quota`. Afterwards the
//! run's leases and `keys` are removed, however it ended.

mod admission;
mod headroom;
mod keys;
mod leaders;
mod names;
mod notes;
mod quota;
mod servers;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join, try_join_all};
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, spawn_local};

use headroom::Headroom;
pub use leaders::{LeaderChange, add_leader_changes};
pub use notes::Notes;
use quota::{Limits, Usage};
pub use quota::{Shortage, quota_for};
use servers::Servers;

use crate::client::{Channel, Gate, Options, Status};
use crate::progress::{Progress, Stop};
use crate::report::number;
use crate::shape::{Product, Shape, Written};

/// Where Kubernetes keeps its objects.
pub const REGISTRY: &str = "/registry/";

/// Where `capacity` keeps its keys, and those of the cluster that it plays.
pub const CAPACITY: &str = "/stoa-loadgen/capacity/";

/// The key that the apiservers' compactors use to coordinate.
pub const COMPACT_KEY: &str = "compact_rev_key";

pub const SHARED: &str = "a store that may hold other keys is never compacted";

/// Interval between looks at the store's size.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A server that takes longer to report its size is left out of that look.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// A scrape costs the server far more than a status, so the metrics are read this seldom, unless
/// the run has written a quarter of the room that they showed.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(10);
/// Time until an acknowledged write shows in the size. etcd commits its database every 100 ms.
const SIZE_LAG: Duration = Duration::from_millis(250);
/// How long the cleanup waits for writes in flight.
const DRAIN_LIMIT: Duration = Duration::from_secs(10);
const REVOKES_AT_ONCE: usize = 64;
/// Space is reclaimed once the store has grown by `1 / RECLAIM_PARTS` of its quota.
const RECLAIM_PARTS: u64 = 8;

// The guard's options. Not a doc comment: clap would use it as the command's help.
#[derive(Clone, Debug, clap::Args)]
pub struct Safety {
    /// First deletes the keys that an earlier run left behind; never deletes any other key
    #[arg(long)]
    wipe: bool,
    /// Leaves the run's keys in the store; bench then also accepts the keys of other runs
    #[arg(long)]
    keep_keys: bool,
    /// The quota to stay below, if the server reports none or a higher one; negative for no quota
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true)]
    quota_backend_bytes: Option<i64>,
}

/// What a run does to the store.
#[derive(Clone, Debug)]
pub struct Scope {
    /// Prefixes that must hold no foreign key. Their generated keys are deleted at the end.
    pub reserved: Vec<String>,
    /// The longest prefixes that cover all keys of the run.
    pub written: Vec<String>,
    /// Whether the keys of another run would disturb this one.
    pub needs_empty: bool,
    /// Whether the run must compact, and so refuses a store with other keys.
    pub compacts: bool,
    /// Set if other generators take part in the run.
    pub part: Option<Part>,
    /// The most keys that the run creates, and their typical sizes.
    pub keys: u64,
    pub key_bytes: u64,
    pub value_bytes: u64,
}

/// One generator's part of a run of several.
#[derive(Clone, Debug)]
pub struct Part {
    /// Covers this generator's keys, except those that end with their leases, and no other's.
    pub prefix: String,
    pub generators: u64,
}

impl Scope {
    /// The prefixes whose generated keys are this generator's to delete.
    fn owned(&self) -> &[String] {
        let part = self.part.as_ref();
        part.map_or(&self.reserved, |part| std::slice::from_ref(&part.prefix))
    }

    /// Adds a prefix that is both reserved and written.
    pub fn add(&mut self, prefix: &str) {
        self.reserved.push(prefix.to_owned());
        self.written.push(prefix.to_owned());
    }
}

pub struct Guard {
    /// The options for the run's connections, which lead their writes through the gate.
    pub options: Options,
    pub shape: Shape,
    gate: Arc<Gate>,
    servers: Servers,
    scope: Scope,
    keep_keys: bool,
    limits: Limits,
    usage: Cell<Usage>,
    /// The store's size when space was last reclaimed, or 0.
    reclaimed_to: Cell<u64>,
    /// Whether foreign keys were ever seen. Such a store is never compacted.
    is_shared: Cell<bool>,
    was_held_back: Cell<bool>,
    watcher: RefCell<Option<AbortHandle>>,
    headroom: Mutex<Headroom>,
    notes: RefCell<Notes>,
    stop: Stop,
}

impl Guard {
    /// Checks that a run of `scope` is harmless and starts watching the store's size. Sets `stop`
    /// when that nears the quota. The caller must call [`Guard::finish`].
    pub async fn begin(
        options: &Options,
        safety: &Safety,
        mut scope: Scope,
        stop: Stop,
    ) -> Result<Rc<Guard>, String> {
        let (servers, mut notes) = (Servers::new(options)?, Notes::default());
        let admit = admission::admit(&servers, options, safety, &mut scope, &mut notes);
        let admitted = tokio::select! {
            admitted = admit => admitted?,
            () = stop.wait() => return Err("stopped before anything was written".to_owned()),
        };
        let (limits, gate) = (admitted.limits, Arc::new(Gate::new(stop)));
        gate.set_budget(limits.room(admitted.usage.bytes, &scope));
        notes.quota_bytes = Some(limits.quota).filter(|quota| *quota < quota::UNLIMITED);
        let headroom = Headroom::new(
            admitted.is_shared,
            if safety.keep_keys { 0 } else { scope.keys },
        );
        let guard = Rc::new(Guard {
            headroom: Mutex::new(headroom),
            options: Options {
                shared: Some(gate.clone()),
                ..options.clone()
            },
            shape: Shape::read(options).await,
            gate,
            servers,
            scope,
            keep_keys: safety.keep_keys,
            limits,
            usage: Cell::new(admitted.usage),
            reclaimed_to: Cell::new(0),
            is_shared: Cell::new(admitted.is_shared),
            was_held_back: Cell::new(false),
            watcher: RefCell::default(),
            notes: RefCell::new(notes),
            stop,
        });
        if admitted.must_wipe {
            let wiped = guard.delete_keys().await;
            wiped.map_err(|status| format!("cannot delete the earlier run's keys: {status}"))?;
        }
        guard
            .look_at_headroom()
            .await
            .map_err(|near| format!("{near}, which leaves too little room for a run"))?;
        guard.start_watching();
        Ok(guard)
    }

    /// Whether the quota would stop a run that keeps `written` in the store. `what` names that.
    pub fn shortage(&self, what: &str, written: Written) -> Option<Shortage> {
        self.shortage_of(what, self.shape.store_bytes(written))
    }

    /// The same for a run that stands for a `planned` store, whose quota is then advised if larger.
    pub fn shortage_for(&self, what: &str, written: Written, planned: Written) -> Option<Shortage> {
        let [store, planned] = [written, planned].map(|it| self.shape.store_bytes(it));
        self.advised_shortage(what, store, planned)
    }

    /// The same for a store whose size is known.
    pub fn shortage_of(&self, what: &str, store_bytes: f64) -> Option<Shortage> {
        self.advised_shortage(what, store_bytes, store_bytes)
    }

    fn advised_shortage(&self, what: &str, store: f64, planned: f64) -> Option<Shortage> {
        let sizes = [store, planned].map(|bytes| (bytes as u64).min(quota::UNLIMITED));
        let foreign = self.usage.get().bytes * u64::from(self.is_shared.get());
        self.limits.shortage(what, sizes, foreign, &self.scope)
    }

    /// `None` if there is no quota.
    pub fn quota_bytes(&self) -> Option<u64> {
        Some(self.limits.quota).filter(|quota| *quota < quota::UNLIMITED)
    }

    /// The changes of leader since the guard began, timed from `zero`. Also warns of the members
    /// that are down by now.
    pub async fn leader_changes(&self, zero: Instant) -> Vec<LeaderChange> {
        let statuses = self.servers.statuses(POLL_TIMEOUT).await;
        for (endpoint, status) in self.options.endpoints.iter().zip(statuses) {
            if status.is_err_and(|status| status.code == Status::UNAVAILABLE) {
                let text = format!("{endpoint} was unavailable at the end of the run.");
                self.notes.borrow_mut().warn(text);
            }
        }
        self.servers.leaders.borrow().changes(zero)
    }

    /// The room for the run's keys. On its own store that follows from the quota alone, so that
    /// two runs fill it alike.
    pub async fn key_room_bytes(&self) -> u64 {
        match self.is_shared.get() {
            true => self.room_bytes().await,
            false => self.limits.stop,
        }
    }

    /// How much the store may still grow before the run is stopped.
    pub async fn room_bytes(&self) -> u64 {
        self.poll_usage().await;
        let used = self.usage.get().in_use_bytes;
        let cleanup = quota::cleanup_bytes(&self.scope, used);
        self.limits.stop.saturating_sub(used + cleanup)
    }

    /// Whether writes have waited for room since the last call.
    pub fn take_held_back(&self) -> bool {
        self.was_held_back.take()
    }

    /// Ends the run early, with a warning.
    pub fn abort(&self, why: &str) {
        self.notes.borrow_mut().warn(why);
        self.stop.set();
    }

    /// Names the endpoint that is meant to be down, and so is not defragmented.
    pub fn set_absent(&self, number: Option<usize>) {
        self.servers.absent.set(number);
    }

    fn start_watching(self: &Rc<Self>) {
        let watcher =
            spawn_local(join(self.clone().watch(), self.clone().watch_headroom())).abort_handle();
        self.watcher.replace(Some(watcher));
    }

    fn stop_watching(&self) {
        if let Some(watcher) = self.watcher.take() {
            watcher.abort();
        }
    }

    /// Reads the store's usage. `None` if no server answers.
    async fn poll_usage(&self) -> Option<Usage> {
        let statuses = self.servers.statuses(POLL_TIMEOUT).await;
        Usage::of(statuses.iter().flatten()).inspect(|usage| self.usage.set(*usage))
    }

    /// Keeps the gate's budget at the room that is left, less the writes that the reported size may
    /// not include yet.
    async fn watch(self: Rc<Self>) {
        // How many writes had ended at each recent look, and how many show in the size by now.
        let (mut ended, mut counted) = (VecDeque::new(), self.gate.ended());
        // A shared store's older content is not the run's to delete.
        let foreign = self.usage.get().bytes * u64::from(self.is_shared.get());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            ended.push_back((Instant::now(), self.gate.ended()));
            while let Some((_, cost)) = ended.pop_front_if(|(at, _)| at.elapsed() >= SIZE_LAG) {
                counted = cost;
            }
            let Some(usage) = self.poll_usage().await else {
                continue;
            };
            // Stoa's quota leaves out the garbage of compactions, which it collects by itself.
            let bytes = match self.shape.product {
                Some(Product::Stoa) if foreign == 0 => usage.in_use_bytes,
                _ => usage.bytes,
            };
            let size = bytes + quota::cleanup_bytes(&self.scope, bytes.saturating_sub(foreign));
            let room = self.limits.room(size, &self.scope);
            self.gate.set_budget(counted + room);
            let waiting = self.gate.take_waiting();
            self.notes.borrow_mut().writes_held_back |= waiting > 0;
            self.was_held_back.update(|was| was || waiting > 0);
            if size >= self.limits.stop || waiting > room || usage.has_alarm {
                self.stop_at_quota(usage);
            }
        }
    }

    async fn look_at_headroom(&self) -> Result<u64, String> {
        match self.shape.product {
            Some(Product::Stoa) => {
                self.headroom
                    .lock()
                    .await
                    .look(&self.options, POLL_TIMEOUT)
                    .await
            }
            _ => Ok(u64::MAX),
        }
    }

    async fn watch_headroom(self: Rc<Self>) {
        let near = loop {
            let (ended, began) = (self.gate.ended(), Instant::now());
            let room = match self.look_at_headroom().await {
                Ok(room) => room,
                Err(near) => break near,
            };
            while self.gate.ended() - ended <= room / 4 && began.elapsed() < SCRAPE_INTERVAL {
                tokio::time::sleep(POLL_INTERVAL / 4).await;
            }
        };
        if !self.stop.is_set() {
            self.notes.borrow_mut().stopped_at_limit = true;
            self.abort(&format!("The run stopped early because {near}."));
        }
    }

    fn stop_at_quota(&self, usage: Usage) {
        if self.stop.is_set() {
            return;
        }
        self.stop.set();
        let (size, mut notes) = (number::bytes(usage.bytes), self.notes.borrow_mut());
        notes.stopped_at_quota = true;
        notes.warn(match usage.has_alarm {
            true => format!("The run stopped because the server raised NOSPACE at {size}."),
            false => format!(
                "The run stopped short of the server's quota of {}, with {size} in the store. \
                 Raise the server's --quota-backend-bytes, or write less.",
                number::bytes(self.limits.quota)
            ),
        });
    }

    /// Whether the store holds the run's keys alone. False if that cannot be found out.
    pub async fn is_exclusive(&self) -> bool {
        if self.is_shared.get() {
            return false;
        }
        let found = keys::exists_outside(&self.servers, &self.scope.written).await;
        self.is_shared
            .set(self.is_shared.get() || found == Ok(true));
        found.is_ok() && !self.is_shared.get()
    }

    /// Whether the workload may compact now. Warns if foreign keys have appeared.
    pub async fn may_compact(&self) -> bool {
        let may = self.is_exclusive().await;
        if self.is_shared.get() {
            let text = "The store holds other keys, so the run stopped compacting it.";
            self.notes.borrow_mut().warn(text);
        }
        may
    }

    /// Compacts to `revision` if the store holds nothing but the run's `own_keys`. Counting them
    /// finds a foreign key among them without a listing. Returns the revision of that count.
    pub async fn compact(&self, revision: i64, own_keys: u64) -> Result<i64, String> {
        let failed = |status| format!("a compaction failed ({status})");
        let (mut found, mut newest) = (0, 0);
        for prefix in &self.scope.written {
            let counted = keys::count(&self.servers, prefix).await.map_err(failed)?;
            (found, newest) = (found + counted.0, counted.1);
        }
        self.is_shared.update(|was| was || found != own_keys);
        if !self.may_compact().await {
            return Err(SHARED.to_owned());
        }
        self.servers.compact(revision).await.map_err(failed)?;
        Ok(newest)
    }

    /// Deletes the generated keys of the scope.
    pub async fn delete_keys(&self) -> Result<(), Status> {
        for prefix in self.scope.owned() {
            if keys::delete(&self.servers, prefix).await? {
                self.is_shared.set(true);
            }
        }
        Ok(())
    }

    fn has_grown(&self) -> bool {
        self.usage.get().bytes > self.reclaimed_to.get() + self.limits.quota / RECLAIM_PARTS
    }

    /// Between two measurements, frees the space of the run's history if that is large and the
    /// store is the run's alone.
    pub async fn free_quota(self: &Rc<Self>) {
        if !self.has_grown() || self.stop.is_set() || self.is_shared.get() {
            return;
        }
        // A defragmentation may make the store larger for a moment.
        self.stop_watching();
        let mut is_own = true;
        for prefix in &self.scope.reserved {
            let content = keys::survey(&self.servers, prefix).await;
            is_own &= matches!(content, Ok(keys::Content::Empty | keys::Content::Generated));
        }
        if is_own {
            self.reclaim().await;
        }
        self.start_watching();
    }

    /// Compacts and defragments a store that is the run's alone. Returns whether it did.
    async fn reclaim(&self) -> bool {
        if !self.is_exclusive().await {
            return false;
        }
        // Of several generators the last does it, when it can disturb no other.
        if self.scope.part.is_some() && keys::exists_outside(&self.servers, &[]).await != Ok(false)
        {
            return false;
        }
        let reclaimed = self.servers.reclaim().await;
        self.poll_usage().await;
        self.reclaimed_to.set(self.usage.get().bytes);
        let mut notes = self.notes.borrow_mut();
        match &reclaimed {
            Ok(()) => notes.reclaimed = true,
            Err(status) => notes.warn(format!(
                "The space of the run's history could not be freed ({status}). Compact and \
                 defragment the server."
            )),
        }
        reclaimed.is_ok()
    }

    async fn revoke_leases(&self) -> Result<(), Status> {
        for some in self.gate.leases().chunks(REVOKES_AT_ONCE) {
            let revoke_all = async |channel: Channel| {
                let revoke = async |id: &i64| match channel.revoke(*id).await {
                    Err(status) if status.code == Status::NOT_FOUND => Ok(()),
                    revoked => revoked,
                };
                try_join_all(some.iter().map(revoke)).await
            };
            self.servers.call(revoke_all).await?;
        }
        Ok(())
    }

    /// Ends all writes and removes what the run has left in the store.
    pub async fn finish(&self) -> Notes {
        let _progress = Progress::new("cleaning up", 0);
        self.stop_watching();
        self.gate.close(DRAIN_LIMIT).await;
        let revoked = self.revoke_leases().await;
        let deleted = match self.keep_keys {
            true => Ok(()),
            false => self.delete_keys().await,
        };
        if deleted.is_ok() {
            self.give_space_back().await;
        } else {
            self.notes.borrow_mut().left_alarm = self.usage.get().has_alarm;
        }
        let mut notes = self.notes.take();
        notes.cleaned_up = revoked.is_ok() && deleted.is_ok();
        if let Err(status) = revoked {
            notes.warn(format!(
                "The run's leases stay until they expire ({status})."
            ));
        }
        if let Err(status) = deleted {
            let prefixes = self.scope.owned().join(", ");
            notes.warn(format!(
                "The run's keys below {prefixes} could not be deleted ({status}). The next run \
                 deletes them if given --wipe."
            ));
        }
        if notes.writes_held_back && !notes.stopped_at_quota {
            notes.warn(
                "Some writes waited because they might have exceeded the server's quota, and the \
                 wait counts as latency. Raise the server's --quota-backend-bytes.",
            );
        }
        notes
    }

    /// Frees the space of a large history, and clears an alarm that the run has caused.
    async fn give_space_back(&self) {
        let Some(Usage { has_alarm, .. }) = self.poll_usage().await else {
            return;
        };
        let is_large = self.has_grown() || self.notes.borrow().has_stopped_early();
        if !has_alarm && (self.keep_keys || !is_large) {
            return;
        }
        let is_freed = self.reclaim().await;
        if has_alarm && !(is_freed && self.servers.disarm().await.is_ok()) {
            self.notes.borrow_mut().left_alarm = true;
            self.notes.borrow_mut().warn(
                "The server's NOSPACE alarm is still raised. Compact and defragment it, then run \
                 etcdctl alarm disarm.",
            );
        } else if self.is_shared.get() {
            self.notes.borrow_mut().warn(format!(
                "The store holds other keys, so it was not compacted. It takes {}, with the run's \
                 history, until you compact and defragment it.",
                number::bytes(self.usage.get().bytes)
            ));
        }
    }
}
