//! A gRPC client on one connection, which times its calls.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use prost::Message;
use server::rpc::{Kind, Method};
use testkit::client::pb;
use tests::sim::grpc::{Channel, Responses};
use tests::sim::tasks::{now, sleep, spawn};

/// A message, and when to send it.
pub type Request = (Duration, Bytes);

pub struct Answer {
    pub latency: Duration,
    /// The last message, or the text of the error.
    pub result: Result<Bytes, String>,
}

#[derive(Clone)]
pub struct Client {
    pub channel: Channel,
    pub token: Option<String>,
    /// Further metadata of its calls.
    pub header: Option<(&'static str, &'static str)>,
    /// The events after which a watcher counts as answered.
    pub events: usize,
}

impl Client {
    pub fn new(channel: Channel) -> Self {
        Self {
            channel,
            token: None,
            header: None,
            events: 0,
        }
    }

    /// Sends all requests on one stream if the method allows it, and else each as a call.
    pub async fn send(self, method: Method, requests: Vec<Request>) -> Vec<Answer> {
        if method.kind() == Kind::Bidi {
            return self.call(method, requests).await;
        }
        let call = |request| spawn(self.clone().call(method, vec![request]));
        let mut answers = Vec::new();
        for call in Vec::from_iter(requests.into_iter().map(call)) {
            answers.extend(call.await.unwrap());
        }
        answers
    }

    /// Sends one request now, and returns its answer.
    pub async fn ask(&self, method: Method, request: impl Message) -> Result<Bytes, String> {
        let request = vec![(now(), request.encode_to_vec().into())];
        self.clone().call(method, request).await.remove(0).result
    }

    /// Dropping the future cancels the call.
    pub async fn call(self, method: Method, requests: Vec<Request>) -> Vec<Answer> {
        sleep(requests[0].0.saturating_sub(now())).await;
        let token = self.token.as_deref().map(|token| ("token", token));
        let metadata = Vec::from_iter(token.into_iter().chain(self.header));
        let (mut body, response) = self.channel.open(method, &metadata).await.unwrap();
        let is_bidi = method.kind() == Kind::Bidi;
        let sending = async {
            for together in requests.chunk_by(|one, next| one.0 == next.0) {
                sleep(together[0].0.saturating_sub(now())).await;
                let messages = Vec::from_iter(together.iter().map(|it| &it.1));
                body.send(&messages, !is_bidi);
            }
        };
        let is_endless = is_bidi || matches!(method, Method::ElectionObserve | Method::HealthWatch);
        let (mut answers, mut last, mut events) = (Vec::new(), Bytes::new(), 0);
        let receiving = receive(response, |message| {
            let answered = match self.events {
                0 => answers.len() + usize::from(is_endless),
                each => {
                    events += pb::WatchResponse::decode(message.clone())
                        .unwrap()
                        .events
                        .len();
                    events / each
                }
            };
            answers.resize(answered, (now(), Ok(message.clone())));
            last = message;
            answered < requests.len()
        });
        let ((), ended) = join(sending, receiving).await;
        let rest = ended.and_then(|()| match is_endless {
            true => Err("the stream ended".to_owned()),
            false => Ok(last),
        });
        answers.resize(requests.len(), (now(), rest));
        let answers = answers.into_iter().zip(requests);
        answers
            .map(|((at, result), (sent, _))| Answer {
                latency: at - sent,
                result,
            })
            .collect()
    }
}

/// Passes on the messages of a response, until it ends or no more are wanted.
async fn receive(
    mut response: Responses,
    mut wants_more: impl FnMut(Bytes) -> bool,
) -> Result<(), String> {
    while let Some(message) = response.next().await.map_err(|it| it.message)?
        && wants_more(message)
    {}
    Ok(())
}
