//! A closure on its way to another core. Messages are not generic over the environment, so its
//! argument and its result travel without their types. `context/remote.rs` restores them.

use std::any::Any;
use std::fmt;
use std::rc::Rc;

use futures::future::LocalBoxFuture;

use crate::node::cores::message::{Error, ShardId};

/// What the receiving core passes to a closure. `Core::find` looks it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Core,
    Context,
    /// All shards of the core.
    Shards,
    Shard(ShardId),
    LaneWriter,
    /// What the server has attached to the core.
    Attached,
    /// On core 0 only.
    Services,
    /// On the leader's core 0 only.
    Reign,
}

pub type Returned = Box<dyn Any + Send>;

type Closure<R> = Box<dyn FnOnce(Rc<dyn Any>) -> R + Send>;

pub enum Call {
    AtOnce(Closure<Returned>),
    InTask(Closure<LocalBoxFuture<'static, Result<Returned, Error>>>),
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a closure")
    }
}
