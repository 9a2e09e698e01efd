//! Tests of cross-thread wake-ups, fairness, timers and shutdown.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use std::cell::RefCell;
use std::io::Read;
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use futures::channel::oneshot;

use super::*;
use crate::seam::yield_now;
use crate::task::{run_blocking, spawn};
use crate::tcp::CoalescedStream;
use crate::timer::Sleep;

/// One executor on io_uring, if available, and one on epoll.
fn executors() -> Vec<Executor> {
    let epoll = Driver::on_epoll().unwrap();
    let drivers = Driver::on_uring().into_iter().chain([epoll]);
    drivers
        .map(|driver| Executor::on(driver, Duration::ZERO).unwrap())
        .collect()
}

/// Without io_uring the other tests cover only epoll.
#[test]
#[ignore = "tests/run system"]
fn io_uring_is_available() {
    let error = Driver::on_uring().err();
    assert!(error.is_none(), "this tier needs io_uring: {error:?}");
}

fn on_each(test: impl AsyncFn()) {
    for executor in crate::executor::Executor::of_each_backend() {
        executor.block_on(test());
    }
}

/// Increments the counter on drop.
struct DropCounter(Rc<Cell<u32>>);

impl Drop for DropCounter {
    fn drop(&mut self) {
        self.0.set(self.0.get() + 1);
    }
}

#[test]
fn cross_thread_wakeups_are_not_lost() {
    on_each(async || {
        let (ask, asked) = mpsc::channel::<oneshot::Sender<u32>>();
        let other = thread::spawn(move || {
            for (i, answer) in asked.iter().enumerate() {
                answer.send(i as u32).unwrap();
            }
        });
        for i in 0..5000 {
            let (answer, answered) = oneshot::channel();
            ask.send(answer).unwrap();
            assert_eq!(answered.await, Ok(i));
        }
        drop(ask);
        other.join().unwrap();
    });
}

#[test]
fn busy_task_does_not_starve_tasks_timers_or_io() {
    on_each(async || {
        let stop = Rc::new(Cell::new(false));
        let stopped = stop.clone();
        let busy = spawn(async move {
            while !stopped.get() {
                yield_now().await;
            }
        });
        spawn(async {}).await.unwrap();
        Sleep::new(Duration::from_millis(1)).await;
        run_blocking(|| ()).await;
        stop.set(true);
        busy.await.unwrap();
    });
}

#[test]
fn timers_fire_in_order_unless_dropped() {
    on_each(async || {
        let fired = Rc::new(RefCell::new(Vec::new()));
        let tasks: Vec<_> = [3u64, 1, 2, 0]
            .into_iter()
            .map(|number| {
                let fired = fired.clone();
                spawn(async move {
                    Sleep::new(Duration::from_millis(4 * number)).await;
                    fired.borrow_mut().push(number);
                })
            })
            .collect();
        let mut dropped = Box::pin(Sleep::new(Duration::from_millis(1)));
        assert!(futures::poll!(&mut dropped).is_pending());
        drop(dropped);
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(*fired.borrow(), [0, 1, 2, 3]);
        assert_eq!(try_current().and_then(|local| local.timers.next()), None);
    });
}

#[test]
fn pending_tasks_are_dropped_with_executor() {
    for executor in executors() {
        let fallen = Rc::new(Cell::new(0));
        executor.block_on(async {
            for _ in 0..3 {
                let falling = DropCounter(fallen.clone());
                drop(spawn(async move {
                    let _falling = falling;
                    std::future::pending::<()>().await;
                }));
            }
            let falling = DropCounter(fallen.clone());
            drop(spawn(async move {
                let _falling = falling;
                Sleep::new(Duration::from_secs(3600)).await;
            }));
            yield_now().await;
        });
        assert_eq!(fallen.get(), 0);
        drop(executor);
        assert_eq!(fallen.get(), 4);
    }
}

#[test]
fn a_waker_may_outlive_its_executor() {
    for executor in executors() {
        let (waker, wakers) = mpsc::channel();
        executor.block_on(async {
            drop(spawn(std::future::poll_fn(move |cx| {
                waker.send(cx.waker().clone()).unwrap();
                Poll::<()>::Pending
            })));
            yield_now().await;
        });
        let left = wakers.recv().unwrap();
        drop(executor);
        thread::spawn(move || left.wake()).join().unwrap();
    }
}

#[test]
fn dropping_polled_stream_closes_socket() {
    on_each(async || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let mut ours = CoalescedStream::connect(addr).await.unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        let mut byte = [0];
        let mut buf = tokio::io::ReadBuf::new(&mut byte);
        let poll = std::future::poll_fn(|cx| {
            let read = tokio::io::AsyncRead::poll_read(Pin::new(&mut ours), cx, &mut buf);
            Poll::Ready(read.is_pending())
        });
        assert!(poll.await, "there is nothing to read");
        yield_to_ring().await;
        drop(ours);
        let (seen, sees) = oneshot::channel();
        thread::spawn(move || seen.send(peer.read(&mut [0]).unwrap()).unwrap());
        assert_eq!(sees.await, Ok(0), "the end of the stream");
    });
}

async fn yield_to_ring() {
    crate::timer::Sleep::new(Duration::ZERO).await;
}

#[test]
fn operations_beyond_ring_capacity_complete() {
    for executor in executors() {
        executor.block_on(async {
            let (mut readers, mut writers) = (Vec::new(), Vec::new());
            for _ in 0..700 {
                let (reader, writer) = rustix::pipe::pipe().unwrap();
                readers.push(reader);
                writers.push(writer);
            }
            let driver = current().driver.clone();
            let waits: Vec<_> = readers
                .iter()
                .map(|fd| driver.ready(fd.as_raw_fd(), libc::POLLIN))
                .collect();
            yield_to_ring().await;
            for writer in &writers {
                rustix::io::write(writer, b"x").unwrap();
            }
            for (result, ()) in futures::future::join_all(waits).await {
                assert!(result.unwrap() & libc::POLLIN as u32 != 0);
            }
        });
    }
}

/// Only a lost wake-up takes this long.
const NEVER: Duration = Duration::from_secs(20);

#[test]
fn lull_that_is_awaited_during_a_lull_comes() {
    for executor in executors() {
        let mut lulls = 0..10;
        let all = std::future::poll_fn(move |cx| {
            wake_at_lull(cx.waker().clone());
            lulls.next().map_or(Poll::Ready(()), |_| Poll::Pending)
        });
        let ended = executor.block_on(async { crate::timer::within(NEVER, spawn(all)).await });
        assert!(ended.is_some());
    }
}

#[test]
fn wake_up_arrives_although_its_ring_message_fails() {
    for executor in executors() {
        let bell = Doorbell::new().unwrap();
        bell.prepare_park();
        let sleeper = Arc::new(Remote {
            woken: SegQueue::new(),
            closed: AtomicBool::new(false),
            // This is no ring.
            ring: Some(bell.fd().as_raw_fd()),
            bell,
        });
        executor.block_on(async { sleeper.wake() });
        // Its own ring keeps the read from blocking.
        sleeper.bell.ring();
        let mut rings = [0; 8];
        rustix::io::read(sleeper.bell.fd(), &mut rings).unwrap();
        assert_eq!(u64::from_ne_bytes(rings), 2);
    }
}

#[test]
fn bulk_tasks_take_equal_turns() {
    Executor::on_epoll().unwrap().block_on(async {
        let turns = Rc::new(RefCell::new(Vec::new()));
        let tasks = (0..4).map(|task| {
            let turns = turns.clone();
            current().spawn(
                Activity::LargeRead,
                Box::pin(async move {
                    for _ in 0..10 {
                        turns.borrow_mut().push(task);
                        yield_now().await;
                    }
                }),
            )
        });
        futures::future::join_all(tasks).await;
        let turns_of = |task| {
            turns.borrow()[..20]
                .iter()
                .filter(|it| **it == task)
                .count()
        };
        assert_eq!([0, 1, 2, 3].map(turns_of), [5; 4]);
    });
}

#[test]
fn only_the_turn_after_a_step_back_is_one_of_the_writers() {
    let run_ns = |class| crate::task::with_scheduler(|it| it.usage(class).run_ns);
    on_each(async || {
        let (done, classes) = oneshot::channel();
        engine::env::task::spawn_as(Activity::Request, async move {
            let mut classes = Vec::new();
            for steps_back in [false, true, true, false, false] {
                let before_ns = run_ns(Class::Writers);
                steps_back.then(engine::env::turn::step_back);
                while !engine::env::turn::is_over() {}
                yield_now().await;
                classes.push(run_ns(Class::Writers) > before_ns);
            }
            done.send(classes).unwrap();
        });
        assert_eq!(classes.await.unwrap(), [false, false, true, true, false]);
    });
}
