//! Runs one row under one load, on a cluster of its own.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use server::rpc::Method;
use testkit::client::pb;
use testkit::random::mix;
use tests::differ::text;
use tests::sim::grpc::path;
use tests::sim::tasks::now;

use crate::client::{Answer, Client, Request};
use crate::cluster::{Cluster, Counts};
use crate::row::{Flag, Row, Rows, Template, Values};

#[derive(Clone, Copy, PartialEq)]
pub struct Load {
    pub is_at_follower: bool,
    pub calls: usize,
    /// Items, or 0 if the row has none.
    pub n: usize,
    pub round_trip_ms: u64,
    /// Calls in each round trip, over a connection to each core. With `None` all are sent at once
    /// to core 1, which lacks the node's services.
    pub rate: Option<f64>,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_at_follower {
            "follower"
        } else {
            "leader"
        };
        match (self.rate, self.n) {
            (Some(rate), _) => write!(f, "{place}, {rate} per {} ms", self.round_trip_ms),
            (None, 0) => write!(f, "{place}, {}", self.calls),
            (None, n) => write!(f, "{place}, {}, n={n}", self.calls),
        }
    }
}

impl Load {
    fn round_trip(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms)
    }

    /// Gives each request a random time within its own interval.
    fn schedule(&self, requests: Vec<Bytes>, seed: u64) -> Vec<Request> {
        let interval = self
            .rate
            .map_or(Duration::ZERO, |rate| self.round_trip().div_f64(rate));
        let at = |index: u64| index as f64 + (mix(seed << 32 | index) % 1000) as f64 / 2000.0;
        (0..)
            .map(|index| now() + interval.mul_f64(at(index)))
            .zip(requests)
            .collect()
    }
}

#[derive(Clone, Copy)]
pub struct Cost {
    /// The latency in round trips: of the slowest call, or at a rate the mean.
    pub trips: f64,
    pub counts: Counts,
}

pub fn measure(rows: &Rows, row: &Row, load: Load) -> Cost {
    let cluster = Cluster::new(load.round_trip(), !row.flags.contains(&Flag::Uncached));
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let member = if load.is_at_follower {
        follower
    } else {
        leader
    };
    let mut values = Values {
        n: load.n,
        follower,
        member: 0,
        revisions: vec![1],
    };
    if row.is_filled() {
        cluster.fill(load.n);
    }
    let mut clients = vec![cluster.connect(member, 1)];
    clients.extend(load.rate.map(|_| cluster.connect(member, 0)));
    let login = row.user.iter().flat_map(|user| &rows.users[user]);
    for step in row.before.iter().chain(login) {
        prepare(&cluster, &mut clients[0], step, load.calls, &mut values);
    }
    if row.flags.contains(&Flag::StartsMember) {
        values.member = cluster.add_learner();
    }
    let with_n = |text: &String| text.replace("$n", &load.n.to_string());
    clients[0].events = row
        .events
        .as_ref()
        .map_or(0, |it| with_n(it).parse().unwrap());
    let beside = row
        .beside
        .as_ref()
        .map(|it| (it, cluster.connect(leader, 0)));
    cluster.pass_heartbeat();
    cluster.take_counts();

    let requests = load.schedule(row.call.requests(load.calls, &values), 1);
    let mut sent = Vec::new();
    for (first, client) in clients.iter().enumerate() {
        let share = requests.iter().skip(first).step_by(clients.len());
        sent.push(
            client
                .clone()
                .send(row.call.method, share.cloned().collect()),
        );
    }
    if let Some((other, client)) = beside {
        let requests = load.schedule(other.requests(load.calls, &values), 2);
        sent.push(client.send(other.method, requests));
    }
    let mut answers = Vec::from_iter(cluster.run(join_all(sent)).into_iter().flatten());
    cluster.settle();
    let counts = cluster.take_counts();

    for error in answers.iter().filter_map(|it| it.result.as_ref().err()) {
        assert!(
            row.refusal.as_ref().is_some_and(|it| error.contains(it)),
            "{error}"
        );
    }
    answers.truncate(requests.len());
    if let Some(expected) = row.expect.as_ref().map(with_n) {
        let text = |answer: &Answer| match &answer.result {
            Ok(message) => text::answer(&path(row.call.method), message),
            Err(error) => error.clone(),
        };
        let is_found = answers.iter().any(|it| text(it).contains(&expected));
        assert!(is_found, "no {expected} in {:.500}", text(&answers[0]));
    }
    let trips = answers
        .iter()
        .map(|it| it.latency.div_duration_f64(load.round_trip()));
    let trips = match load.rate {
        Some(_) => trips.sum::<f64>() / answers.len() as f64,
        None => trips.fold(0.0, f64::max),
    };
    Cost { trips, counts }
}

/// Sends the requests of a step that is not measured, and notes what later ones need.
fn prepare(
    cluster: &Cluster,
    client: &mut Client,
    step: &Template,
    calls: usize,
    values: &mut Values,
) {
    let calls = if step.is_for_each_call() { calls } else { 1 };
    let requests = step.requests(calls, values);
    values.revisions.clear();
    // More at once would be refused as too many.
    for requests in requests.chunks(1000) {
        let requests = requests.iter().map(|it| (now(), it.clone())).collect();
        for answer in cluster.run(client.clone().send(step.method, requests)) {
            let message = &answer.result.expect("a step of `before` succeeds")[..];
            // This message has only the header, with which every response begins.
            let header = pb::CompactionResponse::decode(message).unwrap().header;
            values.revisions.push(header.unwrap_or_default().revision);
            match step.method {
                Method::Authenticate => {
                    client.token = Some(pb::AuthenticateResponse::decode(message).unwrap().token);
                }
                Method::MemberAdd => {
                    let added = pb::MemberAddResponse::decode(message).unwrap();
                    values.member = added.member.unwrap().id;
                }
                _ => {}
            }
        }
    }
}
