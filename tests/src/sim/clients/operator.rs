//! The RPCs that no other client calls. Each must succeed, meet a fault, or get the refusal that is
//! due. A stream is given up after its first response.

use engine::env::task::now_ns;
use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::RangeRequest;
use server::rpc::Method;
use testkit::client::pb;

use crate::sim::balancer::Balancer;
use crate::sim::client::{Recorder, is_transient};
use crate::sim::session::Session;
use crate::sim::wire;

/// With what a refusal may say. Changes of members are refused: the faults make the real ones.
const CALLS: [(Method, &[&str]); 20] = [
    (Method::KvRangeStream, &[]),
    (Method::LeaseTimeToLive, &[]),
    (Method::LeaseLeases, &[]),
    (Method::MemberList, &[]),
    (Method::MemberAdd, &["URLs are invalid"]),
    (
        Method::MemberRemove,
        &["member not found", "not enough started"],
    ),
    (Method::MemberUpdate, &["member not found"]),
    (Method::MemberPromote, &["member not found"]),
    (Method::Alarm, &[]),
    (Method::Status, &[]),
    (Method::Hash, &["compacted"]),
    (Method::HashKv, &["compacted"]),
    (Method::Snapshot, &[]),
    (Method::MoveLeader, &["not leader", "bad leader transferee"]),
    (Method::Downgrade, &["version"]),
    (Method::HealthCheck, &[]),
    (Method::HealthWatch, &[]),
    (Method::HealthList, &[]),
    (Method::MigrationStep, &[]),
    (Method::Usage, &[]),
];

pub async fn call_any(client: &mut Balancer) {
    let mut session = client.any().await;
    if client.random.one_in(4) {
        session.deadline = client.short_deadline();
    }
    let Balancer { net, random, .. } = client;
    let (method, refusals) = random.pick(&CALLS);
    let outcome: Result<(), Error> = match method {
        Method::KvRangeStream => {
            let all = RangeRequest::all(KeyRange::From("k".into()));
            session.call(method, &wire::range(&all)).await
        }
        Method::LeaseTimeToLive => {
            let mut leases = net.book.with(|model| model.leases());
            leases.push(-1);
            time_to_live(&session, random.pick(&leases), &net.book).await
        }
        Method::MemberList => {
            session
                .call(
                    method,
                    &pb::MemberListRequest {
                        linearizable: random.one_in(2),
                    },
                )
                .await
        }
        Method::MoveLeader => {
            let target_id = net.members[random.index(3)].id.0;
            session
                .call(method, &pb::MoveLeaderRequest { target_id })
                .await
        }
        _ => session.call(method, &()).await,
    };
    if let Err(error) = outcome
        && !is_transient(&error)
        && !refusals.iter().any(|text| error.to_string().contains(text))
    {
        net.book.check(Err(format!("{method:?} failed: {error}")));
    }
}

async fn time_to_live(session: &Session, id: i64, book: &Recorder) -> Result<(), Error> {
    let term = book.with(|model| model.longest_term(id));
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    let left: pb::LeaseTimeToLiveResponse = session.call(Method::LeaseTimeToLive, &request).await?;
    if left.ttl < 0 {
        book.check(book.with(|model| model.check_gone(id, term, now_ns())));
    }
    Ok(())
}
