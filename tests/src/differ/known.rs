//! Known differences in etcd releases before 3.7. Each table row gives the release that changed the
//! behavior and how a run handles it.

use prost::Message;
use testkit::client::pb;

use super::outcome::Outcome;
use super::peers;
use super::step::{Call, Step, WATCH};

mod order;

/// One known difference between 3.7, which Stoa follows, and older releases.
pub struct Row {
    /// The behavior of 3.7.
    pub what: &'static str,
    /// The older behavior, and the etcd change responsible.
    pub why: &'static str,
    /// The first release that behaves like 3.7; `None` if the difference does not depend on the
    /// release.
    pub since: Option<[u64; 3]>,
    pub met: Handling,
}

/// How a run handles a known difference.
pub enum Handling {
    /// The request is sent, and this function recognizes the older response.
    Asked(fn(&Case<'_>) -> bool),
    /// The request is not sent, since the stores would diverge. This golden script has the expected
    /// response.
    Golden(&'static str),
    /// Normalized away before responses are compared.
    Settled,
}

/// Two responses that differ.
pub enum Case<'a> {
    /// Responses to a step.
    Answer {
        step: &'a Step,
        /// Stoa's response.
        ours: &'a Outcome,
        /// etcd's response.
        theirs: &'a Outcome,
    },
    /// Responses on a watch.
    Watch {
        watched: &'a super::contest::Watched,
        ours: &'a [pb::WatchResponse],
        theirs: &'a [pb::WatchResponse],
    },
}

/// The row about streams that report no progress any more.
pub const STALLED: &str = "progress is told on a stream of which a compaction ended a watch";

pub const TABLE: &[Row] = &[
    Row {
        what: "a transaction names the first reason against it in the order of its operations",
        why: "older ones look at all puts before they look at a read (3.6 checks in one pass)",
        since: Some([3, 6, 0]),
        met: Handling::Asked(order::is_reads_last),
    },
    Row {
        what: "a put's lease is looked for before its key",
        why: "older ones look for the key first inside a transaction",
        since: Some([3, 7, 0]),
        met: Handling::Asked(order::is_key_first),
    },
    Row {
        what: "a watch from exactly the compact revision is told of the deletes there",
        why: "older ones drop the tombstone at the compact revision (etcd 19179)",
        since: Some([3, 5, 16]),
        met: Handling::Asked(is_tombstone_lost),
    },
    Row {
        what: "what a stream does not hold, or a huge past, is told in responses of bounded size",
        why: "etcd counts revisions and responses, not bytes",
        since: None,
        met: Handling::Asked(is_long_cut),
    },
    Row {
        what: "a watch that asked for fragments gets them from its first response on",
        why: "etcd sends a response whole if it was ready before the watch's creation was told",
        since: None,
        met: Handling::Asked(is_first_whole),
    },
    Row {
        what: "no progress is told on a stream with a watch from the future",
        why: "older ones tell of it in any case (etcd 15220, 20221)",
        since: Some([3, 6, 2]),
        met: Handling::Asked(is_early_progress),
    },
    Row {
        what: STALLED,
        why: "etcd goes on to count that watch as behind, so that it never tells of progress again",
        since: None,
        met: Handling::Settled,
    },
    Row {
        what: "a watch with a negative start revision is refused as compacted",
        why: "older ones take it for one from now (3.6.6)",
        since: Some([3, 6, 6]),
        met: Handling::Golden("watch_negative_start"),
    },
    Row {
        what: "the history can be hashed at the compact revision and at the last few before it",
        why: "older ones refuse that as compacted (compactions leave hashes behind since 3.5.5)",
        since: Some([3, 5, 5]),
        met: Handling::Asked(is_hash_at_compaction),
    },
    Row {
        what: "the answer about alarms has a header",
        why: "3.4 leaves it out",
        since: Some([3, 5, 0]),
        met: Handling::Asked(is_alarm_header),
    },
    Row {
        what: "who waited for a lock and lost its place meanwhile does not get it",
        why: "3.4 does not look again after the wait",
        since: Some([3, 5, 0]),
        met: Handling::Asked(is_lock_lost),
    },
    Row {
        what: "leases with the id 2^63 - 1 or a negative one survive a restart",
        why: "older ones read only the ids from 0 to 2^63 - 2 when they start",
        since: Some([3, 6, 0]),
        met: Handling::Golden("lease_ids_survive"),
    },
    Row {
        what: "a transaction that was refused for a read's revision stays so after a restart",
        why: "older ones leave reads out when they replay their log, and then do its puts (etcd \
              18667, pull request 21432)",
        since: Some([3, 7, 0]),
        met: Handling::Golden("txn_refused_is_replayed"),
    },
    Row {
        what: "an unknown order or target of a sort is refused",
        why: "older ones take an unknown order for none and panic at an unknown target",
        since: Some([3, 6, 0]),
        met: Handling::Golden("unknown_sort"),
    },
    Row {
        what: "a put that keeps what its transaction deleted is refused",
        why: "etcd panics",
        since: None,
        met: Handling::Golden("txn_put_keeps_deleted"),
    },
    Row {
        what: "equals of a sort come in the order of their keys",
        why: "Go's sort is not stable, and does otherwise in other releases of Go",
        since: None,
        met: Handling::Settled,
    },
    Row {
        what: "HashKV does not depend on how far the sweep of a compaction is",
        why: "where nothing is alive etcd hashes all that it still has; runs wait for the sweep",
        since: None,
        met: Handling::Settled,
    },
    Row {
        what: "pairs without their values have no lease either, unless values sort them",
        why: "older ones read the whole pair (3.7 reads its index alone)",
        since: Some([3, 7, 0]),
        met: Handling::Settled,
    },
    Row {
        what: "HashKV says up to which revision it hashed",
        why: "the field is new",
        since: Some([3, 6, 0]),
        met: Handling::Settled,
    },
];

/// Finds the row that explains a difference from this etcd version, or from another Stoa if `None`.
pub fn explain(version: Option<&str>, case: &Case<'_>) -> Option<&'static Row> {
    let version = peers::version(version.unwrap_or("999"));
    TABLE.iter().find(|row| match (&row.met, row.since) {
        (Handling::Asked(is), since) => since.is_none_or(|since| version < since) && is(case),
        _ => false,
    })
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

fn is_tombstone_lost(case: &Case<'_>) -> bool {
    let Case::Watch {
        watched,
        ours,
        theirs,
    } = case
    else {
        return false;
    };
    if watched.create.start_revision != watched.compacted {
        return false;
    }
    let is_long = is_long(ours);
    let without = |told: &[pb::WatchResponse]| -> Vec<pb::WatchResponse> {
        let mut left = told.to_vec();
        if is_long {
            flatten(&mut left);
        }
        left.into_iter()
            .filter_map(|mut response| {
                response.events.retain(|event| {
                    let at = event.kv.as_ref().map(|kv| kv.mod_revision);
                    event.r#type == 0 || at != Some(watched.compacted)
                });
                let says = !response.events.is_empty() || response.canceled;
                says.then_some(response)
            })
            .collect()
    };
    without(ours) == without(theirs)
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
    let Case::Watch {
        watched,
        ours,
        theirs,
    } = case
    else {
        return false;
    };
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
    let Case::Watch {
        watched,
        ours,
        theirs,
    } = case
    else {
        return false;
    };
    let Some(last @ 1..) = ours.iter().position(|response| !response.fragment) else {
        return false;
    };
    let mut joined = ours[last..].to_vec();
    joined[0].events = ours[..=last]
        .iter()
        .flat_map(|part| part.events.clone())
        .collect();
    let case = Case::Watch {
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

fn is_early_progress(case: &Case<'_>) -> bool {
    let Case::Answer { step, ours, theirs } = case else {
        return false;
    };
    let notice: Option<pb::WatchResponse> = theirs.message(WATCH);
    matches!(step, Step::Progress(_))
        && matches!(ours, Outcome::Word(_))
        && notice.is_some_and(|n| n.watch_id == -1 && n.events.is_empty())
}

fn is_hash_at_compaction(case: &Case<'_>) -> bool {
    let Case::Answer { step, ours, theirs } = case else {
        return false;
    };
    matches!(step, Step::Call(Call::HashKv(_)))
        && theirs.refusal() == Some(order::COMPACTED)
        && matches!(ours, Outcome::Message(..))
}

fn is_alarm_header(case: &Case<'_>) -> bool {
    let Case::Answer { step, ours, theirs } = case else {
        return false;
    };
    let answer = |o: &Outcome| o.message::<pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm");
    matches!(step, Step::Call(Call::Alarm(_)))
        && answer(theirs).is_some_and(|a| a.header.is_none())
        && answer(ours).map(|a| a.alarms) == answer(theirs).map(|a| a.alarms)
}

fn is_lock_lost(case: &Case<'_>) -> bool {
    let Case::Answer { step, ours, theirs } = case else {
        return false;
    };
    matches!(step, Step::Call(Call::Lock(_)))
        && ours.refusal() == Some("mutex: session is expired")
        && matches!(theirs, Outcome::Message(..))
}

fn txn_of(step: &Step) -> Option<&pb::TxnRequest> {
    match step {
        Step::Call(Call::Txn(txn)) => Some(txn),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
