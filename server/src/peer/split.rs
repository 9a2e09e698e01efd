//! Keeps a member that lost its data, or was restored alone, from serving beside the cluster that
//! it belongs to. If its flags name no peer it cannot ask, so it goes by who calls: it listens
//! before it first serves, and stops if it is called later.
//!
//! | this member | stops for |
//! |---|---|
//! | began empty | a caller that expects its ID, or a member with its name and URL |
//! | was restored alone | a majority of the former voters that are such callers, at any time |
//! | was forced, has or had peers | nobody |
//!
//! Another `--initial-cluster-token` than the caller's asks for a new cluster, so then only the ID
//! counts. The IDs alone would not show it: they also differ after a restore with another token.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::env::task::sleep;
use engine::error::Error;
use engine::group::Timing;
use engine::group::types::Peer;
use engine::ids::MemberId;
use engine::node::cluster::markers::{REJOIN_ADVICE, SPLIT_ADVICE};

use super::callers::{Caller, Callers};
use super::redial::RETRY;
use super::{introduction, join};
use crate::Core;
use crate::config::{Config, Url};
use crate::fatal::Exit;
use crate::tls::Tls;

/// A former member counts as running for this long after its last call.
const CALL_COUNTS_FOR: Duration = Duration::from_secs(10);

/// Limit on the remembered callers, whose IDs anybody can make up.
const CALLERS_MAX: usize = 64;

/// How long it takes until every running peer has called. If this host was down, a peer may be
/// waiting for TCP to retransmit its SYN, which takes a second.
pub fn call_interval(timing: Timing, may_have_been_down: bool) -> Duration {
    let retries = 3 * RETRY.max(Duration::from_millis(timing.heartbeat_ms));
    retries + Duration::from_secs(u64::from(may_have_been_down))
}

/// Listens for callers before a new single-member cluster is created.
///
/// # Errors
/// Another cluster expects this member.
pub fn check_nobody_calls(
    config: &Config,
    tls: Option<&Arc<Tls>>,
    timing: Timing,
) -> Result<(), Exit> {
    let is_remote = |url: &Url| url.bind_addr().is_ok_and(|it| !it.ip().is_loopback());
    let is_remote = config.flags.listen_peer_urls.iter().any(is_remote);
    let token = introduction::token_digest(config);
    let is_for_us = |it: &Caller| {
        it.hello.to == config.member_id || join::expects(it, config) && !it.has_other_token(token)
    };
    let callers = Callers::listen(config, tls);
    match callers.find(call_interval(timing, is_remote), is_for_us) {
        None => Ok(()),
        Some(caller) => Err(Exit::IdentityMismatch(format!(
            "{}, but {} has no data and the flags would bootstrap a second cluster; check that its \
             volume is mounted, or rejoin with --initial-cluster-state existing",
            describe(&caller),
            config.data_dir.display()
        ))),
    }
}

/// Core 0, before the first election: gives the former peers of a member that was restored alone
/// `limit` to call. Does not return if they stop it.
pub async fn wait_if_restored(core: &Core, limit: Duration) {
    if !core.cluster.has_never_had_peers() || !core.cluster.is_newly_restored() {
        return;
    }
    sleep(limit).await;
    if core.context().stopped().is_some() {
        pending::<()>().await;
    }
    core.cluster.mark_restored().await;
}

fn describe(caller: &Caller) -> String {
    let (hello, from) = (&caller.hello, caller.members.peers.get(&caller.hello.from));
    let from = from.cloned().unwrap_or_default();
    format!(
        "member {:x} ({} at {}) connected and expects this node to be member {:x} of cluster {:x}",
        hello.from,
        from.name,
        from.peer_urls.join(","),
        hello.to,
        hello.cluster
    )
}

/// Judges the refused callers of a running member. Core 0 only.
pub struct SplitGuard {
    token: u64,
    /// When each former member last called.
    calls: RefCell<BTreeMap<MemberId, Instant>>,
}

impl SplitGuard {
    pub fn new(token: u64) -> Self {
        let calls = RefCell::default();
        Self { token, calls }
    }

    /// Whether a refused caller could stop this member, so that its membership is needed.
    pub fn is_interested(core: &Core) -> bool {
        core.context().core.0 == 0
            && (core.cluster.has_never_had_peers() || core.cluster.is_founding())
    }

    /// Stops the node if `caller` shows that it belongs to another cluster.
    pub async fn judge(&self, core: &Core, caller: &Caller) {
        let (about, hello) = (core.about(), &caller.hello);
        let has_own_id = hello.to == about.member;
        // IDs differ from what the flags give after `member add`, or a restore with another token.
        let is_namesake = caller.expected().is_some_and(|it: &Peer| {
            let shares_url = it
                .peer_urls
                .iter()
                .any(|it| about.peer.peer_urls.contains(it));
            it.has_served() && it.name == about.peer.name && shares_url
        });
        let is_namesake = is_namesake && (has_own_id || !caller.has_other_token(self.token));
        let is_for_us = has_own_id || is_namesake;
        let stop = |advice: &str| {
            let why = format!("{}: {advice}", describe(caller));
            core.context().stop(&Error::Identity(why));
        };
        if !core.cluster.has_never_had_peers() {
            if core.cluster.is_founding() && is_namesake && hello.cluster != about.cluster {
                stop(&format!("this member has lost its data; {REJOIN_ADVICE}"));
            }
        } else if core.cluster.is_newly_restored() {
            if is_for_us && self.is_quorum_calling(caller) {
                stop(&format!(
                    "this member was restored alone, but its former cluster is still running; to \
                     keep the restored data, stop the other members permanently and restart; \
                     {REJOIN_ADVICE}"
                ));
            }
        } else if hello.from != about.member {
            let is_split = match core.cluster.was_restored().await {
                true => is_for_us && self.is_quorum_calling(caller),
                false => is_for_us,
            };
            if is_split {
                core.cluster.mark_split().await;
                stop(SPLIT_ADVICE);
            }
        }
    }

    /// Records a call, and returns whether a majority of the caller's voters has called lately.
    fn is_quorum_calling(&self, caller: &Caller) -> bool {
        let mut calls = self.calls.borrow_mut();
        calls.retain(|_, at| at.elapsed() < CALL_COUNTS_FOR);
        let from = caller.hello.from;
        if calls.len() < CALLERS_MAX && calls.insert(from, Instant::now()).is_none() {
            let peer = caller.members.peers.get(&from).cloned().unwrap_or_default();
            tracing::warn!(
                member = format!("{from:x}"),
                name = peer.name,
                peer_urls = peer.peer_urls.join(","),
                remedy = "stop that member",
                "a member of the pre-restore cluster is still running"
            );
        }
        let voters = caller.members.last_voters();
        voters.iter().filter(|id| calls.contains_key(id)).count() > voters.len() / 2
    }
}
