//! Changes of users and roles, and logins, that are in flight together.

use engine::auth::{Change, ROOT, User};
use engine::error::AuthError;
use futures::future::join_all;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(200);

async fn change_as(core: &SimCore, user: &str, change: Change) -> Result<(), Error> {
    let user = Some(user.into());
    core.accounts.change(change, user, None).await
}

async fn add_role(core: &SimCore, number: u64) -> Result<(), Error> {
    change_as(core, ROOT, Change::AddRole(number.to_string())).await
}

/// Logs in with the password that the user had at first.
async fn log_in(core: &SimCore, user: &str) -> Result<String, Error> {
    let (user, password) = (user.into(), Vec::new());
    core.accounts.log_in(user, password).await
}

/// Returns the leader of distant members, with the administrators root and ann.
fn secured(cluster: &Cluster) -> &Member {
    let [leader] = cluster.started();
    cluster.call(leader, async |core| {
        let add = |it: &str| Change::AddUser(it.into(), User::default());
        let grant = |it: &str| Change::GrantRole(it.into(), ROOT.into());
        for change in [
            add(ROOT),
            grant(ROOT),
            add("ann"),
            grant("ann"),
            Change::Enable,
        ] {
            change_as(&core, ROOT, change).await.unwrap();
        }
    });
    cluster.net.round_trip.set(ROUND_TRIP);
    leader
}

/// Leaves a change proposed, but not committed.
fn propose(cluster: &Cluster, leader: &Member, change: Change) {
    cluster.begin_call(leader, async |core| change_as(&core, ROOT, change).await);
    cluster.pass(ROUND_TRIP / 4).unwrap();
}

#[test]
fn a_hundred_changes_and_their_refusals_take_at_most_three_round_trips() {
    scenario(3, |cluster| {
        // Entries that overtake others are refused, which costs two more round trips.
        cluster.net.keeps_order.set(true);
        let (leader, began_ns) = (secured(cluster), cluster.executor.now_ns());
        let answers = cluster.call(leader, async |core| {
            join_all((0..200).map(|it| add_role(&core, it / 2))).await
        });
        let took = Duration::from_nanos(cluster.executor.now_ns() - began_ns);
        assert!(took <= 3 * ROUND_TRIP, "{took:?}");
        for pair in answers.chunks(2) {
            assert!(pair.contains(&Ok(())) && pair.contains(&Err(AuthError::RoleExists.into())));
        }
        cluster.wait(1);
        for member in cluster.members() {
            let accounts = cluster.call(member, async |core| core.context().guard.accounts());
            assert_eq!(accounts.roles.len(), 100);
        }
    });
}

#[test]
fn a_deposed_leader_refuses_nothing_and_calls_nothing_done() {
    scenario(3, |cluster| {
        let leader = secured(cluster);
        cluster.isolate(leader);
        let answers = cluster.call(leader, async |core| {
            let changes = [Change::DeleteUser("bob".into()), Change::Enable];
            join_all(changes.map(|it| change_as(&core, ROOT, it))).await
        });
        assert_eq!(answers, [Err(Error::NoLeader), Err(Error::NoLeader)]);
    });
}

#[test]
fn a_refusal_waits_for_the_change_that_it_rests_on() {
    scenario(3, |cluster| {
        let leader = secured(cluster);
        cluster.drop_if(|_, message| extends(message).is_some());
        propose(cluster, leader, Change::AddRole("1".into()));
        let again = cluster.begin_call(leader, async |core| add_role(&core, 1).await);
        cluster.pass(3 * ROUND_TRIP).unwrap();
        assert_eq!(again.take(), None);
        cluster.net.drops.take();
        let again = cluster.drive("the refusal", again).unwrap();
        assert_eq!(again, Err(AuthError::RoleExists.into()));
    });
}

#[test]
fn no_change_follows_the_one_that_takes_its_callers_role() {
    scenario(3, |cluster| {
        let leader = secured(cluster);
        propose(
            cluster,
            leader,
            Change::RevokeRole("ann".into(), ROOT.into()),
        );
        let late = cluster.call(leader, async |core| {
            change_as(&core, "ann", Change::Disable).await
        });
        assert_eq!(late, Err(AuthError::Denied.into()));
    });
}

#[test]
fn a_login_is_outrun_only_by_a_change_of_its_own_password() {
    scenario(3, |cluster| {
        let leader = secured(cluster);
        propose(
            cluster,
            leader,
            Change::SetPassword("ann".into(), b"new".into()),
        );
        cluster.call(leader, async |core| {
            let tokens = join_all([ROOT, "ann"].map(|user| log_in(&core, user))).await;
            let (context, token) = (core.context(), tokens[0].as_ref().unwrap());
            assert!(
                context
                    .guard
                    .session(token, context.clock.now_ns())
                    .is_some()
            );
            assert_eq!(tokens[1], Err(AuthError::StalePermit.into()));
        });
    });
}
