//! The running task's view of the [scheduler](super::scheduler). A *turn* is one poll of a task.
//! Nothing preempts it, so long work awaits [`pace`] between its steps.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker, ready};

use super::activity::{Activity, Class};

/// A turn should end after this long, and the kernel is polled as often.
pub const SLICE_NS: u64 = 250_000;

/// The clock that times turns, in nanoseconds.
pub type TurnClock = fn() -> u64;

struct Turn {
    /// `None` between turns, and on threads without a scheduler.
    end: Cell<Option<(TurnClock, u64)>>,
    activity: Cell<Activity>,
    call: Cell<Option<&'static str>>,
    /// One of the task's futures waits in [`pace`] for the next turn.
    has_yielded: Cell<bool>,
    is_urgent: Cell<bool>,
    has_stepped_back: Cell<bool>,
}

thread_local! {
    /// For a future with [turns in two classes](super::bulk_turns): whether this is a turn of bulk
    /// work, and what waits for the next such turn.
    static PARKING: RefCell<Option<(bool, Vec<Waker>)>> = const { RefCell::new(None) };

    static TURN: Turn = const {
        Turn {
            end: Cell::new(None),
            activity: Cell::new(Activity::Consensus),
            call: Cell::new(None),
            has_yielded: Cell::new(false),
            is_urgent: Cell::new(false),
            has_stepped_back: Cell::new(false),
        }
    };
}

#[inline]
pub(super) fn begin(activity: Activity, clock: TurnClock, now_ns: u64) {
    TURN.with(|turn| {
        turn.end.set(Some((clock, now_ns + SLICE_NS)));
        turn.activity.set(activity);
        turn.has_stepped_back.set(false);
    });
}

/// Returns whether the task has called [`hurry`], and the last call that it has named.
#[inline]
pub(super) fn end() -> (bool, Option<&'static str>) {
    TURN.with(|turn| {
        turn.end.set(None);
        turn.activity.set(Activity::Consensus);
        turn.has_yielded.set(false);
        (turn.is_urgent.take(), turn.call.take())
    })
}

/// Whether the slice is used up. The task should then wake itself and return.
pub fn is_over() -> bool {
    let end = TURN.with(|turn| turn.end.get());
    end.is_some_and(|(clock, end_ns)| clock() >= end_ns)
}

/// Waits for the task's next turn if the slice is used up.
pub fn pace() -> impl Future<Output = ()> {
    let mut has_asked = false;
    poll_fn(move |cx| {
        if !std::mem::replace(&mut has_asked, true) && is_over() {
            TURN.with(|turn| turn.has_yielded.set(true));
        }
        // Of the many futures of one task, only as many resume as fit in its next turn.
        if !TURN.with(|turn| turn.has_yielded.get()) {
            return Poll::Ready(());
        }
        match activity().class().is_background() {
            true => wake_in_bulk_turn(cx),
            false => cx.waker().wake_by_ref(),
        }
        Poll::Pending
    })
}

/// Runs `poll`, and adds to `parked` what has to wait for a turn of bulk work.
pub(super) fn parking<T>(is_bulk: bool, parked: &mut Vec<Waker>, poll: impl FnOnce() -> T) -> T {
    let outer = PARKING.replace(Some((is_bulk, std::mem::take(parked))));
    let polled = poll();
    (_, *parked) = PARKING.replace(outer).expect("it was set above");
    polled
}

/// Ready if bulk work may run in this turn. Otherwise `cx` is woken in a turn in which it may.
pub fn poll_bulk_turn(cx: &Context<'_>) -> Poll<()> {
    if !PARKING.with_borrow(|it| matches!(it, Some((false, _)))) {
        return Poll::Ready(());
    }
    wake_in_bulk_turn(cx);
    Poll::Pending
}

/// Wakes `cx` in the next turn in which bulk work may run.
pub fn wake_in_bulk_turn(cx: &Context<'_>) {
    PARKING.with_borrow_mut(|parking| match parking {
        Some((_, parked)) if parked.last().is_some_and(|it| it.will_wake(cx.waker())) => {}
        Some((_, parked)) => parked.push(cx.waker().clone()),
        None => cx.waker().wake_by_ref(),
    });
}

/// Says that this core's upkeep has fallen behind, or that somebody waits for it.
pub fn hurry() {
    TURN.with(|turn| turn.is_urgent.set(true));
}

/// Says that this short task has writes in or before the member's window, which gain nothing by
/// haste. Its next turn is one of [`Class::Writers`].
pub fn step_back() {
    TURN.with(|turn| turn.has_stepped_back.set(true));
}

/// The class in which the task of `activity`, whose turn has just ended, waits for its next one.
pub fn next_class(activity: Activity) -> Class {
    match activity.class() {
        Class::Short if TURN.with(|turn| turn.has_stepped_back.get()) => Class::Writers,
        class => class,
    }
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
