//! Dials a member for as long as it is one, and stops this node if it is refused for good.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use engine::error::Error;
use engine::level;
use futures::channel::oneshot;
use futures::future::{Either, select, select_all, try_join_all};
use runtime::timer::Sleep;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::Connection;
use super::frame::{self, Kind};
use super::hello::{self, Hello, Lane, Welcome};
use super::link::Link;
use super::refusal::{self, refusal};
use super::stream::{self, GREETING_MAX, Stream, within};
use super::{introduction, upgrade};
use crate::config::{Destination, Url};
use crate::grpc::Status;
use crate::tls::go_errors;

/// Timeout for connecting to one address and being accepted there, as in etcd. It grows by
/// [`PATIENCE_STEP`] with each timeout, because a slow peer looks like a silent proxy.
const PATIENCE_MIN: Duration = Duration::from_secs(2);
const PATIENCE_STEP: Duration = Duration::from_secs(1);

/// Delay between connection attempts.
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// The first delay after a lasting connection has ended. It doubles up to [`RETRY`].
const RETRY_MIN: Duration = Duration::from_millis(1);

/// How long rejections must persist to be fatal, since the peer's view may be stale.
const REFUSED_MAX: Duration = Duration::from_secs(5);

/// The same for a duplicate. On a slow link, the last answers of the previous process arrive late.
const DUPLICATE_MAX: Duration = Duration::from_secs(10);

/// A URL and one of its addresses.
type Place = (Url, Destination);

/// An accepted connection, and the bytes received after the handshake.
type Opened = (Rc<Connection>, Stream, BytesMut);

/// Keeps `link` connected until it is retired.
pub(super) async fn run(link: Rc<Link>) {
    let dialer = Dialer {
        link: &link,
        patience: Cell::new(PATIENCE_MIN),
        refused_since: Cell::new(None),
    };
    select(pin!(dialer.redial()), pin!(link.ended())).await;
}

struct Dialer<'a> {
    link: &'a Rc<Link>,
    patience: Cell<Duration>,
    /// When the peer began rejecting this process as a duplicate or as outdated.
    refused_since: Cell<Option<Instant>>,
}

impl Dialer<'_> {
    async fn redial(&self) -> Infallible {
        let (link, mut last) = (self.link, String::new());
        let mut pause = RETRY;
        loop {
            let connected = match select(pin!(link.moved.notified()), pin!(self.connect())).await {
                Either::Left(_) => None,
                Either::Right((connected, _)) => Some(connected),
            };
            let error = match connected {
                Some(Err(error)) => {
                    link.report_if_unreachable();
                    error
                }
                Some(Ok(opened)) => {
                    self.patience.set(PATIENCE_MIN);
                    last.clear();
                    let run = |(it, io, received)| Box::pin(link.run(it, io, received));
                    let opened_at = Instant::now();
                    let error = select_all(opened.into_iter().map(run)).await.0;
                    if opened_at.elapsed() > RETRY {
                        pause = RETRY_MIN;
                    }
                    error
                }
                None => {
                    self.patience.set(PATIENCE_MIN);
                    continue;
                }
            };
            if error.kind() == io::ErrorKind::TimedOut {
                let longer = self.patience.get() + PATIENCE_STEP;
                self.patience.set(longer.min(GREETING_MAX));
            }
            let text = match error.kind() {
                io::ErrorKind::UnexpectedEof => "the member closed the connection".to_owned(),
                _ => go_errors::of(&error),
            };
            if text != last {
                refusal::warn(link.hello.to, &link.peer(), &text);
                last = text;
            }
            // A caller may have become credible since it connected.
            link.choose();
            select(pin!(Sleep::new(pause)), pin!(link.called.notified())).await;
            pause = RETRY.min(2 * pause);
        }
    }

    /// Tries each address in turn. DNS results are not cached, since a member may restart at a new
    /// address.
    async fn connect(&self) -> io::Result<Vec<Opened>> {
        let (urls, (sender, places)) = (self.link.urls.borrow().clone(), oneshot::channel());
        runtime::background::start(move || {
            let of = |url: Url| {
                url.destinations()
                    .into_iter()
                    .map(move |to| (url.clone(), to))
            };
            let _: Result<(), Vec<Place>> = sender.send(urls.into_iter().flat_map(of).collect());
        })?;
        let mut error = io::Error::other("host name does not resolve");
        for place in places.await.unwrap_or_default() {
            match self.connect_at(&place).await {
                Ok(opened) => return Ok(opened),
                Err(why) => error = why,
            }
        }
        Err(error)
    }

    /// Opens both lanes to the member's core with this one's number. If the member has more cores,
    /// also to this one's share of the rest, which have no other path if they cannot dial.
    async fn connect_at(&self, place: &Place) -> io::Result<Vec<Opened>> {
        let own = self.link.hello.core;
        let (first, welcome) = self.open(place, own, Lane::Bulk).await?;
        self.link.accept_process(welcome.run);
        let step = usize::from(self.link.local.core.context().cores);
        let cores = (own..welcome.cores.max(own + 1)).step_by(step);
        let bulk = cores.clone().skip(1);
        let mut rest = try_join_all(bulk.map(|core| self.open(place, core, Lane::Bulk))).await?;
        rest.extend(try_join_all(cores.map(|core| self.open(place, core, Lane::Urgent))).await?);
        if rest.iter().any(|(_, other)| other.run != welcome.run) {
            let why = format!("more than one process is serving {}", place.0);
            return Err(io::Error::other(why));
        }
        // A caller may have been accepted in the meantime.
        self.link.accept_process(welcome.run);
        let rest = rest.into_iter().map(|(opened, _)| opened);
        Ok([first].into_iter().chain(rest).collect())
    }

    async fn open(&self, place: &Place, core: u16, lane: Lane) -> io::Result<(Opened, Welcome)> {
        let link = self.link;
        let hello = Hello {
            core,
            lane,
            ..link.hello
        };
        let opening = async {
            let mut io = stream::connect(place, link.local.tls.as_deref(), lane).await?;
            io.write_all(&upgrade::request(&place.0)).await?;
            io.flush().await?;
            upgrade::check_response(&upgrade::read_head(&mut io).await?)?;
            io.write_all(&hello.encode()).await?;
            io.flush().await?;
            let mut received = BytesMut::new();
            let welcome = self.read_welcome(place, &mut io, &mut received).await?;
            let agreed = Hello {
                newest: welcome.version,
                ..hello
            };
            let connection = Connection::new(&agreed, welcome.run, true, link.counters.clone());
            Ok(((connection, io, received), welcome))
        };
        within(self.patience.get(), opening).await
    }

    async fn read_welcome(
        &self,
        place: &Place,
        io: &mut Stream,
        received: &mut BytesMut,
    ) -> io::Result<Welcome> {
        let mut answer = loop {
            if let Some(answer) = frame::take(received, false)? {
                break answer;
            }
            if io.read_buf(received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        let (local, member) = (&self.link.local, self.link.hello.to);
        if answer.kind == Kind::Answer {
            self.refused_since.set(None);
            local.mismatched.borrow_mut().remove(&member);
            let welcome = Welcome::decode(&answer.payload).map_err(io::Error::other)?;
            // The previous release sends no standing, so only the level keeps this member's entries
            // out of a log that has another history.
            if welcome.version < hello::STANDINGS {
                let checked = local.core.context().meetings().check_level(level::OLDEST);
                checked.map_err(io::Error::other)?;
            }
            return Ok(welcome);
        }
        let refusal = refusal(&mut answer.payload);
        self.handle_refusal(&refusal);
        if refusal.code == hello::STRANGER {
            // The refusal is the error worth logging.
            let _ = introduction::send(&local.core, local.token, io).await;
        }
        let tls = local.tls.as_deref();
        local.founder.reconsider(&local.core, place, tls).await;
        Err(io::Error::other(refusal.message))
    }

    /// Stops the node if the rejection is permanent.
    fn handle_refusal(&self, refusal: &Status) {
        let context = self.link.local.core.context();
        match refusal.code {
            hello::REMOVED => context.stop(&Error::Removed),
            hello::DATA_MISMATCH if !context.status.is_recovered() => {
                if self.link.local.core.cluster.is_founding() || self.is_outnumbered() {
                    context.stop(&Error::Identity(refusal.message.to_string()));
                }
            }
            hello::DUPLICATE_MEMBER | hello::OUTDATED => {
                let since = self.refused_since.get().unwrap_or_else(Instant::now);
                self.refused_since.set(Some(since));
                let limit = match refusal.code {
                    hello::DUPLICATE_MEMBER => DUPLICATE_MAX,
                    _ => REFUSED_MAX,
                };
                if since.elapsed() > limit {
                    let why = refusal.message.to_string();
                    context.stop(&match refusal.code {
                        hello::DUPLICATE_MEMBER => Error::Identity(why),
                        _ => Error::Outdated(why),
                    });
                }
            }
            _ => self.refused_since.set(None),
        }
    }

    /// Records that this link's member has other data, and returns whether the voters that remain
    /// are no quorum. Fewer may just be left over from before a restore.
    fn is_outnumbered(&self) -> bool {
        let mut mismatched = self.link.local.mismatched.borrow_mut();
        mismatched.insert(self.link.hello.to);
        let voters = self.link.local.core.context().members().last_voters();
        voters.difference(&mismatched).count() <= voters.len() / 2
    }
}
