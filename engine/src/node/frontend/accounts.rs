//! Clients' logins, and their changes of users and roles. The leader decides both.

use std::rc::Rc;
use std::sync::Arc;

use crate::auth::Change;
use crate::node::cluster::reign::Reign;
use crate::node::execution::shards::Shards;
use crate::node::frontend::Error;
use crate::request::origin::Origin;

pub struct AccountRequests {
    shards: Rc<Shards>,
}

impl AccountRequests {
    pub(super) fn new(shards: &Rc<Shards>) -> Self {
        let shards = shards.clone();
        Self { shards }
    }

    /// Changes users or roles. `user` is the caller, if it has credentials.
    ///
    /// # Errors
    /// This node is not the leader, the caller lacks the root role, or the change is invalid.
    pub async fn change(
        &self,
        change: Change,
        user: Option<Arc<str>>,
        origin: Option<Origin>,
    ) -> Result<(), Error> {
        Reign::remote(&self.shards.context)
            .limited(0)
            .call(async move |reign| reign.accounts.change(change, user, origin).await)
            .await
    }

    /// Logs in a user whose password has matched `hash`, and returns the token.
    ///
    /// # Errors
    /// This node is not the leader, or the password has changed meanwhile.
    pub async fn log_in(&self, user: String, hash: Vec<u8>) -> Result<String, Error> {
        Reign::remote(&self.shards.context)
            .limited(0)
            .call(async move |reign| reign.accounts.log_in(user, hash).await)
            .await
    }
}
