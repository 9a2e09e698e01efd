//! Users for tests: root, and `ann`, who may read and write the key `a`. Their names are their
//! passwords.
#![allow(clippy::missing_errors_doc, clippy::unwrap_used)]

use testkit::client::{Client, Status, pb};
use testkit::target::Target;

const LOG_IN: &str = "/etcdserverpb.Auth/Authenticate";

/// Calls the Auth method `name`.
pub async fn ask<Q: prost::Message, A: prost::Message + Default>(
    client: &Client,
    name: &str,
    request: Q,
) -> Result<A, Status> {
    client
        .unary(&format!("/etcdserverpb.Auth/{name}"), &request)
        .await
}

/// Creates root and ann, who may read and write `a`, and enables auth.
pub async fn secure(client: &Client) {
    for name in ["root", "ann"] {
        let add = pb::AuthUserAddRequest {
            name: name.into(),
            password: name.into(),
            ..Default::default()
        };
        let _: pb::AuthUserAddResponse = ask(client, "UserAdd", add).await.unwrap();
        let role = pb::AuthRoleAddRequest { name: name.into() };
        let _: pb::AuthRoleAddResponse = ask(client, "RoleAdd", role).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest {
            user: name.into(),
            role: name.into(),
        };
        let _: pb::AuthUserGrantRoleResponse = ask(client, "UserGrantRole", grant).await.unwrap();
    }
    let permit = pb::AuthRoleGrantPermissionRequest {
        name: "ann".into(),
        perm: Some(proto::authpb::Permission {
            perm_type: 2,
            key: "a".into(),
            range_end: Default::default(),
        }),
    };
    let granted = ask(client, "RoleGrantPermission", permit).await;
    let _: pb::AuthRoleGrantPermissionResponse = granted.unwrap();
    let on = ask(client, "AuthEnable", pb::AuthEnableRequest {}).await;
    let _: pb::AuthEnableResponse = on.unwrap();
}

pub async fn connect(target: &Target) -> Client {
    Client::connect(target.addr()).await.unwrap()
}

pub async fn log_in(target: &Target, name: &str) -> Result<&'static str, Status> {
    let request = pb::AuthenticateRequest {
        name: name.into(),
        password: name.into(),
    };
    let client = connect(target).await;
    let answer: pb::AuthenticateResponse = client.unary(LOG_IN, &request).await?;
    Ok(answer.token.leak())
}

pub async fn with_token(target: &Target, token: &'static str) -> Client {
    connect(target).await.with_metadata(&[("token", token)])
}
