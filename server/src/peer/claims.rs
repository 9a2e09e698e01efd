//! Peer URLs that members announce for themselves.
//!
//! A member that was offline may have missed URL updates, and can neither send to nor accept
//! messages from a peer it cannot dial. So until it has caught up it also tries the announced URLs,
//! accepting only the process that announced them. Members announce the URLs in their data, not
//! their flags, so a copied data directory points at the original, where a different process
//! responds.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use futures::channel::oneshot;

use super::hello::Hello;
use crate::Core;
use crate::config::Url;

/// Announcements are truncated to this size.
const BYTES_MAX: usize = 4 << 10;

/// Shared by all cores, because a peer with fewer cores connects only to the first ones.
pub static CLAIMS: Claims = Claims(Mutex::new(BTreeMap::new()));

/// Per member: the announcing process's run ID and its URLs.
#[derive(Debug)]
pub struct Claims(Mutex<BTreeMap<u64, (u64, Vec<Url>)>>);

/// A URL, one of its addresses, and the run ID required there (`None` accepts any process).
pub type Candidate = (Url, SocketAddr, Option<u64>);

impl Claims {
    /// Records the URLs announced by the sender of `hello`. Returns whether anything changed.
    pub fn take(&self, hello: &Hello, said: &[u8]) -> bool {
        let said = String::from_utf8_lossy(&said[..said.len().min(BYTES_MAX)]);
        let urls = said.lines().filter_map(|url| Url::of_member(url).ok());
        let claim = (hello.run, urls.collect());
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(hello.from, claim.clone()) != Some(claim)
    }

    fn of(&self, member: u64) -> Option<(u64, Vec<Url>)> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&member).cloned()
    }

    /// Resolves the addresses to dial for `member`: the `known` URLs, then its announced ones if
    /// this node `is_behind`. DNS results are not cached, since a member may restart at a new
    /// address.
    pub async fn places(&self, member: u64, known: &[Url], is_behind: bool) -> Vec<Candidate> {
        let mut urls: Vec<_> = known.iter().map(|url| (url.clone(), None)).collect();
        if let Some((run, said)) = self.of(member).filter(|_| is_behind) {
            let new = said.into_iter().filter(|url| !known.contains(url));
            urls.extend(new.map(|url| (url, Some(run))));
        }
        let (sender, receiver) = oneshot::channel();
        let _ = std::thread::Builder::new().spawn(move || {
            let of = |(url, run): (Url, Option<u64>)| {
                let found = url.addresses().into_iter();
                found.map(move |addr| (url.clone(), addr, run))
            };
            let _: Result<(), Vec<_>> = sender.send(urls.into_iter().flat_map(of).collect());
        });
        receiver.await.unwrap_or_default()
    }
}

/// This member's announcement: its peer URLs, one per line.
pub fn own(core: &Core) -> Bytes {
    let members = core.context().members();
    let own = members.peers.get(&core.about().member);
    own.map(|own| own.peer_urls.join("\n"))
        .unwrap_or_default()
        .into()
}

#[cfg(test)]
mod tests {
    use super::super::hello::tests::OWN;
    use super::*;
    use crate::testing::run;

    #[test]
    fn a_member_that_is_behind_tries_what_others_say_and_wants_the_same_process() {
        let claims = Claims(Mutex::default());
        assert!(claims.take(&OWN, b"http://127.0.0.1:1\nhttps://127.0.0.1:2\nx\xff"));
        assert!(!claims.take(&OWN, b"http://127.0.0.1:1\nhttps://127.0.0.1:2"));
        let known = [Url::of_member("http://127.0.0.1:1").expect("a URL")];
        let places = |is_behind| run(claims.places(OWN.from, &known, is_behind));
        let runs: Vec<_> = places(true).iter().map(|place| place.2).collect();
        assert_eq!(runs, [None, Some(OWN.run)]);
        assert_eq!(places(false).len(), 1);
        let again = Hello { run: 9, ..OWN };
        assert!(claims.take(&again, b""));
        assert_eq!(places(true).len(), 1);
    }

    #[test]
    fn any_claim_is_taken_once() {
        let claims = Claims(Mutex::default());
        let good = b"http://a.example:1\nhttps://[::1]:2380\nunix://socket:0";
        testkit::mutate::feed(2, 10_000, &[good], |said| {
            claims.take(&OWN, said);
            assert!(!claims.take(&OWN, said));
        });
    }
}
