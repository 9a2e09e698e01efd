//! What the manual tells an operator to do about an alarm (docs/operate/recovery.md). Each remedy
//! has to end it.

use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::limits::WRITE_BYTES;
use engine::request::DeleteRequest;
use engine::request::origin::Warrant;
use server::rpc::Method;
use testkit::client::pb;
use testkit::client::pb::alarm_request::AlarmAction;

use super::Cluster;
use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::session::Session;
use crate::sim::tasks::spawn_in;
use crate::sim::workload::Request;

/// The prefix of the keys that may go. A hexadecimal number follows it.
pub(super) const UNNEEDED: &str = "b/";

/// How often the operator goes through the steps, and the pause in between.
const ROUNDS: u32 = 12;
const PAUSE: Duration = Duration::from_secs(10);

pub(super) fn raise_limits(cluster: &Cluster) {
    for member in &cluster.net.members {
        member.memory_bytes.set(None);
        member.volume_bytes.set(None);
        member.disk.borrow().set_capacity(u64::MAX);
        if let Some(cores) = cluster.net.running(member.id) {
            cores[0].context().memory.set_limit(u64::MAX, u64::MAX);
        }
    }
}

/// Deletes keys in parts, compacts, defragments full disks and disarms.
pub(super) fn delete_unneeded(cluster: &Cluster) -> Result<(), String> {
    until_cured(cluster, "deleting keys", |leader| {
        let send = |request| cluster.outcome_of(leader, request, PAUSE);
        // The engine splits a delete for segments of real size, so these parts must be small.
        for first in (0x10..=0xff).step_by(4) {
            let start = format!("{UNNEEDED}{first:x}");
            let end = format!("{UNNEEDED}{:x}~", first + 3);
            let range = KeyRange::Span(start.into(), end.into());
            if send(Request::Delete(DeleteRequest {
                range,
                prev_kv: false,
                warrant: Warrant::default(),
            }))? == Err(Error::Timeout)
            {
                break;
            }
        }
        // The revision to compact at is the last that the observer has seen.
        cluster.pass(cluster.election_timeout())?;
        let _ = send(Request::Compact {
            share: 0,
            physical: true,
        })?;
        for member in cluster.members().filter(|it| has_full_disk(it)) {
            let freed = cluster.outcome_of(member, Request::Defragment, PAUSE)?;
            let is_past_help =
                freed == Err(Error::NoSpace) && has_outgrown_reserve(cluster, member);
            if is_past_help
                || !cluster.pass_until(PAUSE, || member.serves.get() && member.is_fit())?
            {
                replace_or_enlarge(cluster, member);
            }
        }
        Ok(())
    })
    .or_else(|failure| {
        let member = cluster
            .members()
            .find(|it| lacks_room_for_copy(cluster, it));
        replace_or_enlarge(cluster, member.ok_or(failure)?);
        until_cured(cluster, "room for a copy", |_| Ok(()))
    })
}

/// Whether it is behind, and the leader's data does not fit beside its own.
fn lacks_room_for_copy(cluster: &Cluster, member: &Member) -> bool {
    let bytes = |of: &Member, dir: &str| -> u64 {
        let files = of.disk.borrow().sizes().into_iter();
        files
            .filter(|it| it.0.starts_with(dir))
            .map(|it| it.1)
            .sum()
    };
    let copy = cluster
        .sole_leader()
        .map_or(0, |it| bytes(it, "pages/") + bytes(it, "checkpoint/"));
    !member.is_fit()
        && member
            .volume_bytes
            .get()
            .is_some_and(|all| bytes(member, "") + copy > all)
}

/// A follower stores what its leader has admitted, in its reserve if it has to.
fn has_outgrown_reserve(cluster: &Cluster, member: &Member) -> bool {
    let is_reserve =
        |(name, bytes): &(String, u64)| name == "RESERVE" && *bytes >= WRITE_BYTES as u64;
    cluster.members().count() > 1 && !member.disk.borrow().sizes().iter().any(is_reserve)
}

/// Deletes do not reach a member that has fallen behind with a full disk.
fn replace_or_enlarge(cluster: &Cluster, member: &Member) {
    if cluster.can_lose(member)
        && cluster
            .members()
            .all(|it| it.id == member.id || it.is_fit())
    {
        cluster.crash(member, false);
        cluster.replace_disk(member, 0);
    } else {
        raise_limits(cluster);
    }
}

/// For after the limits were raised.
pub(super) fn disarm(cluster: &Cluster) -> Result<(), String> {
    until_cured(cluster, "more room", |_| Ok(()))
}

fn until_cured(
    cluster: &Cluster,
    remedy: &str,
    apply: impl Fn(&Member) -> Result<(), String>,
) -> Result<(), String> {
    let deadline = PAUSE * cluster.settings.get().stretch();
    let is_well = |it: &Member| it.serves.get() && it.is_fit() && !has_full_disk(it);
    let mut put = Err(Error::NoLeader);
    for _ in 0..ROUNDS {
        cluster.start_all();
        if let Some(leader) = cluster.sole_leader() {
            apply(leader)?;
        }
        cluster.pass_until(deadline, || {
            cluster.members().all(is_well) && cluster.sole_leader().is_some()
        })?;
        if let Some(leader) = cluster.sole_leader()
            && let Some(session) = cluster.connect(leader, 0)
        {
            let _ = cluster.drive("disarming", spawn_in(OUTSIDE, disarm_all(session)))?;
            cluster.pass(2 * cluster.election_timeout())?;
            put = cluster.outcome_of(leader, cluster.put_to(0, 0), deadline)?;
            if put.is_ok() && cluster.members().all(is_well) {
                return Ok(());
            }
        }
    }
    Err(format!(
        "{remedy} does not help, and a put gets {put:?}\n{}",
        cluster.describe()
    ))
}

async fn disarm_all(mut session: Session) -> Result<(), Error> {
    session.deadline = PAUSE;
    let listed: pb::AlarmResponse = session.call(Method::Alarm, &()).await?;
    for pb::AlarmMember { member_id, alarm } in listed.alarms {
        let action = AlarmAction::Deactivate.into();
        session
            .call::<()>(
                Method::Alarm,
                &pb::AlarmRequest {
                    action,
                    member_id,
                    alarm,
                },
            )
            .await?;
    }
    Ok(())
}

fn has_full_disk(member: &Member) -> bool {
    member
        .servers
        .borrow()
        .iter()
        .any(|it| it.core.context().space.is_full())
}
