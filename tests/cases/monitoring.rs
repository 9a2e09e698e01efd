//! What an operator sees: metrics, alerts, the dashboard, the status page and slow request lines.
#![allow(clippy::unwrap_used)]

mod alerts;
mod metrics;
mod prometheus;
mod slow_requests;
mod status_page;

use std::process::Command;

use testkit::client::{Client, pb, run};
use testkit::target::Target;
use testkit::wait::until;

fn on<T>(target: &Target, calls: impl AsyncFnOnce(Client) -> T) -> T {
    run(async { calls(Client::connect(target.addr()).await.unwrap()).await })
}

/// Retries, since a busy machine may cause an election. Returns the revision.
fn put(target: &Target, key: &str, value: &str) -> i64 {
    let put = until(|| on(target, async |it| it.put_pair(key, value).await.ok()));
    put.header.unwrap().revision
}

fn raise(target: &Target, alarm: pb::AlarmType) {
    let request = pb::AlarmRequest {
        action: 1,
        member_id: 7,
        alarm: alarm.into(),
    };
    until(|| on(target, async |it| it.alarm(&request).await.ok()));
}

/// The output of curl, which is empty if the request failed.
fn curl(url: &str, options: &[&str]) -> String {
    let mut command = Command::new("curl");
    command
        .args(["-s", "--noproxy", "*", "--max-time", "180", url])
        .args(options);
    String::from_utf8(command.output().expect("install curl").stdout).unwrap()
}
