//! One server's side of a run: its connection, its streams and the execution of steps.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use proto::v3electionpb as el;
use testkit::client::{Client, Receiver, Sender, Status, pb};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::outcome::{Outcome, Setting};
use super::script::users::password;
use super::step::{Call, OBSERVE, plain};
use super::watches::{SETTLED, WATCH_STREAMS};

/// Timeout for a response or event; long because several servers share a possibly busy machine.
pub(super) const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

/// The user that the harness itself uses when auth is enabled.
pub const ROOT: &str = "root";

/// Responses buffered per stream until the script reads them.
const RESPONSES: usize = 1 << 16;

#[derive(Clone, Debug)]
pub struct Party {
    /// How reports name this server.
    pub name: String,
    pub is_etcd: bool,
    pub addr: SocketAddr,
}

pub(super) struct Stream {
    pub(super) requests: Sender<pb::WatchRequest>,
    pub(super) responses: mpsc::Receiver<Result<pb::WatchResponse, Status>>,
    /// The newest revision that the settling watch has received.
    pub(super) settled: i64,
    /// Progress notifications received and not yet consumed.
    pub(super) notices: Vec<Bytes>,
}

/// A connection with its streams.
pub struct Session {
    pub party: Party,
    pub(super) client: Client,
    /// The user and client that send the script's requests; `None` uses the harness's client.
    speaker: Option<(String, Client)>,
    pub(super) setting: Setting,
    pub(super) streams: Vec<Stream>,
    renew: (
        Sender<pb::LeaseKeepAliveRequest>,
        Receiver<pb::LeaseKeepAliveResponse>,
    ),
    /// Active watches, by stream and id.
    pub watches: BTreeMap<(usize, i64), pb::WatchCreateRequest>,
    /// Normalized responses of each watch since the last comparison, including watches that have
    /// ended.
    pub told: BTreeMap<(usize, i64), Vec<pb::WatchResponse>>,
    /// Last revision that each watch received, and whether more fragments of it follow.
    pub(super) last: BTreeMap<(usize, i64), (i64, bool)>,
    /// Violations of etcd's guarantees seen so far.
    pub faults: Vec<String>,
    /// Blocked campaigns and locks, by step number.
    pub(super) waiting: BTreeMap<usize, JoinHandle<Outcome>>,
    /// Observe streams, by election name.
    pub(super) observers: BTreeMap<Bytes, mpsc::Receiver<Result<el::LeaderResponse, Status>>>,
}

/// Reads a stream in the background, so that a server never waits for us.
fn read_all<A: Message + Default + Send + 'static>(
    mut receiver: Receiver<A>,
) -> mpsc::Receiver<Result<A, Status>> {
    let (tell, responses) = mpsc::channel(RESPONSES);
    tokio::spawn(async move {
        while let Some(response) = receiver.next().await.transpose() {
            let failed = response.is_err();
            if tell.send(response).await.is_err() || failed {
                break;
            }
        }
    });
    responses
}

/// Authenticates `user` and returns a client that sends its token.
async fn log_in(client: &Client, user: &str) -> Result<Client, Status> {
    let request = pb::AuthenticateRequest {
        name: user.to_owned(),
        password: password(user),
    };
    let path = "/etcdserverpb.Auth/Authenticate";
    let answer: pb::AuthenticateResponse = client.unary(path, &request).await?;
    // Few enough tokens to leak.
    let token = answer.token.leak();
    Ok(client.clone().with_metadata(&[("token", token)]))
}

impl Session {
    /// Connects and opens the streams.
    pub async fn open(party: Party, setting: Setting) -> io::Result<Session> {
        let client = Client::connect(party.addr).await?.with_timeout(LIMIT);
        // The login fails if auth is disabled.
        let client = log_in(&client, ROOT).await.unwrap_or(client);
        let mut streams = Vec::new();
        for _ in 0..WATCH_STREAMS {
            let (requests, receiver) = client.watch().await.map_err(io::Error::other)?;
            streams.push(Stream {
                requests,
                responses: read_all(receiver),
                settled: 0,
                notices: Vec::new(),
            });
        }
        let renew = client.keep_alive().await.map_err(io::Error::other)?;
        let mut session = Session {
            party,
            client,
            speaker: None,
            setting: Setting {
                opened: Instant::now(),
                ..setting
            },
            streams,
            renew,
            watches: BTreeMap::new(),
            told: BTreeMap::new(),
            last: BTreeMap::new(),
            faults: Vec::new(),
            waiting: BTreeMap::new(),
            observers: BTreeMap::new(),
        };
        session.watch_settling().await.map_err(io::Error::other)?;
        Ok(session)
    }

    /// Reconnects after a restart, dropping all streams. Keeps `opened`, which still bounds how
    /// long ago the lease TTLs were reset.
    pub async fn reopen(&mut self) -> io::Result<()> {
        let opened = self.setting.opened;
        let faults = std::mem::take(&mut self.faults);
        let speaker = self.speaker.take();
        *self = Session::open(self.party.clone(), self.setting).await?;
        if let Some((user, _)) = speaker {
            self.switch_user(&user).await;
        }
        self.setting.opened = opened;
        self.faults = faults;
        Ok(())
    }

    pub async fn call(&self, call: &Call) -> Outcome {
        let speaker = self.speaker.as_ref().map(|(_, client)| client);
        call.ask(speaker.unwrap_or(&self.client), self.setting)
            .await
    }

    /// As [`Session::call`], with the harness's own credentials.
    pub async fn call_as_root(&self, call: &Call) -> Outcome {
        call.ask(&self.client, self.setting).await
    }

    /// Sends later requests as `user`; an empty name sends no token.
    pub async fn switch_user(&mut self, user: &str) -> Outcome {
        let nobody = self.client.clone().with_metadata(&[]);
        let (client, outcome) = match user {
            "" => (nobody, Outcome::word("nobody speaks")),
            user => match log_in(&nobody, user).await {
                Ok(client) => (client, Outcome::word("speaks")),
                Err(status) => (nobody, Outcome::Refused(status)),
            },
        };
        if let Ok(renew) = client.keep_alive().await {
            self.renew = renew;
        }
        self.speaker = Some((user.to_owned(), client));
        outcome
    }

    pub async fn renew(&mut self, id: i64) -> Outcome {
        let (requests, responses) = &mut self.renew;
        let mut result = match requests.send(&pb::LeaseKeepAliveRequest { id }) {
            Err(status) => Err(status),
            Ok(()) => match responses.next_within(LIMIT).await {
                Ok(Some(answer)) => Ok(answer),
                Ok(None) => Err(Status::transport("no answer to a keep-alive")),
                Err(status) => Err(status),
            },
        };
        match &mut result {
            Ok(answer) => plain(&mut answer.header),
            // An error closes the stream, so reopen it.
            Err(_) => {
                let speaker = self.speaker.as_ref().map(|(_, client)| client);
                if let Ok(renew) = speaker.unwrap_or(&self.client).keep_alive().await {
                    self.renew = renew;
                }
            }
        }
        Outcome::of("/etcdserverpb.Lease/LeaseKeepAlive", result)
    }

    /// Starts a call that may block.
    pub(super) fn begin(&mut self, number: usize, call: &Call) {
        let (client, setting, call) = (self.client.clone(), self.setting, call.clone());
        // The call may block for any number of steps.
        let client = client.with_timeout(LIMIT * 1000);
        let ask = async move { call.ask(&client, setting).await };
        self.waiting.insert(number, tokio::spawn(ask));
    }

    pub(super) fn has_ended(&self, number: usize) -> bool {
        self.waiting
            .get(&number)
            .is_none_or(JoinHandle::is_finished)
    }

    /// Awaits a started call, which must be unblocked by now.
    pub(super) async fn end(&mut self, number: usize) -> Outcome {
        let Some(handle) = self.waiting.remove(&number) else {
            return Outcome::word("was not begun");
        };
        let abort = handle.abort_handle();
        match tokio::time::timeout(LIMIT, handle).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(e)) => Outcome::Refused(Status::transport(e)),
            Err(_) => {
                abort.abort();
                Outcome::Refused(Status::transport("a wait that is over does not end"))
            }
        }
    }

    pub(super) async fn observe(&mut self, name: &el::LeaderRequest) -> Outcome {
        match self.client.server_stream(OBSERVE, name).await {
            Ok(receiver) => {
                let responses = read_all(receiver);
                self.observers.insert(name.name.clone(), responses);
                Outcome::word("observed")
            }
            Err(status) => Outcome::Refused(status),
        }
    }

    /// Awaits the next Observe message, which must be due.
    pub(super) async fn observed(&mut self, name: &Bytes) -> Outcome {
        let Some(responses) = self.observers.get_mut(name) else {
            return Outcome::word("is not observed");
        };
        match tokio::time::timeout(LIMIT, responses.recv()).await {
            Ok(Some(mut response)) => {
                if let Ok(answer) = &mut response {
                    // The header revision depends on timing.
                    answer.header = None;
                }
                Outcome::of(OBSERVE, response)
            }
            Ok(None) | Err(_) => Outcome::Refused(Status::transport("the observer is not told")),
        }
    }

    /// Reads keys for the harness's own bookkeeping. Returns none on error.
    pub(super) async fn look(&self, request: &pb::RangeRequest) -> Vec<pb::KeyValue> {
        let answer = self.client.range(request).await;
        answer.map(|a| a.kvs).unwrap_or_default()
    }

    /// The call that puts [`SETTLED`].
    pub(super) fn settling_put() -> Call {
        Call::Put(pb::PutRequest {
            key: Bytes::from_static(SETTLED),
            ..Default::default()
        })
    }
}
