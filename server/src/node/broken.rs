//! Ends or re-executes the process once the engine has stopped on a core.

use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::task::sleep;
use engine::error::{Class, Error};
use engine::ids::CoreId;
use engine::node::cores::message::{Message, NodeEvent};
use futures::future::select;

use super::common::Common;
use crate::fatal::{self, Exit};
use crate::metrics::transfers;
use crate::{Core, healing};

/// Delay before exiting on a disk failure, so that the node can notify its peers.
const ABDICATE_GRACE: Duration = Duration::from_millis(20);

/// Delay before a member that was asked to remove itself exits, so that its response gets out.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

pub(super) async fn stop_when_broken(core: Rc<Core>, common: Arc<Common>) {
    let (config, removal, failures) = (&common.config, &common.removal, &common.failures);
    let context = core.context();
    let is_first = context.core == CoreId(0);
    let of_another = async {
        if is_first && let Ok(error) = failures.1.recv_async().await {
            return error;
        }
        pending().await
    };
    let error = select(pin!(context.wait_stopped()), pin!(of_another))
        .await
        .factor_first()
        .0;
    if error.class() == Class::Fatal && error != Error::Removed && !context.is_alone() {
        if is_first {
            core.receive(Message::Node(NodeEvent::Abdicate));
            sleep(ABDICATE_GRACE).await;
        } else {
            // Core 0 ends the process, unless it hangs.
            let _ = failures.0.try_send(error.clone());
            sleep(context.timing.election()).await;
        }
    }
    match error {
        Error::Stopped => {}
        Error::Replaced => {
            let received = context.counts.checkpoints_received.take();
            crate::reexec::request(Some(transfers::variable(&received)))
        }
        Error::Removed => {
            if removal.announce() {
                sleep(REMOVAL_GRACE).await;
            }
            fatal::exit(&Exit::MemberRemoved)
        }
        other if context.is_alone() => fatal::exit(&Exit::of_engine(&config.data_dir, other)),
        other => healing::on_stop(config, &Exit::of_engine(&config.data_dir, other)),
    }
}
