//! The node itself, locks and elections, a mirror and a snapshot.

use testkit::peer;
use testkit::target::Target;
use testkit::wait;
use tests::snapshots;

use super::{Ctl, LIMIT};

pub fn endpoints(ctl: &Ctl) {
    assert!(ctl.output(&["endpoint", "health"], "").status.success());
    let status = ctl.json(&["endpoint", "status"]);
    let status = &status[0]["Status"];
    let version = status["version"].as_str().unwrap_or("none");
    assert!(version.starts_with("3."), "{version}");
    assert_eq!(status["leader"], status["header"]["member_id"]);
    assert!(status["dbSize"].as_u64() > Some(0), "{status}");
    assert!(status["raftIndex"].as_u64() > Some(0), "{status}");
    let before = ctl.json(&["endpoint", "hashkv"]);
    ctl.ok(&["put", "k", "1"]);
    let after = ctl.json(&["endpoint", "hashkv"]);
    assert_ne!(before[0]["HashKV"]["hash"], after[0]["HashKV"]["hash"]);
    let table = ctl.ok(&["endpoint", "status", "-w", "table"]);
    assert!(
        table.contains("IS LEADER") && table.contains("true"),
        "{table}"
    );
    assert!(
        ctl.output(&["endpoint", "health", "--cluster"], "")
            .status
            .success()
    );
}

pub fn maintenance(ctl: &Ctl) {
    ctl.ok(&["put", "k", "1"]);
    assert_eq!(ctl.ok(&["alarm", "list"]), "");
    assert_eq!(ctl.ok(&["alarm", "disarm"]), "");
    assert!(
        ctl.ok(&["defrag"])
            .starts_with("Finished defragmenting etcd member[")
    );
    assert_eq!(ctl.values(&["k"]), ["1"]);
}

pub fn locks(ctl: &Ctl) {
    assert_eq!(ctl.ok(&["lock", "l", "echo", "inside"]), "inside\n");
    let mut first = ctl.start(&["lock", "l"], "first");
    first.wait_for_line("l/", 0, LIMIT).unwrap();
    let mut second = ctl.start(&["lock", "l"], "second");
    // Waiters queue by create revision; the second has its key but not the lock.
    wait::until(|| ctl.json(&["get", "l/", "--prefix"])["count"] == 2);
    assert_eq!(second.log_text(), "");
    first.stop(LIMIT).unwrap();
    second.wait_for_line("l/", 0, LIMIT).unwrap();
}

pub fn elections(ctl: &Ctl) {
    let mut leader = ctl.start(&["elect", "e", "one"], "leader");
    leader.wait_for_line("one", 0, LIMIT).unwrap();
    let mut observer = ctl.start(&["elect", "-l", "e"], "observer");
    observer.wait_for_line("one", 0, LIMIT).unwrap();
    let mut next = ctl.start(&["elect", "e", "two"], "next");
    wait::until(|| ctl.json(&["get", "e/", "--prefix"])["count"] == 2);
    assert_eq!(next.log_text(), "");
    leader.stop(LIMIT).unwrap();
    next.wait_for_line("two", 0, LIMIT).unwrap();
    observer.wait_for_line("two", 0, LIMIT).unwrap();
}

pub fn mirror(ctl: &Ctl) {
    let other = Target::start(ctl.target.kind.clone(), &[]).unwrap();
    let there = Ctl {
        tool: ctl.tool.clone(),
        target: &other,
    };
    ctl.ok(&["put", "m1", "before"]);
    let end = other.endpoint();
    let end = end.trim_start_matches("http://");
    let args = ["make-mirror", "--prefix", "m", "--dest-prefix", "c", end];
    let mut running = ctl.start(&args, "mirror");
    let mut watch = there.start(&["watch", "--prefix", "c", "--rev", "1"], "mirrored");
    watch.wait_for_line("c1\nbefore", 0, LIMIT).unwrap();
    ctl.ok(&["put", "m2", "live"]);
    watch.wait_for_line("c2\nlive", 0, LIMIT).unwrap();
    ctl.ok(&["del", "m1"]);
    watch.wait_for_line("DELETE\nc1", 0, LIMIT).unwrap();
    assert!(
        running.try_wait().unwrap().is_none(),
        "{}",
        running.log_text()
    );
}

pub fn members(ctl: &Ctl) {
    let list = ctl.ok(&["member", "list"]);
    assert!(list.contains(", started, m1, http://127.0.0.1:"), "{list}");
    let json = ctl.json(&["member", "list"]);
    assert_eq!(json["members"].as_array().unwrap().len(), 1);
    assert_eq!(json["members"][0]["clientURLs"][0], ctl.target.endpoint());
    let peer = json["members"][0]["peerURLs"][0].as_str().unwrap();
    let id = format!("{:x}", json["members"][0]["ID"].as_u64().unwrap());
    let add = ["member", "add", "other", "--peer-urls", peer];
    assert!(ctl.fails(&add).contains("Peer URLs already exists"));
    let urls = "http://127.0.0.1:1,http://127.0.0.1:2";
    let said = ctl.ok(&["member", "update", &id, "--peer-urls", urls]);
    assert!(said.contains(&format!("Member {id:>16} updated")), "{said}");
    let list = ctl.ok(&["member", "list"]);
    assert!(list.contains(&format!(", m1, {urls}, http")), "{list}");
    let nobody = ["member", "update", "1", "--peer-urls", peer];
    assert!(ctl.fails(&nobody).contains("member not found"));
    let last = ctl.fails(&["member", "remove", &id]);
    assert!(last.contains("not enough started members"), "{last}");
}

pub fn snapshot_save_and_status(ctl: &Ctl) {
    ctl.ok(&["put", "k", "1"]);
    let file = ctl.target.home().join("copy.db");
    let file = file.to_str().unwrap();
    // etcdctl verifies the trailing checksum.
    ctl.ok(&["snapshot", "save", file]);
    // etcdctl 3.6 removed `snapshot status`.
    let tool = match ctl.ok(&["snapshot", "--help"]).contains("status") {
        true => ctl.tool.path.clone(),
        false => peer::reference("etcdutl").path,
    };
    let args = ["snapshot", "status", file, "-w", "json"];
    let status = snapshots::said(snapshots::command(&tool, &args)).unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["revision"], 2, "{status}");
}
