//! What becomes of a permit whose caller is cancelled.

use std::rc::Rc;

use futures::future::LocalBoxFuture;

use super::*;
use crate::env::tests::{pass_ms, waits_ms};
use crate::node::tests::cluster;
use crate::request::budget::{Admitted, Budget};
use crate::request::cost::ReadCost;

/// Admits everything. Each admission holds a clone of the `Rc`.
struct Counting(Rc<()>);

impl Budget for Counting {
    fn try_admit(&self, _: u32, _: usize) -> Option<Admitted> {
        Some(Admitted {
            response: None,
            shares: Some(Box::new(self.0.clone())),
        })
    }

    fn admit(
        self: Rc<Self>,
        _: u32,
        _: Demand,
        _: usize,
    ) -> LocalBoxFuture<'static, Result<Admitted, Error>> {
        Box::pin(async move { Ok(self.try_admit(0, 0).unwrap()) })
    }
}

#[test]
fn read_ends_with_its_caller_and_a_write_keeps_its_permit() {
    for (kind, kept) in [(Kind::Read, 0), (Kind::Write, 1)] {
        let ([node], admissions) = (cluster(), Rc::new(()));
        let context = node.cores[1].context();
        context.set_budget(Rc::new(Counting(admissions.clone())));
        let permits = || Rc::strong_count(&admissions) - 2;
        let (finish, finished) = oneshot::channel();
        let work = async |_: &Grant| Ok(finished.await);
        let call = with_permit(context, kind, Demand::heavy(ReadCost::TURN), 0, work);
        drop(waits_ms(0, call));
        pass_ms(0);
        assert_eq!(permits(), kept);
        assert_eq!(finish.send(()).is_ok(), kind == Kind::Write);
        pass_ms(0);
        assert_eq!(permits(), 0);
    }
}
