//! A client that reads and writes keys and leases, gives up some calls, and retries.

use futures::future::join_all;

use crate::sim::balancer::Balancer;
use crate::sim::client::{attempt, is_transient};
use crate::sim::member::Member;
use crate::sim::workload::Request;

/// A client gives up one of so many calls early.
const IMPATIENT_ONE_IN: u64 = 12;

/// Unless it `asks_any` member, it waits for a leader to send a change to.
pub async fn send(client: &mut Balancer, request: Request, asks_any: bool) {
    let book = client.net.book.clone();
    let mut session = if asks_any || request.is_local() {
        client.any().await
    } else {
        client.pick(Member::leads).await
    };
    if client.random.one_in(IMPATIENT_ONE_IN) {
        session.deadline = client.short_deadline();
    }
    let outcome = attempt(&session, request.clone(), &book).await;
    // The first grant could arrive after the revoke of the second, which the model rules out.
    let may_retry = !matches!(request, Request::Grant { .. }) && client.random.one_in(2);
    if outcome.is_err_and(|error| is_transient(&error)) && may_retry {
        let _ = attempt(&client.any().await, request, &book).await;
    }
}

/// Sends all `requests` at once on one connection, mostly to a leader, and gives up some.
pub async fn flood(client: &mut Balancer, requests: impl IntoIterator<Item = Request>) {
    let book = client.net.book.clone();
    let session = if client.random.one_in(3) {
        client.any().await
    } else {
        client.pick(Member::leads).await
    };
    let calls = requests.into_iter().map(|request| {
        let (mut session, book) = (session.clone(), &book);
        if client.random.one_in(IMPATIENT_ONE_IN) {
            session.deadline = client.short_deadline();
        }
        async move { attempt(&session, request, book).await }
    });
    join_all(calls).await;
}
