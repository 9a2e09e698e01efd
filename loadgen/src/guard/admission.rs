//! Decides, before anything is written, whether a run may use a store.

use std::time::Duration;

use super::keys::{self, Content};
use super::quota::{self, Limits, Usage};
use super::servers::Servers;
use super::{COMPACT_KEY, Notes, Safety, Scope};
use crate::client::{Options, Status};
use crate::report::number;

/// How long a server that has connected may take to report its status.
const STATUS_LIMIT: Duration = Duration::from_secs(20);

pub struct Admitted {
    pub limits: Limits,
    pub usage: Usage,
    /// Whether the store holds keys that no command generates, or cannot be seen whole.
    pub is_shared: bool,
    /// Whether an earlier run's keys are to be deleted first.
    pub must_wipe: bool,
}

/// Inspects the store. The error says why the run would harm it, and what to do.
pub async fn admit(
    servers: &Servers,
    options: &Options,
    safety: &Safety,
    scope: &mut Scope,
    notes: &mut Notes,
) -> Result<Admitted, String> {
    let (usage, quota) = space(servers, options, safety, notes).await?;
    let is_shared = is_shared(servers, scope).await?;
    let mut leftover = None;
    for prefix in &scope.reserved {
        let content = keys::survey(servers, prefix).await;
        match content.map_err(|status| format!("cannot list {prefix}: {status}"))? {
            Content::Empty => {}
            Content::Generated => leftover = leftover.or(Some(prefix)),
            Content::Foreign(key) => {
                return Err(format!(
                    "the server has keys below {prefix} that stoa-loadgen did not write, such as \
                     {:?}, and a run would harm them; use another server (--wipe deletes only \
                     stoa-loadgen's own keys)",
                    String::from_utf8_lossy(&key)
                ));
            }
        }
    }
    if let Some(part) = scope.part.as_ref().filter(|_| leftover.is_some()) {
        // The other generators' keys are expected.
        let own = keys::survey(servers, &part.prefix).await;
        leftover = (!matches!(own, Ok(Content::Empty))).then_some(&part.prefix);
    }
    if is_shared && scope.compacts {
        return Err(
            "the server holds other keys, whose history this run's compactions would \
                    discard; use an empty server, or give --compact-every 0s"
                .to_owned(),
        );
    }
    let may_share = safety.keep_keys && !scope.needs_empty;
    if let Some(prefix) = leftover.filter(|_| !safety.wipe && !may_share) {
        return Err(format!(
            "the server has keys below {prefix} from another run of stoa-loadgen; if that run is \
             over, give --wipe to delete them"
        ));
    }
    if usage.has_alarm {
        return Err(
            "the server has a NOSPACE alarm and takes no writes; compact and defragment \
                    it, then run etcdctl alarm disarm"
                .to_owned(),
        );
    }
    let limits = Limits::new(quota, usage.bytes, is_shared);
    if usage.bytes >= limits.stop {
        return Err(format!(
            "the store takes {} of its quota of {}, which leaves too little room for a run; \
             compact and defragment it, or raise the server's --quota-backend-bytes",
            number::bytes(usage.bytes),
            number::bytes(quota)
        ));
    }
    Ok(Admitted {
        limits,
        usage,
        is_shared,
        must_wipe: leftover.is_some() && safety.wipe,
    })
}

/// Whether the store has keys outside `scope`. Then the key of compactions leaves the scope: the
/// run makes none, and it may be a real cluster's.
async fn is_shared(servers: &Servers, scope: &mut Scope) -> Result<bool, String> {
    let is_shared = match keys::exists_outside(servers, &scope.reserved).await {
        Err(status) if status.code == Status::PERMISSION_DENIED => true,
        found => found.map_err(|status| status.to_string())?,
    };
    if is_shared {
        scope.reserved.retain(|prefix| prefix != COMPACT_KEY);
    }
    Ok(is_shared)
}

/// The store's usage and the lowest quota of its members.
async fn space(
    servers: &Servers,
    options: &Options,
    safety: &Safety,
    notes: &mut Notes,
) -> Result<(Usage, u64), String> {
    let given = safety.quota_backend_bytes.and_then(quota::bytes);
    let statuses = servers.statuses(options.dial_limit() + STATUS_LIMIT).await;
    let Some(usage) = Usage::of(statuses.iter().flatten()) else {
        let error = statuses.into_iter().find_map(Result::err);
        return match error.ok_or("no endpoint was given")? {
            status if status.code != Status::PERMISSION_DENIED => Err(status.to_string()),
            _ if given == Some(quota::UNLIMITED) => Ok((Usage::default(), quota::UNLIMITED)),
            status => Err(format!(
                "cannot read the store's size ({status}); use a user who may, or give \
                 --quota-backend-bytes=-1 to run without watching the quota"
            )),
        };
    };
    let headers = statuses.iter().flatten().filter_map(|s| s.header.as_ref());
    let mut clusters: Vec<u64> = headers.map(|header| header.cluster_id).collect();
    clusters.dedup();
    if clusters.len() > 1 {
        return Err("the endpoints belong to different clusters; give those of one".to_owned());
    }
    let mut quotas = Vec::from_iter(given);
    for (number, status) in statuses.iter().enumerate() {
        if let Ok(status) = status {
            quotas.extend(quota::reported(options, number, status).await);
        }
    }
    let quota = quotas.into_iter().min().unwrap_or_else(|| {
        notes.warn(
            "The server does not report its quota, so etcd's default of 2 GiB is assumed. Give \
             --quota-backend-bytes if it has another.",
        );
        quota::DEFAULT_BYTES
    });
    Ok((usage, quota))
}
