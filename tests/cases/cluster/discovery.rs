//! Bootstraps a cluster through an etcd discovery service or DNS records instead of a static member
//! list. etcd passes the same tests.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use simple_dns::rdata::{A, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use testkit::client::{pb, run};
use testkit::hosts::Hosts;
use testkit::target::{Kind, Launch, Target};

use super::{ask, connect, kinds, put};

const SIZE_KEY: &str = "/_etcd/registry/new/_config/size";

/// Index of the host that runs the test's DNS server.
const DNS_HOST: usize = 3;

const PLAIN: &str = "_etcd-server-here._tcp.example.test";

async fn names(member: &Target) -> Vec<String> {
    let client = connect(member).await;
    let request = pb::MemberListRequest { linearizable: true };
    let told: pb::MemberListResponse = ask(&client, "Cluster/MemberList", &request).await;
    let mut names: Vec<String> = told.members.into_iter().map(|member| member.name).collect();
    names.sort_unstable();
    names
}

#[test]
#[ignore = "tests/run compat"]
fn bootstraps_via_discovery_service() {
    for (kind, other) in [(Kind::Etcd, Kind::Stoa(1)), (Kind::Stoa(2), Kind::Etcd)] {
        let mut registry = Target::start(other, &[]).unwrap();
        let mut targets = Target::prepare_cluster(&kind, 4).unwrap();
        let endpoint = registry.addr().to_string();
        for target in &mut targets {
            let endpoints = format!("--discovery-endpoints=http://127.0.0.1:1,{endpoint}");
            target.set_extra(&["--initial-cluster=", "--discovery-token=new", &endpoints]);
        }
        let (status, text) = targets[3].refused().unwrap();
        assert!(!status.success() && text.contains("size"), "{text}");
        run(async { put(&connect(&registry).await, SIZE_KEY, "3").await });
        Target::restart_all(&mut targets[..3]).unwrap();
        assert_eq!(run(names(&targets[0])), ["m1", "m2", "m3"]);
        let (status, text) = targets[3].refused().unwrap();
        assert!(!status.success(), "{text}");
        // The discovery service is needed only at the first start.
        registry.stop().unwrap();
        targets[1].stop().unwrap();
        targets[1].restart().unwrap();
        assert_eq!(run(names(&targets[1])), ["m1", "m2", "m3"]);
    }
}

/// Serves address records for `m0.example.test` and so on, and SRV records for the members.
fn serve_dns(socket: &UdpSocket, ports: &[u16]) {
    let mut question = [0; 512];
    while let Ok((len, from)) = socket.recv_from(&mut question) {
        let query = Packet::parse(&question[..len]).unwrap();
        let asked = &query.questions[0];
        let name = asked.qname.to_string();
        let host = |number: usize| format!("m{number}.example.test");
        let data: Vec<RData<'static>> = match asked.qtype {
            QTYPE::TYPE(TYPE::SRV) if name == PLAIN => {
                let srv = |(number, port): (usize, &u16)| SRV {
                    priority: 0,
                    weight: 0,
                    port: *port,
                    target: Name::new(&host(number)).unwrap().into_owned(),
                };
                ports.iter().enumerate().map(srv).map(RData::SRV).collect()
            }
            QTYPE::TYPE(TYPE::A) => {
                let found = (0..ports.len()).find(|number| host(*number) == name);
                let address = |number| u32::from(Hosts::address(number));
                let address = found.map(address).map(|address| RData::A(A { address }));
                address.into_iter().collect()
            }
            _ => Vec::new(),
        };
        let mut answer = Packet::new_reply(query.id());
        answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
        let is_known = !data.is_empty() || name.starts_with('m');
        *answer.rcode_mut() = if is_known {
            RCODE::NoError
        } else {
            RCODE::NameError
        };
        for data in data {
            let record = ResourceRecord::new(asked.qname.clone(), CLASS::IN, 1, data);
            answer.answers.push(record);
        }
        answer.questions.push(asked.clone());
        socket
            .send_to(&answer.build_bytes_vec().unwrap(), from)
            .unwrap();
    }
}

#[test]
#[ignore = "tests/run compat"]
fn bootstraps_via_dns_srv() {
    for kind in kinds() {
        let hosts = Hosts::new(DNS_HOST).unwrap();
        let dns: SocketAddr = (Hosts::address(DNS_HOST), 53).into();
        hosts.resolve_at(Hosts::address(DNS_HOST)).unwrap();
        let socket = Arc::new(UdpSocket::bind(dns).unwrap());
        let launch = Launch {
            hosts: Some(hosts.clone()),
            ..Launch::default()
        };
        let flags = [
            "--initial-cluster=",
            "--discovery-srv=example.test",
            "--discovery-srv-name=here",
        ];
        let mut targets = Target::prepare_cluster_as(&kind, 3, &flags, &launch).unwrap();
        let ports: Vec<u16> = targets.iter().map(port_of).collect();
        std::thread::spawn(move || serve_dns(&socket, &ports));
        Target::restart_all(&mut targets).unwrap();
        assert_eq!(run(names(&targets[0])), ["m1", "m2", "m3"], "{kind:?}");
        run(async {
            let client = connect(&targets[2]).await;
            put(&client, "k", "v").await;
        });
    }
}

fn port_of(target: &Target) -> u16 {
    let url = target.peer_url();
    url.rsplit_once(':').unwrap().1.parse().unwrap()
}
