//! How the founders of a cluster agree on its shard count. Each creates its store with the count
//! that suits its machine, and members with different counts refuse each other. A founder that is
//! refused asks for the other's `Claim`, and re-executes itself with that count if the claim is
//! stronger than its own. Nothing is deleted: the store is still empty, and keeps its log and vote.
//! One that was restored is rebuilt instead (`snapshot::reshard`), and joins anew by rule 12.
//!
//! A member votes only once it is `Standing::Agreed`, and then yields only to a count under which
//! a leader was elected. So only one count ever has a majority of voters. A process follows ever
//! stronger claims, so it re-executes only a few times.

use std::cmp::Reverse;
use std::io;

use client::http1::{self, Response};
use engine::limits::SHARDS_MAX;
use tokio::io::AsyncWriteExt;

use super::hello::Lane;
use super::offer::Offer;
use super::pages::{CLUSTER_HEADER, SHARDS_HEADER, STANDING_HEADER};
use super::{stream, upgrade};
use crate::config::{Config, Destination, Url};
use crate::snapshot::reshard;
use crate::tls::Tls;
use crate::{Core, reexec};

/// Carries the claim that was followed across the re-execution.
const VARIABLE: &str = "STOA_FOLLOWED_CLAIM";

/// Why a member has its count, weakest first. Peers exchange the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// It suits a founder's machine.
    Proposed = 0,
    /// A majority has answered with it.
    Agreed = 1,
    /// By `--shards` of the server or the restore, or by a release that cannot change it.
    Fixed = 2,
    /// A leader was elected with it.
    Elected = 3,
}

/// With equal standing the lower count is stronger, since the smallest machine may lead too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Claim(Standing, Reverse<u16>);

impl Claim {
    fn parse(standing: Option<&str>, shards: &str) -> Option<Self> {
        let standing = match standing {
            Some("0") => Standing::Proposed,
            Some("1") => Standing::Agreed,
            Some("2") | None => Standing::Fixed,
            Some("3") => Standing::Elected,
            Some(_) => return None,
        };
        let shards = shards.parse().ok()?;
        let is_valid = (1..=SHARDS_MAX).contains(&shards);
        is_valid.then_some(Self(standing, Reverse(shards)))
    }

    /// Reads the head of a page. `None` unless a member of `cluster` served it.
    fn read(head: &[u8], cluster: u64) -> Option<Self> {
        let response = Response::parse(head).ok()??;
        let field = |name| response.header(name);
        let is_ours = u64::from_str_radix(field(CLUSTER_HEADER)?, 16) == Ok(cluster);
        Self::parse(field(STANDING_HEADER), field(SHARDS_HEADER)?).filter(|_| is_ours)
    }

    fn shards(self) -> u16 {
        self.1.0
    }

    fn yields_to(self, other: Self) -> bool {
        let is_weaker = match self.0 {
            Standing::Proposed => other > self,
            Standing::Agreed => other.0 == Standing::Elected,
            Standing::Fixed | Standing::Elected => false,
        };
        is_weaker && other.shards() != self.shards()
    }
}

/// What this process brings to the agreement.
#[derive(Clone, Copy, Debug)]
pub struct Founder {
    has_flag: bool,
    /// Whether a restored store may change its count.
    may_reshard: bool,
    /// Set if the cluster began with an import from etcd.
    pub(super) origin: Option<Offer>,
    followed: Option<Claim>,
}

impl Founder {
    pub fn new(config: &Config) -> Self {
        let text = std::env::var(VARIABLE).unwrap_or_default();
        let parts = text.split_once(' ').filter(|_| reexec::has_happened());
        Self {
            has_flag: config.flags.shards.is_some(),
            may_reshard: reshard::is_allowed(&config.data_dir),
            origin: Offer::kept(&config.data_dir),
            followed: parts.and_then(|(standing, shards)| Claim::parse(Some(standing), shards)),
        }
    }

    /// The count that this process re-executed itself to take.
    pub fn shards(self) -> Option<u16> {
        self.followed.map(Claim::shards)
    }

    fn claim(self, core: &Core) -> Claim {
        let standing = if core.cluster.has_had_leader() {
            Standing::Elected
        } else if self.has_flag || core.cluster.is_newly_restored() && !self.may_reshard {
            Standing::Fixed
        } else if core.context().status.is_recovered() {
            Standing::Agreed
        } else {
            Standing::Proposed
        };
        Claim(standing, Reverse(core.context().shards))
    }

    /// Core 0: the standing to tell peers. It passes on a followed claim, whose author may die.
    pub(super) fn standing(self, core: &Core) -> u8 {
        let own = self.claim(core);
        let followed = self.followed.filter(|it| it.shards() == own.shards());
        own.max(followed.unwrap_or(own)).0 as u8
    }

    /// Called when the member at `place` has refused this one. Does not return if this one yields.
    pub(super) async fn reconsider(
        self,
        core: &Core,
        place: &(Url, Destination),
        tls: Option<&Tls>,
    ) {
        if core.context().core.0 != 0 || self.claim(core).0 >= Standing::Fixed {
            return;
        }
        // After a failure, the next refusal asks again.
        let head = ask(place, tls).await.unwrap_or_default();
        if let Some(other) = Claim::read(&head, core.about().cluster)
            && Some(other) > self.followed
            && self.claim(core).yields_to(other)
        {
            let shards = other.shards();
            tracing::info!(shards, peer_url = %place.0, "restarting with a peer's shard count");
            // This blocks core 0, so the member casts no vote after the check.
            reexec::request(Some((VARIABLE, format!("{} {shards}", other.0 as u8))));
        }
    }
}

/// The shard count of the member that served `page`, if its cluster has elected a leader.
pub fn elected_shards(page: &Response<'_>) -> Option<u16> {
    let claim = Claim::parse(page.header(STANDING_HEADER), page.header(SHARDS_HEADER)?)?;
    (claim.0 == Standing::Elected).then(|| claim.shards())
}

/// Returns the head of `/version`, which unlike `/members` waits for no leader.
async fn ask(place: &(Url, Destination), tls: Option<&Tls>) -> io::Result<Vec<u8>> {
    let mut io = stream::connect(place, tls, Lane::Urgent).await?;
    let request = http1::get(place.0.authority(), "/version");
    io.write_all(&request).await?;
    io.flush().await?;
    upgrade::read_head(&mut io).await
}

#[cfg(test)]
mod tests {
    use super::Standing::{Agreed, Elected, Fixed, Proposed};
    use super::*;

    #[test]
    fn member_that_may_have_voted_yields_only_to_an_election() {
        let yields = |own, shards| {
            let to = |other| Claim(own, Reverse(4)).yields_to(Claim(other, Reverse(shards)));
            [Proposed, Agreed, Fixed, Elected].map(to)
        };
        assert_eq!(yields(Proposed, 2), [true; 4]);
        assert_eq!(yields(Proposed, 4), [false; 4]);
        assert_eq!(yields(Proposed, 8), [false, true, true, true]);
        assert_eq!(yields(Agreed, 2), [false, false, false, true]);
        assert_eq!(yields(Fixed, 2), [false; 4]);
        assert_eq!(yields(Elected, 2), [false; 4]);
    }

    #[test]
    fn claim_is_read_only_from_the_own_cluster() {
        let read = |rest: &str, cluster| {
            let head = format!("HTTP/1.1 200 OK\r\n{CLUSTER_HEADER}: ab\r\nx-stoa-shards: {rest}");
            Claim::read(format!("{head}\r\n\r\n").as_bytes(), cluster)
        };
        for standing in [Proposed, Agreed, Fixed, Elected] {
            let rest = format!("4\r\n{STANDING_HEADER}: {}", standing as u8);
            assert_eq!(read(&rest, 0xab), Some(Claim(standing, Reverse(4))));
        }
        assert_eq!(read("4", 0xab), Some(Claim(Fixed, Reverse(4))));
        assert_eq!(read("4", 0xac), None);
        assert_eq!(["0", "1025", "x"].map(|it| read(it, 0xab)), [None; 3]);
    }
}
