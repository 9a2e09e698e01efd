//! The running task's view of the [scheduler](super::scheduler). A *turn* is one poll of a task.
//! Nothing preempts it, so long work awaits [`pace`] between its steps.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use super::activity::Activity;

/// A turn should end after this long, and the kernel is polled as often.
pub const SLICE_NS: u64 = 250_000;

/// What a task has said during its turn.
#[derive(Clone, Copy)]
pub(super) struct Remarks {
    /// One of its futures has yielded because the slice is used up.
    has_yielded: bool,
    pub is_urgent: bool,
    pub steps_back: bool,
}

const NO_REMARKS: Remarks = Remarks {
    has_yielded: false,
    is_urgent: false,
    steps_back: false,
};

/// The clock that times turns, in nanoseconds.
pub type TurnClock = fn() -> u64;

struct Turn {
    /// `None` between turns, and on threads without a scheduler.
    end: Cell<Option<(TurnClock, u64)>>,
    activity: Cell<Activity>,
    call: Cell<Option<&'static str>>,
    remarks: Cell<Remarks>,
}

/// A future that has [turns in two classes](super::bulk_turns).
pub(super) trait BulkTurns {
    fn is_bulk_turn(&self) -> bool;

    /// Wakes `waker` in the next turn of bulk work.
    fn park(self: Rc<Self>, waker: &Waker);
}

thread_local! {
    /// Those of the future that is being polled, if it has any.
    static BULK_TURNS: RefCell<Option<Rc<dyn BulkTurns>>> = const { RefCell::new(None) };

    static TURN: Turn = const {
        Turn {
            end: Cell::new(None),
            activity: Cell::new(Activity::Consensus),
            call: Cell::new(None),
            remarks: Cell::new(NO_REMARKS),
        }
    };
}

#[inline]
pub(super) fn begin(activity: Activity, clock: TurnClock, now_ns: u64) {
    TURN.with(|turn| {
        turn.end.set(Some((clock, now_ns + SLICE_NS)));
        turn.activity.set(activity);
    });
}

/// Also returns the last call that was named.
#[inline]
pub(super) fn end() -> (Remarks, Option<&'static str>) {
    TURN.with(|turn| {
        turn.end.set(None);
        turn.activity.set(Activity::Consensus);
        (turn.remarks.replace(NO_REMARKS), turn.call.take())
    })
}

#[inline]
fn remark(change: impl FnOnce(&mut Remarks)) {
    TURN.with(|turn| {
        let mut remarks = turn.remarks.get();
        change(&mut remarks);
        turn.remarks.set(remarks);
    });
}

/// Whether the slice is used up. The task should then wake itself and return.
pub fn is_over() -> bool {
    let end = TURN.with(|turn| turn.end.get());
    end.is_some_and(|(clock, end_ns)| clock() >= end_ns)
}

/// Whether a future of this task waits in [`pace`] for the next turn.
#[inline]
fn has_yielded() -> bool {
    TURN.with(|turn| turn.remarks.get().has_yielded)
}

/// Waits for the task's next turn if the slice is used up.
pub fn pace() -> impl Future<Output = ()> {
    let mut has_asked = false;
    poll_fn(move |cx| {
        if !std::mem::replace(&mut has_asked, true) && is_over() {
            remark(|it| it.has_yielded = true);
        }
        // Of the many futures of one task, only as many resume as fit in its next turn.
        if !has_yielded() {
            return Poll::Ready(());
        }
        match activity().class().is_background() {
            true => wake_in_bulk_turn(cx),
            false => cx.waker().wake_by_ref(),
        }
        Poll::Pending
    })
}

pub(super) fn with_bulk_turns<T>(turns: Rc<dyn BulkTurns>, poll: impl FnOnce() -> T) -> T {
    let outer = BULK_TURNS.replace(Some(turns));
    let polled = poll();
    BULK_TURNS.set(outer);
    polled
}

/// Ready if bulk work may run in this turn. Otherwise `cx` is woken in a turn in which it may.
pub fn poll_bulk_turn(cx: &Context<'_>) -> Poll<()> {
    if BULK_TURNS.with_borrow(|turns| turns.as_ref().is_none_or(|it| it.is_bulk_turn())) {
        return Poll::Ready(());
    }
    wake_in_bulk_turn(cx);
    Poll::Pending
}

/// Wakes `cx` in the next turn in which bulk work may run.
pub fn wake_in_bulk_turn(cx: &Context<'_>) {
    match BULK_TURNS.with_borrow(Clone::clone) {
        Some(turns) => turns.park(cx.waker()),
        None => cx.waker().wake_by_ref(),
    }
}

/// Says that this core's upkeep has fallen behind, or that somebody waits for it.
pub fn hurry() {
    remark(|it| it.is_urgent = true);
}

/// Says that this turn works for a write that has had to queue, and so gains nothing by haste. For
/// its next turn, the task lines up behind the short tasks that have no such writes.
pub fn step_back() {
    remark(|it| it.steps_back = true);
}

/// Names the RPC that runs now, in case it holds the core too long.
#[inline]
pub fn name_call(method: &'static str) {
    TURN.with(|turn| turn.call.set(Some(method)));
}

#[inline]
pub fn activity() -> Activity {
    TURN.with(|turn| turn.activity.get())
}

/// Makes the disk operations and calls to other cores of `work` part of `activity`.
#[inline]
pub fn enter<T>(activity: Activity, work: impl FnOnce() -> T) -> T {
    let outer = TURN.with(|turn| turn.activity.replace(activity));
    let output = work();
    TURN.with(|turn| turn.activity.set(outer));
    output
}

/// [`enter`] for a future. Within a connection, bulk work also waits for turns of its own
/// class.
pub async fn scope<T>(activity: Activity, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        if activity.class().is_background() {
            ready!(poll_bulk_turn(cx));
        }
        enter(activity, || work.as_mut().poll(cx))
    })
    .await
}
