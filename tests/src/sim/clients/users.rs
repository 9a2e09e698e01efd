//! An administrator who enables authentication, gives a user access to a key, and withdraws it.
//! Each acknowledged change must hold at every member at once.

use std::rc::Rc;

use engine::error::{AuthError, Error};
use engine::keys::KeyRange;
use engine::request::{PutRequest, RangeRequest};
use prost::Message;
use proto::authpb::{Permission, permission};
use server::rpc::Method;
use testkit::client::pb;

use crate::sim::balancer::Balancer;
use crate::sim::client::{attempt, is_transient};
use crate::sim::coverage::Rare;
use crate::sim::session::Session;
use crate::sim::store::Store;
use crate::sim::workload::{Request, key};

/// A round ends at the first unknown outcome, since that change may still come at any time.
pub async fn administer(client: &mut Balancer, round: u64) {
    if let Err(error) = grant_and_withdraw(client, &format!("user{round}")).await
        && !is_transient(&error)
    {
        client
            .net
            .book
            .check(Err(format!("round {round} of the users failed: {error}")));
    }
}

/// Disables authentication, after which a client without a token may read.
pub async fn disable(client: &mut Balancer) {
    if ask(client, Method::AuthDisable, ()).await.is_ok() {
        let mut session = client.any().await;
        session.token = Rc::default();
        session.renews_token = false;
        if let Err(Error::Auth(error)) = session
            .range(&RangeRequest::all(KeyRange::One(key(0))))
            .await
        {
            client
                .net
                .book
                .check(Err(format!("without authentication: {error}")));
        }
    }
}

async fn grant_and_withdraw(client: &mut Balancer, name: &str) -> Result<(), Error> {
    let book = client.net.book.clone();
    let status: pb::AuthStatusResponse = client.any().await.call(Method::AuthStatus, &()).await?;
    if !status.enabled {
        add_user(client, "root").await?;
        ask(client, Method::AuthEnable, ()).await?;
    }
    add_user(client, name).await?;
    let perm = Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: key(0),
        ..Default::default()
    };
    let grant = pb::AuthRoleGrantPermissionRequest {
        name: name.into(),
        perm: Some(perm),
    };
    ask(client, Method::RoleGrantPermission, grant).await?;
    let query = client.random.pick(&[
        Method::UserGet,
        Method::RoleGet,
        Method::UserList,
        Method::RoleList,
    ]);
    ask(client, query, named(name)).await?;

    let token = Rc::default();
    let as_user = |mut session: Session| {
        session.token = Rc::clone(&token);
        session.renews_token = false;
        session
    };
    as_user(client.any().await).log_in(name).await?;
    let get = RangeRequest::all(KeyRange::One(key(0)));
    let put = Request::Put(PutRequest {
        key: key(0),
        value: name.to_owned().into(),
        ..PutRequest::default()
    });
    as_user(client.any().await).range(&get).await?;
    attempt(&as_user(client.any().await), put.clone(), &book).await?;

    let method = withdraw(client, name).await?;
    let session = as_user(client.any().await);
    let outcome = if client.random.one_in(2) {
        session.range(&get).await.map(drop)
    } else {
        attempt(&session, put, &book).await.map(drop)
    };
    match outcome {
        Ok(()) => book.check(Err(format!("{name} has access after {method:?}"))),
        Err(Error::Auth(AuthError::Denied | AuthError::InvalidToken)) => {
            book.reach_if(true, Rare::AccessWithdrawn)
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Adds a user with a role of the same name. An earlier round may have done part of that.
async fn add_user(client: &mut Balancer, name: &str) -> Result<(), Error> {
    let unless_done = |error: Error| {
        error
            .to_string()
            .contains("already exists")
            .then_some(())
            .ok_or(error)
    };
    ask(client, Method::RoleAdd, named(name))
        .await
        .or_else(unless_done)?;
    let user = pb::AuthUserAddRequest {
        name: name.into(),
        password: name.into(),
        ..Default::default()
    };
    ask(client, Method::UserAdd, user)
        .await
        .or_else(unless_done)?;
    let grant = pb::AuthUserGrantRoleRequest {
        user: name.into(),
        role: name.into(),
    };
    ask(client, Method::UserGrantRole, grant).await
}

async fn withdraw(client: &mut Balancer, name: &str) -> Result<Method, Error> {
    let method = client.random.pick(&[
        Method::RoleRevokePermission,
        Method::UserRevokeRole,
        Method::UserChangePassword,
        Method::RoleDelete,
        Method::UserDelete,
    ]);
    let name = name.to_owned();
    match method {
        Method::RoleRevokePermission => {
            let revoke = pb::AuthRoleRevokePermissionRequest {
                role: name,
                key: key(0),
                ..Default::default()
            };
            ask(client, method, revoke).await?;
        }
        Method::UserRevokeRole => {
            let revoke = pb::AuthUserRevokeRoleRequest {
                role: name.clone(),
                name,
            };
            ask(client, method, revoke).await?;
        }
        Method::UserChangePassword => {
            let change = pb::AuthUserChangePasswordRequest {
                name,
                password: "another".into(),
                ..Default::default()
            };
            ask(client, method, change).await?;
        }
        _ => ask(client, method, named(&name)).await?,
    }
    Ok(method)
}

/// All requests that only name a user or a role have this encoding.
fn named(name: &str) -> pb::AuthUserGetRequest {
    pb::AuthUserGetRequest { name: name.into() }
}

async fn ask(client: &mut Balancer, method: Method, request: impl Message) -> Result<(), Error> {
    client.any().await.call(method, &request).await
}
