//! A leader's idle connections to each peer, whose end tells the peer at once that the process has
//! died (see [`runtime::sentinel`]). Its other connections end only after its memory is freed.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::ids::MemberId;
use rustix::net::sockopt::{self, Timeout};

use super::hello::{Hello, Lane};
use super::others::{Other, connect, named};
use super::stream::UNACKNOWLEDGED_MAX;
use crate::tls::Tls;

/// One of them may belong to the thread that frees the memory.
const SENTINELS_EACH: usize = 2;

/// The least time between two attempts to open the sentinels for a peer.
const RETRY: Duration = Duration::from_secs(1);

/// The sentinels for one peer.
#[derive(Default)]
struct Opened {
    /// Each sentinel has a clone while it is being opened, and while it is open.
    token: Arc<()>,
    tried_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Sentinels(BTreeMap<MemberId, Opened>);

impl Sentinels {
    /// Begins to open the sentinels that are missing. Call it regularly while this member leads.
    pub fn replenish(&mut self, others: &[Other], tls: Option<&Arc<Tls>>) {
        (self.0).retain(|member, _| others.iter().any(|it| it.hello.to == *member));
        for other in others.iter().filter(|it| it.takes_sentinels) {
            let opened = self.0.entry(other.hello.to).or_default();
            let open = Arc::strong_count(&opened.token) - 1;
            if open == SENTINELS_EACH || opened.tried_at.is_some_and(|at| at.elapsed() < RETRY) {
                continue;
            }
            opened.tried_at = Some(Instant::now());
            let tokens = vec![opened.token.clone(); SENTINELS_EACH - open];
            let (other, tls) = (other.clone(), tls.cloned());
            let open_one = move |token| self::open(&other, tls.as_deref(), token);
            let open_all = move || tokens.into_iter().try_for_each(open_one);
            // Without sentinels, the peer only notices a crash later.
            let _ = named().spawn(open_all);
        }
    }
}

fn open(other: &Other, tls: Option<&Tls>, token: Arc<()>) -> io::Result<()> {
    runtime::sentinel::check_support()?;
    let (mut io, socket) = connect(other, tls)?;
    let (lane, hello) = (Lane::Sentinel, other.hello);
    io.write_all(&Hello { lane, ..hello }.encode())?;
    io.flush()?;
    // A Unix socket has no such option and needs none.
    let _ = runtime::tcp::set_dead_peer_timeout(&socket, UNACKNOWLEDGED_MAX);
    sockopt::set_socket_timeout(&socket, Timeout::Recv, None)?;
    runtime::sentinel::hold(socket, token)
}
