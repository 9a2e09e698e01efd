//! Keys, transactions, watches and leases.

use super::{Ctl, LIMIT};

pub fn put_and_get(ctl: &Ctl) {
    assert_eq!(ctl.ok(&["put", "a", "1"]), "OK\n");
    assert_eq!(ctl.ok(&["put", "a", "2", "--prev-kv"]), "OK\na\n1\n");
    assert_eq!(ctl.ok(&["get", "a"]), "a\n2\n");
    assert_eq!(ctl.ok(&["get", "none"]), "");
    assert_eq!(ctl.ok_with(&["put", "piped"], "from stdin"), "OK\n");
    assert_eq!(
        ctl.ok(&["get", "piped", "--print-value-only"]),
        "from stdin\n"
    );
    ctl.ok(&["put", "a", "--ignore-value"]);
    assert_eq!(ctl.values(&["a"]), ["2"]);
    let error = ctl.fails(&["put", "none", "--ignore-value"]);
    assert!(error.contains("etcdserver: key not found"), "{error}");
    assert!(
        ctl.fails(&["put", "a", "1", "--lease", "77"])
            .contains("requested lease not found")
    );
    assert_eq!(ctl.ok(&["get", "a", "--hex"]), "\\x61\n\\x32\n");
    let fields = ctl.ok(&["get", "a", "-w", "fields"]);
    for line in [
        "\"Key\" : \"a\"",
        "\"Value\" : \"2\"",
        "\"Version\" : 3",
        "\"Count\" : 1",
    ] {
        assert!(fields.contains(line), "{line} in {fields}");
    }
    let json = ctl.json(&["get", "a"]);
    assert_eq!(json["kvs"][0]["key"], "YQ==");
    assert_eq!(json["kvs"][0]["create_revision"], 2);
    assert_eq!(json["kvs"][0]["mod_revision"], 5);
    assert_eq!(json["header"]["revision"], 5);
    assert!(json["header"]["cluster_id"].as_u64().unwrap() > 0);
    // More than one frame and more than one page.
    let big = "x".repeat(1_000_000);
    ctl.ok_with(&["put", "big"], &big);
    assert_eq!(ctl.values(&["big"]), [big]);
    let error = ctl.output(&["put", "huge"], &"x".repeat(1_600_000));
    let error = String::from_utf8_lossy(&error.stderr).into_owned();
    assert!(
        error.contains("etcdserver: request is too large"),
        "{error}"
    );
}

pub fn get_options(ctl: &Ctl) {
    for (key, value) in [("k1", "a"), ("k2", "b"), ("k3", "c"), ("m", "d")] {
        ctl.ok(&["put", key, value]);
    }
    assert_eq!(ctl.values(&["k", "--prefix"]), ["a", "b", "c"]);
    assert_eq!(ctl.values(&["k2", "--from-key"]), ["b", "c", "d"]);
    assert_eq!(ctl.values(&["k1", "k3"]), ["a", "b"]);
    assert_eq!(ctl.values(&["", "--prefix", "--limit", "2"]), ["a", "b"]);
    assert_eq!(ctl.values(&["k1", "--rev", "2"]), ["a"]);
    assert_eq!(ctl.values(&["k2", "--rev", "2"]), [""; 0]);
    assert_eq!(
        ctl.ok(&["get", "k", "--prefix", "--keys-only"]),
        "k1\n\nk2\n\nk3\n\n"
    );
    // Not every etcdctl has it.
    if ctl.ok(&["get", "--help"]).contains("count-only") {
        let count = ctl.ok(&["get", "k", "--prefix", "--count-only", "-w", "fields"]);
        assert!(count.contains("\"Count\" : 3"), "{count}");
    }
    let json = ctl.json(&["get", "k", "--prefix", "--limit", "1"]);
    assert_eq!(
        (json["count"].as_i64(), json["more"].as_bool()),
        (Some(3), Some(true))
    );
    assert_eq!(ctl.values(&["k1", "--consistency", "s"]), ["a"]);
    assert_eq!(ctl.values(&["k1", "--consistency", "l"]), ["a"]);
    let error = ctl.fails(&["get", "k1", "--rev", "99"]);
    assert!(
        error.contains("mvcc: required revision is a future revision"),
        "{error}"
    );
}

pub fn sorts_and_filters(ctl: &Ctl) {
    for (key, value) in [("k1", "z"), ("k2", "y"), ("k3", "x"), ("k1", "m")] {
        ctl.ok(&["put", key, value]);
    }
    let sorted =
        |by: &str, order: &str| ctl.values(&["k", "--prefix", "--sort-by", by, "--order", order]);
    assert_eq!(sorted("KEY", "DESCEND"), ["x", "y", "m"]);
    assert_eq!(sorted("VALUE", "ASCEND"), ["m", "x", "y"]);
    assert_eq!(sorted("MODIFY", "DESCEND"), ["m", "x", "y"]);
    assert_eq!(sorted("CREATE", "ASCEND"), ["m", "y", "x"]);
    assert_eq!(sorted("VERSION", "DESCEND")[0], "m");
    let first = [
        "k",
        "--prefix",
        "--sort-by",
        "MODIFY",
        "--order",
        "DESCEND",
        "--limit",
        "1",
    ];
    assert_eq!(ctl.values(&first), ["m"]);
    // Not every etcdctl has the filters.
    if ctl.ok(&["get", "--help"]).contains("min-mod-rev") {
        assert_eq!(ctl.values(&["k", "--prefix", "--min-mod-rev", "5"]), ["m"]);
        assert_eq!(
            ctl.values(&["k", "--prefix", "--max-create-rev", "3"]),
            ["m", "y"]
        );
    }
}

pub fn deletes(ctl: &Ctl) {
    for key in ["a1", "a2", "b", "c", "d"] {
        ctl.ok(&["put", key, key]);
    }
    assert_eq!(ctl.ok(&["del", "none"]), "0\n");
    assert_eq!(ctl.ok(&["del", "a1", "--prev-kv"]), "1\na1\na1\n");
    assert_eq!(ctl.ok(&["del", "a", "--prefix"]), "1\n");
    assert_eq!(ctl.ok(&["del", "b", "c"]), "1\n");
    assert_eq!(ctl.ok(&["del", "c", "--from-key"]), "2\n");
    assert_eq!(ctl.ok(&["get", "", "--prefix"]), "");
}

pub fn transactions(ctl: &Ctl) {
    ctl.ok(&["put", "k", "1"]);
    let yes = "value(\"k\") = \"1\"\nmod(\"k\") > \"0\"\n\nput k 2\nget k\n\nput k 3\n\n";
    assert_eq!(ctl.ok_with(&["txn"], yes), "SUCCESS\n\nOK\n\nk\n2\n");
    let no = "version(\"k\") = \"9\"\n\nput k 4\n\ndel k\nget k\n\n";
    assert_eq!(ctl.ok_with(&["txn"], no), "FAILURE\n\n1\n\n");
    let json = ctl.json(&["get", "k"]);
    assert_eq!(json["header"]["revision"], 4);
    let twice = ctl.output(&["txn"], "\nput a 1\nput a 2\n\n\n");
    let error = String::from_utf8_lossy(&twice.stderr).into_owned();
    assert!(
        error.contains("etcdserver: duplicate key given in txn request"),
        "{error}"
    );
}

pub fn watches(ctl: &Ctl) {
    ctl.ok(&["put", "w1", "old"]);
    ctl.ok(&["put", "w1", "new"]);
    ctl.ok(&["del", "w1"]);
    let mut history = ctl.start(&["watch", "w1", "--rev", "2", "--prev-kv"], "history");
    history
        .wait_for_line("DELETE\nw1\nnew\nw1\n", 0, LIMIT)
        .unwrap();
    let text = history.log_text();
    let lines: Vec<&str> = text.lines().filter(|l| !l.is_empty()).collect();
    let all = "PUT w1 old PUT w1 old w1 new DELETE w1 new w1";
    assert_eq!(lines.join(" "), all);
    let mut live = ctl.start(
        &["watch", "--prefix", "w", "--rev", "5", "-w", "json"],
        "live",
    );
    ctl.ok(&["put", "other", "1"]);
    ctl.ok(&["put", "w2", "live"]);
    live.wait_for_line("\"mod_revision\":6", 0, LIMIT).unwrap();
    assert!(
        !live.log_text().contains("b3RoZXI="),
        "told of a key outside the range"
    );
    ctl.ok(&["compact", "5"]);
    let mut gone = ctl.start(&["watch", "w1", "--rev", "2"], "gone");
    gone.wait_for_line("required revision has been compacted", 0, LIMIT)
        .unwrap();
    let mut exec = ctl.start(&["watch", "w2", "--rev", "6", "--", "env"], "exec");
    exec.wait_for_line("ETCD_WATCH_VALUE=\"live\"", 0, LIMIT)
        .unwrap();
}

/// The lease id in `lease 694d… granted with TTL(…)`.
fn grant(ctl: &Ctl, ttl: &str) -> String {
    let text = ctl.ok(&["lease", "grant", ttl]);
    assert!(
        text.contains(&format!("granted with TTL({ttl}s)")),
        "{text}"
    );
    text.split_whitespace().nth(1).unwrap().to_owned()
}

pub fn leases(ctl: &Ctl) {
    let id = grant(ctl, "600");
    ctl.ok(&["put", "held", "1", "--lease", &id]);
    ctl.ok(&["put", "also", "1", "--lease", &id]);
    let left = ctl.ok(&["lease", "timetolive", &id, "--keys"]);
    assert!(
        left.contains("granted with TTL(600s), remaining("),
        "{left}"
    );
    // etcd lists the keys in arbitrary order.
    let keys = ["attached keys([also held])", "attached keys([held also])"];
    assert!(keys.iter().any(|k| left.contains(k)), "{left}");
    assert!(ctl.ok(&["lease", "list"]).contains(&id));
    let renewed = ctl.ok(&["lease", "keep-alive", "--once", &id]);
    assert_eq!(renewed, format!("lease {id} keepalived with TTL(600)\n"));
    ctl.ok(&["put", "also", "2", "--ignore-lease"]);
    assert_eq!(
        ctl.ok(&["lease", "revoke", &id]),
        format!("lease {id} revoked\n")
    );
    assert_eq!(ctl.ok(&["get", "", "--prefix"]), "");
    assert!(
        ctl.fails(&["lease", "revoke", &id])
            .contains("requested lease not found")
    );
    let expired = ctl.ok(&["lease", "timetolive", &id]);
    assert_eq!(expired, format!("lease {id} already expired\n"));
    // An expired lease deletes its keys, and a watcher gets the events.
    let short = grant(ctl, "2");
    ctl.ok(&["put", "brief", "1", "--lease", &short]);
    let mut watch = ctl.start(&["watch", "brief", "--rev", "1"], "brief");
    watch.wait_for_line("DELETE\nbrief", 0, LIMIT).unwrap();
    assert_eq!(ctl.ok(&["get", "brief"]), "");
}

pub fn compaction(ctl: &Ctl) {
    for n in 0..10 {
        ctl.ok(&["put", "k", &n.to_string()]);
    }
    assert_eq!(ctl.ok(&["compaction", "5"]), "compacted revision 5\n");
    assert_eq!(ctl.values(&["k", "--rev", "5"]), ["3"]);
    assert!(
        ctl.fails(&["get", "k", "--rev", "4"])
            .contains("has been compacted")
    );
    assert!(
        ctl.fails(&["compaction", "5"])
            .contains("has been compacted")
    );
    assert!(
        ctl.fails(&["compaction", "99"])
            .contains("is a future revision")
    );
    assert_eq!(
        ctl.ok(&["compaction", "--physical", "8"]),
        "compacted revision 8\n"
    );
    assert_eq!(ctl.values(&["k"]), ["9"]);
}
