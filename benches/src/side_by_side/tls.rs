//! Mutual TLS for the clients and the peers of a cluster.

use std::io;

use loadgen::client::Options;
use testkit::process::free_port;
use testkit::target::{Kind, Launch, Target};
use tests::authority::TestCa;

pub struct Tls {
    authority: TestCa,
    /// The client URL of each member.
    urls: Vec<String>,
}

impl Tls {
    /// As [`Target::cluster_as`]. Members keep their plain port, for their status and metrics.
    pub fn cluster(
        kind: &Kind,
        count: usize,
        extra: &[&str],
        launch: Launch,
    ) -> io::Result<(Vec<Target>, Self)> {
        let (mut all, tls) = Tls::prepare(kind, count, extra, launch)?;
        Target::restart_all(&mut all)?;
        Ok((all, tls))
    }

    /// The same, but leaves all members stopped.
    pub fn prepare(
        kind: &Kind,
        count: usize,
        extra: &[&str],
        mut launch: Launch,
    ) -> io::Result<(Vec<Target>, Self)> {
        let authority = TestCa::new();
        authority.make("member", 1, &["127.0.0.1"]);
        authority.make("client", 2, &[]);
        launch.peers_secured = true;
        let mut targets = Target::prepare_cluster_as(kind, count, &[], &launch)?;
        let (dir, mut urls) = (authority.dir().display(), Vec::new());
        for target in &mut targets {
            let url = format!("https://127.0.0.1:{}", free_port()?);
            let mut flags = vec![format!("--listen-client-urls={},{url}", target.endpoint())];
            for of in ["", "peer-"] {
                flags.extend([
                    format!("--{of}cert-file={dir}/member.pem"),
                    format!("--{of}key-file={dir}/member.key"),
                    format!("--{of}trusted-ca-file={dir}/ca.pem"),
                    format!("--{of}client-cert-auth"),
                ]);
            }
            if !target.is_stoa() {
                // On a TLS port that also serves HTTP, etcd does without gRPC's own transport.
                let port = free_port()?;
                flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{port}"));
            }
            let flags: Vec<_> = flags.iter().map(String::as_str).collect();
            target.set_extra(&[extra, &flags].concat());
            urls.push(url);
        }
        Ok((targets, Self { authority, urls }))
    }

    /// Options that spread connections round-robin over `members`.
    pub fn options(&self, members: &[usize]) -> Options {
        Options {
            endpoints: members.iter().map(|at| self.urls[*at].clone()).collect(),
            cacert: Some(self.authority.file("ca.pem")),
            cert: Some(self.authority.file("client.pem")),
            key: Some(self.authority.file("client.key")),
            ..Options::default()
        }
    }
}
