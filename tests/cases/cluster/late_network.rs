//! Starts while DNS or the host's address is not ready. Each test has hosts and a DNS server of its
//! own. Stoa only: etcd exits in some of these cases and relies on being restarted.
#![allow(clippy::unwrap_used)]

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use simple_dns::rdata::{A, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use testkit::client::{pb, run};
use testkit::hosts::Hosts;
use testkit::limit::WAIT_TIMEOUT;
use testkit::node::stoa;
use testkit::process::{Process, READY, done};
use testkit::target::{Kind, Launch, Target};

use super::connect;
use super::members::{add, change};

/// The test itself runs on the host after the members'.
const HOSTS: usize = 2;

const SRV_NAME: &str = "_etcd-server._tcp.example.test";

/// What the DNS server answers for a name, given whether the records are published yet.
type Zone = fn(name: &str, is_published: bool) -> RCODE;

struct Network {
    hosts: Arc<Hosts>,
    targets: Vec<Target>,
    is_published: Arc<AtomicBool>,
}

impl Network {
    /// Where `zone` says so, `m0.example.test` and so on resolve, and SRV names list the first.
    fn new(zone: Zone) -> Self {
        let hosts = Hosts::new(HOSTS).unwrap();
        let dns = Hosts::address(HOSTS);
        hosts.resolve_under(dns, "search.test").unwrap();
        let socket = UdpSocket::bind(SocketAddr::from((dns, 53))).unwrap();
        let launch = Launch {
            hosts: Some(hosts.clone()),
            ..Launch::default()
        };
        let mut targets = Target::prepare_cluster_as(&Kind::Stoa(1), HOSTS, &[], &launch).unwrap();
        let alone = [targets[0].named_url()];
        targets[0].set_members(&alone);
        let is_published = Arc::new(AtomicBool::new(false));
        let (seen, port) = (is_published.clone(), port(&targets[0]));
        std::thread::spawn(move || serve(&socket, port, |name| zone(name, seen.load(SeqCst))));
        Self {
            hosts,
            targets,
            is_published,
        }
    }

    fn spawn(&self, command: &mut Command) -> Process {
        Process::spawn(command, &self.targets[0].home().join("late.log")).unwrap()
    }

    /// Starts a member, publishes the records once it logs `waits`, and expects it to serve.
    fn assert_waits(&self, at: usize, waits: &str) {
        let mut process = self.spawn(&mut self.targets[at].command());
        process.wait_for_line(waits, 0, WAIT_TIMEOUT).unwrap();
        self.is_published.store(true, SeqCst);
        process.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
    }

    fn discovering(zone: Zone) -> Self {
        let mut network = Self::new(zone);
        network.targets[0].set_extra(&["--initial-cluster=", "--discovery-srv=example.test"]);
        network
    }
}

fn port(target: &Target) -> u16 {
    let url = target.peer_url();
    url.rsplit_once(':').unwrap().1.parse().unwrap()
}

fn serve(socket: &UdpSocket, port: u16, zone: impl Fn(&str) -> RCODE) {
    let mut bytes = [0; 512];
    while let Ok((len, from)) = socket.recv_from(&mut bytes) {
        let query = Packet::parse(&bytes[..len]).unwrap();
        let asked = &query.questions[0];
        let name = asked.qname.to_string();
        let mut answer = Packet::new_reply(query.id());
        answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
        *answer.rcode_mut() = zone(&name);
        let data = match (answer.rcode(), asked.qtype) {
            (RCODE::NoError, QTYPE::TYPE(TYPE::SRV)) => Some(RData::SRV(SRV {
                priority: 0,
                weight: 0,
                port,
                target: Name::new("m0.example.test").unwrap(),
            })),
            (RCODE::NoError, QTYPE::TYPE(TYPE::A)) => {
                let address = Hosts::address(usize::from(name.starts_with("m1"))).into();
                Some(RData::A(A { address }))
            }
            _ => None,
        };
        let record = |data| ResourceRecord::new(asked.qname.clone(), CLASS::IN, 1, data);
        answer.answers.extend(data.map(record));
        answer.questions.push(asked.clone());
        let answer = answer.build_bytes_vec().unwrap();
        socket.send_to(&answer, from).unwrap();
    }
}

fn exists_if(is_there: bool) -> RCODE {
    match is_there {
        true => RCODE::NoError,
        false => RCODE::NameError,
    }
}

fn is_host(name: &str) -> bool {
    ["m0.example.test", "m1.example.test"].contains(&name)
}

const LATE_HOSTS: Zone = |name, is_published| exists_if(is_published && is_host(name));

#[test]
#[ignore = "tests/run system"]
fn startup_waits_for_own_name_to_resolve() {
    let mut network = Network::new(LATE_HOSTS);
    let named = format!("m1=http://m0.example.test:{}", port(&network.targets[0]));
    network.targets[0].set_members(&[named]);
    network.assert_waits(0, "m0.example.test does not resolve");
}

#[test]
#[ignore = "tests/run system"]
fn unresolvable_name_exits_with_retryable_code() {
    let mut network = Network::new(LATE_HOSTS);
    let target = &mut network.targets[0];
    target.set_members(&[format!("m1=http://m0.example.test:{}", port(target))]);
    let (status, output) = target.refused().unwrap();
    assert_eq!(status.code(), Some(42), "{output}");
}

#[test]
#[ignore = "tests/run system"]
fn new_member_waits_for_its_peer_url_to_resolve() {
    let mut network = Network::new(LATE_HOSTS);
    let [first, second] = &mut network.targets[..] else {
        unreachable!()
    };
    first.restart().unwrap();
    let request = pb::MemberAddRequest {
        peer_urls: vec![format!("http://m1.example.test:{}", port(second))],
        is_learner: true,
    };
    let added = async {
        change::<pb::MemberAddResponse>(&connect(first).await, "MemberAdd", &request).await
    };
    run(added).unwrap();
    second.set_extra(&["--initial-cluster-state=existing"]);
    network.assert_waits(1, "waiting to join the cluster");
}

#[test]
#[ignore = "tests/run system"]
fn a_new_member_waits_for_peers_that_are_down() {
    let mut network = Network::new(LATE_HOSTS);
    let [first, second] = &mut network.targets[..] else {
        unreachable!()
    };
    first.restart().unwrap();
    run(async { add(&connect(first).await, second, true).await }).unwrap();
    first.kill();
    second.set_extra(&["--initial-cluster-state=existing"]);
    let log = second.home().join("late.log");
    let mut process = Process::spawn(&mut second.command(), &log).unwrap();
    let waits = process.wait_for_line("waiting to join the cluster", 0, WAIT_TIMEOUT);
    waits.unwrap();
    first.restart().unwrap();
    process.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn discovery_retries_late_or_failing_srv_lookups() {
    let late: Zone = |name, is_there| exists_if(is_host(name) || is_there && name == SRV_NAME);
    let failing: Zone = |name, is_there| match name.strip_suffix(".search.test") {
        Some(SRV_NAME) if is_there => RCODE::NoError,
        Some(SRV_NAME) => RCODE::ServerFailure,
        _ => exists_if(is_host(name)),
    };
    for (zone, waits) in [(late, "no SRV records"), (failing, "ServerFailure")] {
        Network::discovering(zone).assert_waits(0, waits);
    }
}

#[test]
#[ignore = "tests/run system"]
fn discovery_tolerates_failure_of_other_scheme() {
    let zone: Zone = |name, _| match is_host(name) || name == SRV_NAME {
        true => RCODE::NoError,
        false => RCODE::ServerFailure,
    };
    let mut network = Network::discovering(zone);
    network.targets[0].restart().unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn startup_waits_for_listen_address() {
    let network = Network::new(LATE_HOSTS);
    let address = |verb: &str| {
        let mut ip = network.hosts.command(0, Path::new("ip"));
        let net = format!("{}/24", Hosts::address(0));
        done(ip.args(["address", verb, &net, "dev", "eth0"])).unwrap();
    };
    address("delete");
    let mut process = network.spawn(&mut network.targets[0].command());
    let waits = process.wait_for_line("not available on this host", 0, WAIT_TIMEOUT);
    waits.unwrap();
    address("add");
    process.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn the_gateway_starts_before_its_endpoints_resolve() {
    let network = Network::new(LATE_HOSTS);
    let mut command = network.hosts.command(0, &stoa().unwrap());
    command.args(["gateway", "start", "--endpoints=m1.example.test:2379"]);
    let mut process = network.spawn(&mut command);
    let ready = process.wait_for_line("ready to proxy", 0, WAIT_TIMEOUT);
    ready.unwrap();
}
