//! Peer certificates and DNS. A member that finds its peers by SRV records, and has no peer CA,
//! requires their certificates to be valid for the discovery domain. A wildcard certificate is
//! matched against all names of the peer's address.

use std::net::{TcpListener, UdpSocket};
use std::sync::{Arc, mpsc};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};
use simple_dns::rdata::{A, PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use testkit::hosts::Hosts;
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::Process;
use testkit::target::{Kind, Launch, Target};
use tests::authority::TestCa;

const DOMAIN: &str = "example.test";

/// The member under test, and the host of the test itself, which plays DNS and the other member.
const HOSTS: [&str; 2] = ["m0.example.test", "m1.example.test"];

/// The peer port. Each host has its own network.
const PORT: u16 = 2380;

fn serve_dns(socket: &UdpSocket) {
    let mut question = [0; 512];
    while let Ok((len, from)) = socket.recv_from(&mut question) {
        let query = Packet::parse(&question[..len]).unwrap();
        let asked = &query.questions[0];
        let name = asked.qname.to_string();
        let srv = |host| SRV {
            priority: 0,
            weight: 0,
            port: PORT,
            target: Name::new(host).unwrap(),
        };
        let mut answer = Packet::new_reply(query.id());
        answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
        let mut records = Vec::new();
        match HOSTS.iter().position(|host| *host == name) {
            Some(host) if asked.qtype == QTYPE::TYPE(TYPE::A) => {
                records.push(RData::A(A::from(Hosts::address(host))));
            }
            Some(_) => {}
            None if name.starts_with("_etcd-server-ssl.") => {
                records.extend(HOSTS.map(srv).map(RData::SRV));
            }
            None if name.ends_with(".in-addr.arpa") => {
                let ptr = |host| RData::PTR(PTR(Name::new(host).unwrap()));
                records.extend(["first.elsewhere.test", HOSTS[1]].map(ptr));
            }
            None => *answer.rcode_mut() = RCODE::NameError,
        }
        let record = |data| ResourceRecord::new(asked.qname.clone(), CLASS::IN, 1, data);
        answer.answers.extend(records.into_iter().map(record));
        answer.questions.push(asked.clone());
        let _ = socket.send_to(&answer.build_bytes_vec().unwrap(), from);
    }
}

/// Shows the certificate `name` to callers until one accepts or rejects it. Returns which.
fn is_accepted(listener: &TcpListener, files: &TestCa, name: &str) -> bool {
    let cert = CertificateDer::from_pem_file(files.file(&format!("{name}.pem"))).unwrap();
    let key = PrivateKeyDer::from_pem_file(files.file(&format!("{name}.key"))).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(crypto::provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config
        .with_no_client_auth()
        .with_single_cert(vec![cert], key);
    let (config, listener) = (Arc::new(config.unwrap()), listener.try_clone().unwrap());
    let (sender, verdict) = mpsc::channel();
    std::thread::spawn(move || {
        loop {
            let (mut socket, _) = listener.accept().unwrap();
            // Stoa's members send a preface before the handshake record.
            let mut first = [0];
            if socket.peek(&mut first).is_ok() && first != [0x16] {
                let _ = std::io::Read::read_exact(&mut socket, &mut [0; 10]);
            }
            let mut tls = ServerConnection::new(config.clone()).unwrap();
            match tls.complete_io(&mut socket) {
                Ok(_) => return sender.send(true),
                Err(error) if error.to_string().contains("alert") => return sender.send(false),
                Err(_) => {}
            }
        }
    });
    verdict.recv_timeout(WAIT_TIMEOUT).unwrap()
}

#[test]
#[ignore = "tests/run compat"]
fn without_a_peer_ca_certificates_must_name_the_discovery_domain() {
    let hosts = Hosts::new(1).unwrap();
    let here = Hosts::address(1);
    hosts.resolve_at(here).unwrap();
    let dns = UdpSocket::bind((here, 53)).unwrap();
    std::thread::spawn(move || serve_dns(&dns));
    let files = TestCa::new();
    files.make("own", 1, &[DOMAIN, HOSTS[0]]);
    files.make("domain", 2, &[DOMAIN]);
    files.make("host", 3, &[HOSTS[1]]);
    let (dir, own) = (files.dir().display(), Hosts::address(0));
    let flags = format!(
        "--initial-cluster= --discovery-srv={DOMAIN} --listen-peer-urls=https://{own}:{PORT} \
         --initial-advertise-peer-urls=https://{}:{PORT} --peer-cert-file={dir}/own.pem \
         --peer-key-file={dir}/own.key",
        HOSTS[0]
    );
    let with_ca = format!("{flags} --peer-trusted-ca-file={dir}/ca.pem");
    let listener = TcpListener::bind((here, PORT)).unwrap();
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        for (flags, welcome) in [(&flags, "domain"), (&with_ca, "host")] {
            let launch = Launch {
                hosts: Some(hosts.clone()),
                ..Launch::default()
            };
            let flags: Vec<&str> = flags.split_whitespace().collect();
            let target = Target::prepare_as(kind.clone(), &flags, launch).unwrap();
            let mut command = target.command();
            // The test's CA stands in for the system's.
            command.env("SSL_CERT_FILE", files.file("ca.pem"));
            let _running = Process::spawn(&mut command, &target.log_path()).unwrap();
            for name in ["host", "domain"] {
                let is_accepted = is_accepted(&listener, &files, name);
                assert_eq!(is_accepted, name == welcome, "{kind:?} {flags:?} {name}");
            }
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_wildcard_certificate_may_match_any_name_of_the_peers_address() {
    let hosts = Hosts::new(1).unwrap();
    let (own, here) = (Hosts::address(0), Hosts::address(1));
    hosts.resolve_at(here).unwrap();
    let dns = UdpSocket::bind((here, 53)).unwrap();
    std::thread::spawn(move || serve_dns(&dns));
    let files = TestCa::new();
    files.make("own", 1, &[&own.to_string()]);
    files.make("second", 2, &["*.example.test"]);
    files.make("none", 3, &["*.other.test"]);
    let dir = files.dir().display();
    let flags = format!(
        "--peer-cert-file={dir}/own.pem --peer-key-file={dir}/own.key \
         --peer-trusted-ca-file={dir}/ca.pem --peer-client-cert-auth"
    );
    let flags: Vec<&str> = flags.split_whitespace().collect();
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let launch = Launch {
            hosts: Some(hosts.clone()),
            peers_secured: true,
            ..Launch::default()
        };
        let mut member = Target::prepare_cluster_as(&kind, 1, &flags, &launch).unwrap();
        member[0].restart().unwrap();
        for name in ["second", "none"] {
            let is_welcome = super::members::ask(&member[0], &files, name)
                .status
                .success();
            assert_eq!(is_welcome, name == "second", "{kind:?} {name}");
        }
    }
}
