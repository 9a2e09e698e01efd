//! A token ends with its password, also at a member that lags.

use engine::error::AuthError;
use engine::keys::KeyRange;
use engine::request::RangeRequest;
use futures::future::join_all;
use server::rpc::Method;
use testkit::client::pb;

use super::*;
use crate::sim::clients::users;
use crate::sim::network::OUTSIDE;
use crate::sim::store::Store;

#[test]
fn read_that_catches_up_with_a_new_password_refuses_the_old_token() {
    refuses_the_old_token(1);
}

#[test]
fn batch_of_gets_that_catches_up_with_a_new_password_refuses_the_old_token() {
    refuses_the_old_token(3);
}

fn refuses_the_old_token(gets: usize) {
    scenario(3, |cluster| {
        let [leader, lagging] = cluster.started();
        let mut client = cluster.balancer(0, 0);
        let mut reader = cluster.connect(lagging, 0).unwrap();
        reader.renews_token = false;
        let logged_in = spawn_in(OUTSIDE, async move {
            users::administer(&mut client, 0).await;
            reader.log_in("root").await.map(|()| reader)
        });
        let reader = cluster.drive("the login", logged_in).unwrap().unwrap();
        cluster.wait(1);
        cluster.withhold(&[(lagging, 0)]);
        let operator = cluster.connect(leader, 0).unwrap();
        let read = spawn_in(OUTSIDE, async move {
            let change = pb::AuthUserChangePasswordRequest {
                name: "root".into(),
                password: "new".into(),
                ..Default::default()
            };
            operator
                .call::<()>(Method::UserChangePassword, &change)
                .await
                .unwrap();
            let request = RangeRequest::all(KeyRange::One("k".into()));
            join_all((0..gets).map(async |_| reader.range(&request).await.map(drop))).await
        });
        cluster.wait(1);
        cluster.net.drops.take();
        assert_eq!(
            cluster.drive("the read", read),
            Ok(vec![Err(AuthError::InvalidToken.into()); gets])
        );
    });
}
