//! What becomes of a permit whose caller is cancelled.

use futures::FutureExt;

use super::*;
use crate::env::tests::{pass_ms, waits_ms};
use crate::node::tests::cluster;

#[test]
fn caller_that_is_cancelled_right_after_asking_leaks_no_permit() {
    let [node] = cluster();
    for core in &node.cores {
        let call = with_permit(core.context(), ReadCost::TURN, 0, async || Ok(()));
        assert_eq!(call.now_or_never(), None);
        pass_ms(0);
        assert_eq!(node.cores[0].heavy_requests(), (0, 1));
    }
}

#[test]
fn work_keeps_its_permit_after_its_caller_is_cancelled() {
    let [node] = cluster();
    let (finish, finished) = oneshot::channel();
    let work = async || Ok(finished.await);
    let call = with_permit(node.cores[1].context(), ReadCost::TURN, 0, work);
    drop(waits_ms(0, call));
    pass_ms(0);
    assert_eq!(node.cores[0].heavy_requests().0, 1);
    finish.send(()).unwrap();
    pass_ms(0);
    assert_eq!(node.cores[0].heavy_requests().0, 0);
}
