//! Clients ask for more than a member's memory holds, and read none of it.

use engine::memory::Pressure;
use prost::Message;
use server::rpc::Method;

use super::*;
use crate::sim::store::Store;
use crate::sim::wire;

const MEMORY_BYTES: u64 = 24 << 20;
const VALUES: usize = 40;
const VALUE_BYTES: usize = 30_000;
const CLIENTS: usize = 40;

#[test]
fn unread_responses_take_memory_but_never_all_of_it() {
    let cluster = without_observer(1, 0, |_| ());
    cluster
        .members()
        .for_each(|it| it.memory_bytes.set(Some(MEMORY_BYTES)));
    cluster.start_all();
    let member = cluster.await_members().unwrap();
    let session = cluster.connect(member, 0).unwrap();
    let filled = spawn_in(OUTSIDE, async move {
        for number in 0..VALUES {
            let put = PutRequest {
                key: format!("u/{number}").into(),
                value: vec![1; VALUE_BYTES].into(),
                ..PutRequest::default()
            };
            session.put(&put).await.unwrap();
        }
    });
    cluster.drive("the puts", filled).unwrap();
    cluster.wait(5);
    let ledger = cluster.net.serving(member.id).unwrap()[0]
        .context()
        .memory
        .clone();
    let room_before = ledger.room();

    let sessions = Vec::from_iter((0..CLIENTS).map(|at| cluster.connect(member, at % 2).unwrap()));
    let opened = spawn_in(OUTSIDE, async move {
        let list = wire::range(&RangeRequest::all(KeyRange::From("u/".into()))).encode_to_vec();
        let mut calls = Vec::new();
        for session in sessions {
            calls.push((session.open(Method::KvRange, &list).await.unwrap(), session));
        }
        calls
    });
    let calls = cluster.drive("the lists", opened).unwrap();
    let least_room = Cell::new(room_before);
    let is_overdrawn = || {
        least_room.update(|least| least.min(ledger.room()));
        ledger.pressure() == Pressure::Overdrawn
    };
    assert_eq!(
        cluster.pass_until(Duration::from_secs(10), is_overdrawn),
        Ok(false)
    );
    let taken = room_before - least_room.get();
    assert!(taken > (2 * VALUES * VALUE_BYTES) as u64, "{taken} bytes");

    drop(calls);
    cluster.wait(5);
    assert_eq!(ledger.room(), room_before);
}
