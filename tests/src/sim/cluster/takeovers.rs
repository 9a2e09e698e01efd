//! Deposes the leader in a random way, and strikes one part of a member between the successor's
//! election and its last fence. Clients read at every core meanwhile.

use super::Cluster;
use crate::sim::coverage::Rare;
use crate::sim::member::Member;
use crate::sim::tasks::now;

pub(super) fn strike(cluster: &Cluster) -> Result<(), String> {
    let Some(leader) = cluster.sole_leader() else {
        return Ok(());
    };
    let deposed_at = now();
    let is_transfer = cluster.fate.borrow_mut().one_in(6);
    if is_transfer {
        cluster.move_leader();
    } else {
        depose(cluster, leader);
    }
    let successor = || {
        cluster
            .members()
            .find(|it| it.id != leader.id && reigns(it))
    };
    cluster.pass_until(2 * cluster.election_timeout(), || successor().is_some())?;
    if let Some(successor) = successor() {
        let is_early = now() - deposed_at < cluster.election_timeout() / 2;
        cluster
            .book
            .reach_if(is_early && !is_transfer, Rare::EarlyElection);
        if cluster.fate.borrow_mut().one_in(2) {
            cluster.pass_up_to(4 + 4 * cluster.commit_time().as_millis().min(100) as u64)?;
        }
        cluster
            .book
            .reach_if(!successor.leads(), Rare::StruckTakeover);
        cluster.executor.resume();
        hinder(cluster, successor);
    }
    for most_ms in [20, 100] {
        cluster.pass_up_to(most_ms)?;
        // What one member shows, the next read must have.
        read_everywhere(cluster, true);
        cluster.pass_up_to(2)?;
        read_everywhere(cluster, false);
    }
    cluster.pass_up_to(1000)?;
    cluster.resume_hosts();
    Ok(())
}

fn depose(cluster: &Cluster, leader: &Member) {
    let kind = cluster.fate.borrow_mut().below(5);
    match kind {
        0 => cluster.crash(leader, false),
        1 | 2 => {
            let others = cluster.members().filter(|it| it.id != leader.id);
            others.for_each(|other| cluster.refuse_connections(leader, other, 0));
        }
        3 => stall_core(cluster, leader, 0),
        _ => {}
    }
    if kind > 2 {
        cluster.executor.pause(leader.life.get());
    }
}

fn hinder(cluster: &Cluster, successor: &Member) {
    let any = cluster.any_member();
    let member = cluster.fate.borrow_mut().pick(&[successor, successor, any]);
    let core = cluster.any_core(member);
    let kind = cluster.fate.borrow_mut().below(6);
    match (kind, cluster.any_other(member)) {
        (0, _) if member.life.get() != 0 => cluster.crash(member, false),
        (1, _) => cluster.hang_disk(member),
        (2, Some(other)) => cluster.stall_any_connection(member, other),
        (3, _) => cluster.stop_core(member, core),
        _ => stall_core(cluster, member, core),
    }
}

fn stall_core(cluster: &Cluster, member: &Member, core: usize) {
    cluster.stall_connections_of(member, core, false);
    cluster.stall_connections_of(member, core, true);
}

pub(super) fn read_everywhere(cluster: &Cluster, serializable: bool) {
    for member in cluster.members() {
        for core in 0..member.core_count() {
            cluster.send_get(member, core, serializable);
        }
    }
}

fn reigns(member: &Member) -> bool {
    let servers = member.servers.borrow();
    servers
        .first()
        .is_some_and(|it| it.core.context().status.reign().is_some())
}
