//! The running task's view of the [scheduler](super::scheduler). A *turn* is one poll of a task.
//! Nothing preempts it, so long work awaits [`pace`] between its steps.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use super::activity::{Activity, Class};

/// A turn should end after this long, and the kernel is polled as often.
pub const SLICE_NS: u64 = 250_000;

/// What a task has said during its turn.
#[derive(Clone, Copy)]
pub(super) struct Remarks {
    /// It was told that its slice is used up.
    pub was_cut: bool,
    /// One of its futures has yielded for that.
    has_yielded: bool,
    pub is_urgent: bool,
}

const NO_REMARKS: Remarks = Remarks {
    was_cut: false,
    has_yielded: false,
    is_urgent: false,
};

/// The clock that times turns, in nanoseconds.
pub type TurnClock = fn() -> u64;

struct Turn {
    /// `None` between turns, and on threads without a scheduler.
    end: Cell<Option<(TurnClock, u64)>>,
    class: Cell<Class>,
    activity: Cell<Activity>,
    call: Cell<Option<&'static str>>,
    remarks: Cell<Remarks>,
}

thread_local! {
    static TURN: Turn = const {
        Turn {
            end: Cell::new(None),
            class: Cell::new(Class::Consensus),
            activity: Cell::new(Activity::Consensus),
            call: Cell::new(None),
            remarks: Cell::new(NO_REMARKS),
        }
    };
}

#[inline]
pub(super) fn begin(class: Class, activity: Activity, clock: TurnClock, now_ns: u64) {
    TURN.with(|turn| {
        turn.end.set(Some((clock, now_ns + SLICE_NS)));
        turn.class.set(class);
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
    let is_over = end.is_some_and(|(clock, end_ns)| clock() >= end_ns);
    remark(|it| it.was_cut |= is_over);
    is_over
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
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Whether the task runs as a short request. If so, it goes on as bulk work once it has woken
/// itself and returned.
pub fn demote() -> bool {
    let is_short = TURN.with(|turn| turn.end.get().is_some() && turn.class.get() == Class::Short);
    remark(|it| it.was_cut |= is_short);
    is_short
}

/// Says that this core's upkeep has fallen behind, or that somebody waits for it.
pub fn hurry() {
    remark(|it| it.is_urgent = true);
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

/// Makes the disk operations, calls to other cores and wake-ups of `work` part of `activity`.
#[inline]
pub fn enter<T>(activity: Activity, work: impl FnOnce() -> T) -> T {
    let outer = TURN.with(|turn| turn.activity.replace(activity));
    let output = work();
    TURN.with(|turn| turn.activity.set(outer));
    output
}

/// [`enter`] for a future.
pub async fn scope<T>(activity: Activity, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| enter(activity, || work.as_mut().poll(cx))).await
}

/// The class in which a task of class `own` waits, if it is woken now. A connection has both short
/// and bulk requests, so it is judged by its turns: the next is bulk work if it goes on with one
/// that was cut, or takes over from bulk work.
#[inline]
pub fn class_on_waking(own: Class, wakes_itself: bool) -> Class {
    let is_bulk = |turn: &Turn| {
        turn.activity.get().class() == Class::Bulk || wakes_itself && turn.remarks.get().was_cut
    };
    if own == Class::Short && TURN.with(is_bulk) {
        Class::Bulk
    } else {
        own
    }
}
