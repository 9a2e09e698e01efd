//! Ends or re-executes the process once the engine has stopped on a core.

use std::future::pending;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::task::sleep;
use engine::error::{Class, Error};
use engine::ids::CoreId;
use engine::node::cores::message::{Message, NodeEvent};
use futures::future::select;

use crate::Core;
use crate::api::removal::Removal;
use crate::fatal::{self, Exit};
use crate::metrics::transfers;

/// Delay before exiting on a disk failure, so that the node can notify its peers.
const ABDICATE_GRACE: Duration = Duration::from_millis(20);

/// Delay before a member that was asked to remove itself exits, so that its response gets out.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// Takes a fatal error to core 0, which alone can hand over the leadership.
pub(super) type Failures = (flume::Sender<Error>, flume::Receiver<Error>);

pub(super) async fn stop_when_broken(
    core: Rc<Core>,
    dir: PathBuf,
    removal: Arc<Removal>,
    failures: Failures,
) {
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
        other => fatal::exit(&Exit::of_engine(&dir, other)),
    }
}
