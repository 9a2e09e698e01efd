//! A client that takes a lock or wins an election, with a new lease each time.

use engine::env::task::now_ns;
use engine::error::Error;
use proto::{v3electionpb as election, v3lockpb as lock};
use server::rpc::Method;

use crate::sim::balancer::Balancer;
use crate::sim::client::{attempt, is_transient};
use crate::sim::coverage::Rare;
use crate::sim::invariants::locks::queue_key;
use crate::sim::session::Session;
use crate::sim::store::Store;
use crate::sim::wire;
use crate::sim::workload::Request;

/// These sort before every range of the workloads.
const LOCK: &str = "a/lock";
const ELECTION: &str = "a/election";

/// No workload uses or revokes the leases from here on.
const FIRST_LEASE: i64 = 200_000_000;

const ATTEMPTS: u32 = 5;

pub async fn contend(client: &mut Balancer, number: u64, round: u64) {
    let book = client.net.book.clone();
    let name = if round.is_multiple_of(2) {
        LOCK
    } else {
        ELECTION
    };
    let id = FIRST_LEASE + (1000 * round + number) as i64;
    let ttl_s = client.random.pick(&[2, 100_000, 100_000]);
    if attempt(&client.any().await, Request::Grant { id, ttl_s }, &book)
        .await
        .is_err()
    {
        return;
    }
    book.with(|model| model.enqueue(name, id));
    if let Some((revision, leader)) = win(client, name, id).await {
        book.check(book.with(|model| model.acquired(name, id, revision, now_ns())));
        client.pause(20).await;
        let _ = attempt(&client.any().await, Request::KeepAlive(id), &book).await;
        if leader.is_some() {
            lead(client, leader.clone(), ttl_s > 2).await;
        }
        let session = client.any().await;
        book.with(|model| model.released(id, now_ns()));
        // The revoke does it otherwise.
        let _: Result<(), Error> = match leader {
            Some(_) => {
                session
                    .call(Method::ElectionResign, &election::ResignRequest { leader })
                    .await
            }
            None => {
                session
                    .call(
                        Method::LockUnlock,
                        &lock::UnlockRequest {
                            key: queue_key(name, id),
                        },
                    )
                    .await
            }
        };
    }
    let _ = client
        .retry(ATTEMPTS, async |session| {
            attempt(session, Request::Revoke(id), &book).await
        })
        .await;
}

/// The response's revision, and an election's proof of leadership.
type Won = (i64, Option<election::LeaderKey>);

async fn win(client: &mut Balancer, name: &'static str, lease: i64) -> Option<Won> {
    for number in 0..ATTEMPTS {
        let mut session = client.any().await;
        if client.random.one_in(2) {
            session.deadline = client.short_deadline();
        }
        let book = &client.net.book;
        match ask(&session, name, lease).await {
            Ok(won) => {
                book.reach_if(number > 0, Rare::LockWonByRetry);
                book.reach_if(
                    !client.net.member(session.member())?.is_fit(),
                    Rare::LockWonWhileBehind,
                );
                return Some(won);
            }
            Err(Error::LeaseNotFound) => break,
            Err(error) if is_transient(&error) || error.to_string().contains("expired") => {}
            Err(error) => book.check(Err(format!("{name} failed for lease {lease}: {error}"))),
        }
    }
    None
}

async fn ask(session: &Session, name: &'static str, lease: i64) -> Result<Won, Error> {
    if name == LOCK {
        let request = lock::LockRequest {
            name: name.into(),
            lease,
        };
        let won: lock::LockResponse = session.call(Method::LockLock, &request).await?;
        return Ok((wire::revision(won.header), None));
    }
    let request = election::CampaignRequest {
        name: name.into(),
        lease,
        value: "candidate".into(),
    };
    let won: election::CampaignResponse = session.call(Method::ElectionCampaign, &request).await?;
    Ok((wire::revision(won.header), won.leader))
}

/// Proclaims a value, and asks who leads. That is this client if its lease `lasts`.
async fn lead(client: &mut Balancer, leader: Option<election::LeaderKey>, lasts: bool) {
    let own = leader.as_ref().map(|it| it.key.clone());
    let proclaim = election::ProclaimRequest {
        leader,
        value: "leader".into(),
    };
    let _: Result<(), Error> = client
        .any()
        .await
        .call(Method::ElectionProclaim, &proclaim)
        .await;
    let method = client
        .random
        .pick(&[Method::ElectionLeader, Method::ElectionObserve]);
    let request = election::LeaderRequest {
        name: ELECTION.into(),
    };
    let named = client.any().await.call(method, &request).await;
    match named.map(|it: election::LeaderResponse| it.kv.map(|kv| kv.key)) {
        Err(error) if is_transient(&error) => {}
        named if lasts && named.as_ref() != Ok(&own) => {
            client.net.book.check(Err(format!(
                "{method:?} names {named:?} while {own:?} leads"
            )));
        }
        _ => {}
    }
}
