//! Unpacks an archive from `tests/kept`, and compares its members with its `expected.json`.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testkit::client::{Client, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::done;
use testkit::target::{Kind, Launch, Target};
use tests::history::replay;

/// Response fields that do not depend on the data. `error` repeats `message` in etcd 3.5's gateway.
const VOLATILE: [&str; 4] = ["header", "TTL", "clientURLs", "error"];

pub fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("kept")
}

pub fn untar(name: &str, into: &Path) {
    let mut untar = Command::new("tar");
    untar.arg("-C").arg(into).arg("-xzf");
    done(untar.arg(dir().join(format!("{name}.tar.gz")))).unwrap();
}

pub struct Kept {
    /// Stopped at first. A separate WAL directory is `log` in a member's home.
    pub members: Vec<Target>,
    expected: Value,
    name: String,
}

impl Kept {
    pub fn unpack(name: &str) -> Self {
        Self::unpack_as(name, &Launch::default())
    }

    pub fn unpack_as(name: &str, launch: &Launch) -> Self {
        let unpacked = tempfile::tempdir_in(&launch.dir).unwrap();
        untar(name, unpacked.path());
        let expected = fs::read(unpacked.path().join("expected.json")).unwrap();
        let expected: Value = serde_json::from_slice(&expected).unwrap();
        let described = expected["members"].as_array().unwrap();
        let member = |about: &Value| {
            let mut target = Target::prepare_as(Kind::StoaByDefault, &[], launch.clone()).unwrap();
            let from = unpacked.path().join(about["name"].as_str().unwrap());
            fs::rename(from.join("data"), target.data_dir()).unwrap();
            let mut flags: Vec<String> = serde_json::from_value(about["flags"].clone()).unwrap();
            if about["has_wal_dir"] == true {
                let log = target.home().join("log");
                fs::rename(from.join("log"), &log).unwrap();
                flags.push(format!("--wal-dir={}", log.display()));
            }
            if described.len() > 1 {
                let url = about["peer_url"].as_str().unwrap();
                flags.push(format!("--listen-peer-urls={url}"));
            }
            target.set_extra(&flags.iter().map(String::as_str).collect::<Vec<_>>());
            target
        };
        Self {
            members: described.iter().map(member).collect(),
            name: name.to_owned(),
            expected,
        }
    }

    /// Checks that every member responds as the build that wrote the archive did.
    pub fn check(&self) {
        let (name, expected) = (&self.name, &self.expected);
        let revision = |field: &str| expected[field].as_i64().unwrap();
        for member in &self.members {
            // The first call is linearizable, so the member has caught up afterwards.
            for call in expected["calls"].as_array().unwrap() {
                let (route, request) = (call["route"].as_str().unwrap(), &call["request"]);
                let (found, wanted) = (post(member, route, request), call["response"].clone());
                let run_down = [&found, &wanted].map(has_run_down);
                assert_eq!(run_down[0], run_down[1], "{name}: {found}, not {wanted}");
                assert_eq!(lasting(found), lasting(wanted), "{name}: {route} {request}");
            }
            let header = &post(member, "kv/range", &serde_json::json!({"key": "AA=="}))["header"];
            let (now, then) = (header, &expected["header"]);
            assert_eq!(now["cluster_id"], then["cluster_id"], "{name}");
            if self.members.len() == 1 {
                assert_eq!(now["member_id"], then["member_id"], "{name}");
                assert_eq!(now["revision"], then["revision"], "{name}");
                let term = |it: &Value| it["raft_term"].as_str().unwrap().parse::<u64>().unwrap();
                assert!(term(now) >= term(then), "{name}: {now} after {then}");
            }
            let (from, to) = (revision("compacted") + 1, revision("revision"));
            run(async {
                let client = Client::connect(member.addr()).await.unwrap();
                let history = replay(&client, from, to, WAIT_TIMEOUT).await.unwrap();
                history.dense(from, history.last()).unwrap();
            });
        }
    }

    /// Clears the alarms, writes, and kills and restarts all members.
    pub fn check_that_writes_last(&mut self) {
        let first = &self.members[0];
        let alarms = post(first, "maintenance/alarm", &serde_json::json!({}));
        for mut alarm in alarms["alarms"].as_array().cloned().unwrap_or_default() {
            alarm["action"] = "DEACTIVATE".into();
            post(first, "maintenance/alarm", &alarm);
        }
        run(async {
            let client = Client::connect(first.addr()).await.unwrap();
            client.put_pair("new", "1").await.unwrap();
        });
        Target::restart_all(&mut self.members).unwrap();
        for member in &self.members {
            run(async {
                let client = Client::connect(member.addr()).await.unwrap();
                assert_eq!(client.get("new", "").await.unwrap().count, 1);
            });
        }
    }
}

fn post(target: &Target, route: &str, request: &Value) -> Value {
    let (mut stream, body) = (
        TcpStream::connect(target.addr()).unwrap(),
        request.to_string(),
    );
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let head = format!("POST /v3/{route} HTTP/1.0\r\nHost: {}", target.addr());
    let whole = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(whole.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Whether a response tells of a lease that goes on from a checkpoint, not from its full TTL.
fn has_run_down(response: &Value) -> bool {
    let seconds = |field: &str| response[field].as_str()?.parse::<i64>().ok();
    let both = seconds("grantedTTL").zip(seconds("TTL"));
    both.is_some_and(|(granted, left)| granted - left >= 300)
}

/// Removes the volatile fields and sorts the lists that have no defined order.
fn lasting(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let kept = fields.filter(|(name, _)| !VOLATILE.contains(&name.as_str()));
            let field = |(name, value): (String, Value)| {
                let mut value = lasting(value);
                if let Some(list) = value.as_array_mut().filter(|_| name != "kvs") {
                    list.sort_by_key(Value::to_string);
                }
                (name, value)
            };
            Value::Object(kept.map(field).collect())
        }
        Value::Array(items) => items.into_iter().map(lasting).collect(),
        plain => plain,
    }
}
