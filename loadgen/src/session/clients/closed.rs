//! The clients of one connection in a closed loop, in one task. A task for each would take most of
//! the generator's time, since a thousand of them do not fit the CPU's cache.
//!
//! The clock is read once for all responses that have come together. That is after the last of them
//! was received and before the first new request is made, so no latency is shortened.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{Caller, Clients, Current, Source};
use crate::client::{Pipeline, Slot};

/// Runs `clients` until the load ends. `current` has a cell for each.
pub(super) async fn run<S: Source>(
    all: &Clients<S>,
    slot: &Slot,
    clients: Vec<S::Client>,
    current: &Current,
) {
    let mut pipeline = Pipeline::new(clients.len(), slot.gate());
    let mut free = Vec::from_iter(0..clients.len());
    // A client is away while it makes an operation by itself, as when it must reconnect.
    let mut clients = Vec::from_iter(clients.into_iter().map(Some));
    let mut away = FuturesUnordered::new();
    let (mut now, mut in_flight, mut ended) = (Instant::now(), 0, Vec::new());
    let (mut frame, mut succeeded) = (Vec::new(), Vec::new());
    loop {
        let is_running = now < all.timetable.end() && !all.stopping.get();
        let channel = slot.usable();
        for place in free.drain(..).filter(|_| is_running) {
            let client = clients[place].as_mut().expect("a free client is here");
            if let Some(channel) = channel.as_ref().filter(|it| it.has_room())
                && let Some(path) = client.request(now, &mut frame)
                && pipeline.try_call(place, channel, path, &mut frame)
            {
                current[place].set(Some(now));
                in_flight += 1;
            } else if let Some(mut client) = clients[place].take() {
                away.push(async move {
                    all.make(&mut client, now, &current[place]).await;
                    (place, client)
                });
            }
        }
        drop(channel);
        if in_flight == 0 && away.is_empty() {
            return;
        }
        poll_fn(|cx| {
            while let Poll::Ready(Some((place, client))) = away.poll_next_unpin(cx) {
                clients[place] = Some(client);
                free.push(place);
            }
            match pipeline.poll_ended(&mut ended, cx) {
                Poll::Pending if free.is_empty() => Poll::Pending,
                _ => Poll::Ready(()),
            }
        })
        .await;
        now = Instant::now();
        for place in ended.drain(..) {
            let client = clients[place].as_mut().expect("it waits here");
            let due = current[place].take().expect("it has an operation");
            match pipeline.answer(place, |start| client.answered(start)) {
                Ok(Ok(name)) => succeeded.push((due, name)),
                Ok(Err(status)) | Err(status) => all.record.failed(&status, due, 1),
            }
            in_flight -= 1;
            free.push(place);
        }
        for alike in succeeded.chunk_by(PartialEq::eq) {
            let (due, name) = alike[0];
            all.record.all_took(name, alike.len() as u64, due, now);
        }
        succeeded.clear();
        // Operations that never wait must not starve the connection's task.
        tokio::task::coop::consume_budget().await;
    }
}
