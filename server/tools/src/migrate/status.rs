//! Reports which cluster takes writes, and where the migration stands.

use proto::etcdserverpb::AlarmType::{Corrupt, Nospace};

use super::error::{BEGIN_AGAIN, Error, HOW_TO_FINISH, Result};
use super::pair::Pair;

pub const CUT_OVER: &str = "Stoa takes writes and etcd refuses them; stop etcd, whose reads are \
                            now stale, and send its clients to Stoa";

pub async fn status(pair: &Pair) -> Result<()> {
    let show = |name: &str, revision: i64, takes: bool| {
        let verb = if takes { "takes" } else { "refuses" };
        let text = format!("{name}: revision {revision}, {verb} writes");
        pair.progress.step(&text);
    };
    // Either cluster is reported even if the other is down.
    let (state, own) = (pair.look().await, pair.stoa.revision());
    let state = state.inspect(|state| show("Stoa", own, !state.standby));
    let ask = async || {
        let (header, alarms) = (pair.etcd.header().await?, pair.etcd.alarms(Corrupt).await?);
        pair.check_distinct()?;
        let is_fenced = !alarms.is_empty() && pair.etcd.is_fenced().await?;
        Ok((header, alarms, pair.etcd.alarms(Nospace).await?, is_fenced))
    };
    let (etcd, alarms, full, is_fenced) = pair.retry(ask).await?;
    show("etcd", etcd.revision, !is_fenced);
    report_no_space(pair, &full);
    let state = state?;
    let is_lost = pair.etcd.remote.is_compacted(own).await == Ok(true);
    let is_frozen = alarms.iter().chain(&full).any(|id| pair.stoa.owns(*id));
    pair.progress.step(&match (state.standby, is_frozen) {
        (false, true) if is_fenced => CUT_OVER.to_owned(),
        (false, true) => Error::BothWritable.to_string(),
        (false, false) => "Stoa is not a standby, and the two clusters are independent".to_owned(),
        _ if ![0, etcd.cluster_id].contains(&state.source) => {
            format!("the standby follows another cluster, {:x}", state.source)
        }
        _ if is_frozen || state.cutting != 0 => {
            format!("a cut has begun; if it was killed, {HOW_TO_FINISH}")
        }
        _ if is_lost => format!(
            "the standby cannot catch up unless `start` or `follow` still has the changes that \
             etcd has compacted; otherwise {BEGIN_AGAIN}"
        ),
        _ => format!(
            "the standby is {} behind",
            client::plural(etcd.revision - own, "revision")
        ),
    });
    Ok(())
}

pub fn report_no_space(pair: &Pair, alarms: &[u64]) {
    if let Some(member) = alarms.iter().find(|id| !pair.stoa.owns(**id)) {
        let text = format!("etcd has a NOSPACE alarm for member {member:x}, which refuses puts");
        pair.progress.step(&text);
    }
}
