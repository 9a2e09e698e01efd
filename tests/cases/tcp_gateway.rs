//! The TCP proxy: `stoa gateway start` and etcd's equivalent.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use testkit::client::{Client, run};
use testkit::process::free_port;
use testkit::target::{Kind, Target};

#[test]
#[ignore = "tests/run compat"]
fn gateway_skips_dead_endpoints() {
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let target = Target::start(kind, &[]).unwrap();
        let program = target.command().get_program().to_owned();
        let address: SocketAddr = ([127, 0, 0, 1], free_port().unwrap()).into();
        // The first endpoint is down.
        let endpoints = format!("--endpoints=127.0.0.1:1,{}", target.endpoint());
        let mut gateway = Command::new(program);
        gateway.args(["gateway", &endpoints, "start", "--retry-delay", "1h"]);
        gateway.arg(format!("--listen-addr={address}"));
        let mut gateway = gateway.stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(gateway.stderr.take().unwrap()).lines();
        let mut lines = lines.map_while(Result::ok);
        assert!(lines.any(|line| line.contains("ready to proxy client requests")));
        run(async {
            for n in 1..4 {
                let client = Client::connect(address).await.unwrap();
                let put = client.put_pair("k", vec![b'v'; 1 << 20]).await.unwrap();
                assert_eq!(put.header.unwrap().revision, n + 1);
                assert_eq!(client.get("k", "").await.unwrap().kvs.len(), 1);
            }
        });
        gateway.kill().unwrap();
        gateway.wait().unwrap();
    }
}
