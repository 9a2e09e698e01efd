//! A core's mailbox and settler, with the test in the place of the other cores.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::collections::VecDeque;

use futures::FutureExt;

use super::remote::Remote;
use super::*;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::node::cores::message::{Ask, Call, PendingMeta, Reply};

#[derive(Default)]
struct Outside(RefCell<VecDeque<Message>>);

impl Mail<Message> for Outside {
    fn send(&self, _: CoreId, message: Message) {
        self.0.borrow_mut().push_back(message);
    }
}

impl Clock for Outside {
    fn now_ns(&self) -> u64 {
        0
    }
}

/// Core 0 of two, which admits one request at a time.
struct Rig {
    outside: Rc<Outside>,
    shared: Shared,
    mailbox: Rc<Mailbox>,
    metas: Rc<Metas>,
    settler: Settler,
}

type Notes = RefCell<String>;

impl Rig {
    fn new() -> Self {
        let (outside, counts) = (Rc::new(Outside::default()), Rc::new(Counts::default()));
        let (core, shared) = (CoreId(0), Shared::new(2, 0, Arc::default()));
        shared.order.restart(1);
        let load = Load::new(LoadMax {
            requests: 1,
            bytes: 1,
        });
        let mailbox = Rc::new(Mailbox::new(core, 2, outside.clone(), load, counts.clone()));
        let view = Rc::new(MemberView::new(MemberId(1), Members::default()));
        let (state, clock): (_, Rc<dyn Clock>) = (NodeState::new(1), outside.clone());
        let metas = Rc::new(Metas::new(state, &shared, &clock, &mailbox, &view));
        let watching = Rc::new(Watching::new(Default::default(), core, &shared));
        let settler = Settler::new(&shared, &mailbox, &counts, &watching, Some(metas.clone()));
        Self {
            outside,
            shared,
            mailbox,
            metas,
            settler,
        }
    }

    fn notes(&self) -> Remote<'_, Notes> {
        Remote::new(&self.mailbox, CoreId(1), Target::Core)
    }

    /// Answers all closures as core 1, and returns what they have noted there.
    fn answer_calls(&self) -> String {
        let notes = Rc::new(Notes::default());
        let run = |call| match call {
            Call::AtOnce(run) => Ok(run(notes.clone())),
            Call::InTask(run) => run(notes.clone()).now_or_never().unwrap(),
        };
        for message in self.outside.0.take() {
            match message {
                Message::Ask {
                    token,
                    ask: Ask::Call(_, call),
                    ..
                } => self.mailbox.answered(token, run(call).map(Reply::erase)),
                Message::Notify(Ask::Call(_, call)) => drop(run(call)),
                _ => {}
            }
        }
        notes.take()
    }

    fn commit(&self, revision: i64) {
        self.shared.order.part_committed(revision);
        self.settler.settle();
    }
}

/// Polls `future` once, and expects it to wait.
#[track_caller]
fn waiting<F: Future>(future: F) -> std::pin::Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(future.as_mut().now_or_never().is_none(), "it did not wait");
    future
}

#[test]
fn closures_run_in_order_and_each_caller_gets_its_own_result() {
    let rig = Rig::new();
    rig.notes().notify(|it| it.borrow_mut().push('a'));
    let first = waiting(rig.notes().with(|it| it.replace("bc".into())));
    let second = waiting(rig.notes().call(async |it| Ok(it.borrow().len())));
    let third = waiting(rig.notes().call(async |_| Err::<(), _>(Error::Compacted)));
    assert_eq!(rig.answer_calls(), "bc");
    assert_eq!(third.now_or_never(), Some(Err(Error::Compacted)));
    assert_eq!(second.now_or_never(), Some(Ok(2)));
    assert_eq!(first.now_or_never(), Some(Ok("a".into())));
}

#[test]
fn cancelled_call_still_runs_and_counts_until_then() {
    let rig = Rig::new();
    let call = || rig.notes().limited(0).with(|it| it.borrow_mut().push('a'));
    drop(waiting(call()));
    assert_eq!(call().now_or_never(), Some(Err(Error::TooManyRequests)));
    assert_eq!(rig.answer_calls(), "a");
    drop(waiting(call()));
}

/// The requests that fill the core may be waiting for exactly these, which are sent only once.
#[test]
fn full_core_admits_internal_calls_and_checkpoints() {
    let (rig, own) = (Rig::new(), Notes::default());
    let _full = rig.mailbox.hold(1).unwrap();
    let limited = rig.notes().or_own(Some(&own)).limited(0).with(|_| ());
    assert_eq!(limited.now_or_never(), Some(Err(Error::TooManyRequests)));
    drop(waiting(rig.notes().with(|_| ())));
    drop(waiting(rig.mailbox.ask_core(CoreId(0), MakeCheckpoint)));
    assert_eq!(rig.outside.0.borrow().len(), 2);
}

#[test]
fn stop_fails_open_and_later_calls_with_its_first_cause() {
    let rig = Rig::new();
    let open = waiting(rig.notes().with(|_| ()));
    rig.mailbox.stop(&Error::Corrupt);
    rig.mailbox.stop(&Error::Stopped);
    rig.answer_calls();
    assert_eq!(open.now_or_never(), Some(Err(Error::Corrupt)));
    let later = rig.notes().with(|_| ());
    assert_eq!(later.now_or_never(), Some(Err(Error::Corrupt)));
}

#[test]
fn response_waits_for_all_earlier_revisions_and_fails_with_its_leader() {
    let rig = Rig::new();
    let [first, second, third] = [1; 3].map(|parts| rig.shared.order.take(parts));
    let [lost, answered] = [third, second].map(|it| waiting(rig.settler.settled(it)));
    rig.commit(second);
    let answered = waiting(answered);
    rig.commit(first);
    assert_eq!(answered.now_or_never(), Some(Ok(())));
    let lost = waiting(lost);
    rig.settler.fail_waiting();
    assert_eq!(lost.now_or_never(), Some(Err(Error::LeaderChanged)));
}

#[test]
fn revoke_takes_effect_with_its_revision_and_holds_up_no_grant() {
    for (is_void, left) in [(false, vec![8]), (true, vec![7, 8])] {
        let rig = Rig::new();
        let revision = rig.shared.order.take(1);
        let grant = |id| (1, Meta::Grant { id, ttl_s: 9 });
        for (after, meta) in [grant(7), (revision, Meta::Revoke { id: 7 }), grant(8)] {
            rig.settler.meta_committed(PendingMeta {
                after,
                meta,
                done: None,
            });
        }
        rig.settler.batch_committed();
        let exists = |id: &i64| rig.metas.state.borrow().leases.contains(LeaseId(*id));
        assert!([7, 8].iter().all(exists));
        if is_void {
            rig.settler.drop_void();
        }
        rig.commit(revision);
        assert_eq!(Vec::from_iter([7, 8].into_iter().filter(exists)), left);
    }
}
