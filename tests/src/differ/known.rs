//! The known differences between Stoa and etcd 3.7, which a run counts but does not fail on.
//!
//! Three more never reach a comparison. `ties` normalizes the order of equals in a sort. `contest`
//! waits for a compaction's sweep, on which etcd's HashKV depends. `script` sends etcd no put that
//! keeps what its transaction deleted, since etcd panics; Stoa's refusal is in
//! `tests/scripts/txn_put_keeps_deleted.txt`.

use prost::Message;
use testkit::client::pb;

/// etcd goes on counting that watch as behind, and so never reports progress again.
pub const STALLED: &str = "Stoa reports progress on a stream on which a compaction ended a watch";
/// etcd counts revisions and responses, not bytes.
const LONG_CUT: &str = "Stoa splits a long backlog into responses of bounded size";
/// etcd sends a response whole if it was ready before the watch's creation was confirmed.
const FIRST_WHOLE: &str = "Stoa fragments a watch's first response too";

/// Two servers' differing responses on a watch.
pub struct Case<'a> {
    pub watched: &'a super::contest::Watched,
    /// Stoa's responses.
    pub ours: &'a [pb::WatchResponse],
    /// Those of etcd, or of another Stoa.
    pub theirs: &'a [pb::WatchResponse],
}

/// Names the known difference that explains `case`.
pub fn explain(case: &Case<'_>) -> Option<&'static str> {
    if is_long_cut(case) {
        return Some(LONG_CUT);
    }
    is_first_whole(case).then_some(FIRST_WHOLE)
}

/// Merges all events into one response, for watches with nondeterministic batching.
pub fn flatten(told: &mut Vec<pb::WatchResponse>) {
    let mut all = pb::WatchResponse::default();
    for one in told.drain(..) {
        all.watch_id = one.watch_id;
        all.canceled |= one.canceled;
        all.compact_revision = all.compact_revision.max(one.compact_revision);
        all.events.extend(one.events);
    }
    if all != pb::WatchResponse::default() {
        told.push(all);
    }
}

/// Below this many bytes, watch responses must be split exactly as etcd splits them.
const CUT_MIN: usize = 1 << 20;

fn is_long(told: &[pb::WatchResponse]) -> bool {
    bytes(told) >= CUT_MIN
}

fn bytes(told: &[pb::WatchResponse]) -> usize {
    told.iter().map(Message::encoded_len).sum()
}

/// Stoa ends a response of history at this size.
const HISTORY_BYTES: usize = engine::limits::WATCH_CATCH_UP_BYTES;

/// Where live events are cut depends on timing once a stream is full. History is always cut alike,
/// unless etcd's responses grow beyond Stoa's limit.
fn is_long_cut(case: &Case<'_>) -> bool {
    let Case {
        watched,
        ours,
        theirs,
    } = case;
    let history = |told: &[pb::WatchResponse]| -> Vec<pb::WatchResponse> {
        told.iter()
            .take_while(|it| is_past(watched, it))
            .cloned()
            .collect()
    };
    let past = history(theirs);
    let mut whole = past.split_inclusive(|response| !response.fragment);
    let is_huge = whole.any(|parts| bytes(parts) >= HISTORY_BYTES);
    let (mut a, mut b) = (ours.to_vec(), theirs.to_vec());
    flatten(&mut a);
    flatten(&mut b);
    is_long(ours) && a == b && (is_huge || history(ours) == past)
}

/// Whether the responses are alike once the fragments of Stoa's first are joined.
fn is_first_whole(case: &Case<'_>) -> bool {
    let Case {
        watched,
        ours,
        theirs,
    } = case;
    let Some(last @ 1..) = ours.iter().position(|response| !response.fragment) else {
        return false;
    };
    let mut joined = ours[last..].to_vec();
    joined[0].events = ours[..=last]
        .iter()
        .flat_map(|part| part.events.clone())
        .collect();
    let case = Case {
        watched,
        ours: &joined,
        theirs,
    };
    watched.create.fragment
        && is_past(watched, &joined[0])
        && (joined == *theirs || is_long_cut(&case))
}

/// Whether a response begins with history from before the watch was created.
fn is_past(watched: &super::contest::Watched, response: &pb::WatchResponse) -> bool {
    let first = response.events.first().and_then(|event| event.kv.as_ref());
    first.is_some_and(|kv| kv.mod_revision <= watched.revision)
}

#[cfg(test)]
mod tests;
