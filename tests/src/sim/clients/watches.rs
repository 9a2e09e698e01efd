//! A client that watches, perhaps slowly, and resumes at any member when its stream ends.

use std::ops::ControlFlow;
use std::time::Duration;

use engine::error::Error;
use prost::Message;
use server::rpc::Method;
use testkit::client::{create, pb, progress};

use crate::sim::balancer::Balancer;
use crate::sim::client::{any_watch, is_transient, take_events};
use crate::sim::coverage::Rare;
use crate::sim::model::Watched;
use crate::sim::store::Store;
use crate::sim::tasks::timeout;
use crate::sim::wire;

const STREAMS: u32 = 2;

pub async fn watch(client: &mut Balancer) {
    let book = client.net.book.clone();
    let mut watched = any_watch(&mut client.random, &book);
    for _ in 0..STREAMS {
        let before = watched.events.len();
        match follow(client, &mut watched).await {
            Ok(ControlFlow::Break(())) => break,
            Err(error) if !is_transient(&error) => {
                book.check(Err(format!("a watch failed: {error}")))
            }
            _ => book.reach_if(
                (1..watched.events.len()).contains(&before),
                Rare::WatchResumed,
            ),
        }
    }
    book.with(|model| model.watched(watched));
}

/// Reads one stream for a while. Breaks if the watch cannot be resumed.
async fn follow(client: &mut Balancer, watched: &mut Watched) -> Result<ControlFlow<()>, Error> {
    let book = client.net.book.clone();
    let session = client.any().await;
    let request = create(pb::WatchCreateRequest {
        key: watched.range.start().clone(),
        range_end: wire::end(&watched.range),
        start_revision: watched.through + 1,
        prev_kv: watched.prev_kv,
        ..Default::default()
    });
    let (mut requests, mut responses) = session
        .open(Method::Watch, &request.encode_to_vec())
        .await?;
    let pause_ms = client.random.pick(&[1, 1, 200]);
    for _ in 0..client.random.between(2, 12) {
        if client.random.one_in(3) {
            requests.send(&[progress().encode_to_vec()], false);
        }
        client.pause(pause_ms).await;
        let wait = Duration::from_millis(client.random.between(1, 80));
        let Ok(next) = timeout(wait, session.next(Method::Watch, &mut responses)).await else {
            continue;
        };
        let response =
            pb::WatchResponse::decode(next?.ok_or(Error::Timeout)?).expect("it is valid");
        if response.compact_revision > 0 {
            book.reach_if(true, Rare::WatchCompacted);
            return Ok(ControlFlow::Break(()));
        } else if response.canceled {
            // For want of a token, or of memory.
            let _ = session.log_in("root").await;
            break;
        } else if !response.events.is_empty() {
            take_events(watched, &wire::events(response));
            book.with(|model| model.member_showed(session.member(), watched.through));
        } else if !response.created {
            watched.through = watched.through.max(wire::revision(response.header));
        }
    }
    Ok(ControlFlow::Continue(()))
}
