//! The servers that take part in a run.

use std::io;
use std::net::SocketAddr;

use testkit::peer::{self, Tool};
use testkit::target::{Kind, Target};

use super::session::Party;

/// A low bcrypt cost, since users log in often.
const CHEAP: &[&str] = &["--bcrypt-cost", "4"];

#[derive(Clone, Debug)]
pub enum Entrant {
    Etcd(Tool),
    Stoa(u16),
    /// A member, initially a follower, of a three-node Stoa cluster with this many shards.
    Follower(u16),
    /// Single-shard Stoa with deliberately different flags, which the comparison must detect.
    Other(&'static [&'static str]),
}

impl Entrant {
    /// The installed etcd with this version prefix.
    pub fn etcd(version: &str) -> io::Result<Entrant> {
        peer::find("etcd", version).map(Entrant::Etcd)
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self, Entrant::Follower(_))
    }

    pub(super) fn is_etcd(&self) -> bool {
        matches!(self, Entrant::Etcd(_))
    }

    /// Starts the servers. Requests go to the first.
    pub(super) async fn start(&self) -> io::Result<Vec<Target>> {
        let (kind, flags) = match self {
            Entrant::Follower(shards) => {
                // On a busy machine a spurious election would lose responses.
                let patient = [&["--election-timeout", "5000"], CHEAP].concat();
                let mut targets = Target::cluster(&Kind::Stoa(*shards), 3, &patient)?;
                let leader = Target::leader(&targets).await;
                targets.rotate_left((leader + 1) % 3);
                return Ok(targets);
            }
            Entrant::Etcd(tool) => (Kind::EtcdAt(tool.path.clone()), CHEAP),
            Entrant::Stoa(shards) => (Kind::Stoa(*shards), CHEAP),
            Entrant::Other(flags) => (Kind::Stoa(1), *flags),
        };
        Ok(vec![Target::start(kind, flags)?])
    }

    pub(super) fn party(&self, addr: SocketAddr) -> Party {
        let name = match self {
            Entrant::Etcd(tool) => format!("etcd {}", tool.version),
            Entrant::Other(flags) => format!("Stoa {}", flags.join(" ")),
            Entrant::Follower(shards) => format!("a follower with {shards} shards"),
            Entrant::Stoa(1) => "1 shard".into(),
            Entrant::Stoa(shards) => format!("{shards} shards"),
        };
        Party {
            name,
            is_etcd: self.is_etcd(),
            addr,
        }
    }
}
