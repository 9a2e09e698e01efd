//! A gRPC client on one connection, which times its calls.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::future::join;
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use server::rpc::{Kind, Method};
use testkit::call::{framed, request};
use testkit::client::pb;
use tests::sim::tasks::{sleep, spawn};
use tokio::io::DuplexStream;

use crate::network::now;

pub fn path(method: Method) -> String {
    format!("/{}/{}", method.service(), method.name())
}

/// A message, and when to send it.
pub type Request = (Duration, Bytes);

pub struct Answer {
    pub latency: Duration,
    /// The last message, or the text of the error.
    pub result: Result<Bytes, String>,
}

#[derive(Clone)]
pub struct Client {
    connection: SendRequest<Bytes>,
    pub token: Option<String>,
    /// The events after which a watcher counts as answered.
    pub events: usize,
}

impl Client {
    pub async fn new(pipe: DuplexStream) -> Self {
        let mut builder = h2::client::Builder::new();
        // By default it takes a thousand small responses at once for a flood.
        builder.data_frame_budget(1 << 30);
        let (connection, driver) = builder.handshake(pipe).await.unwrap();
        drop(spawn(driver));
        Self {
            connection,
            token: None,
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

    /// Dropping the future cancels the call.
    pub async fn call(self, method: Method, requests: Vec<Request>) -> Vec<Answer> {
        sleep(requests[0].0.saturating_sub(now())).await;
        let token = self.token.as_deref().map(|token| ("token", token));
        let head = request("stoa", &path(method), token.as_slice()).body(());
        let mut connection = self.connection.ready().await.unwrap();
        let (response, mut body) = connection.send_request(head.unwrap(), false).unwrap();
        let is_bidi = method.kind() == Kind::Bidi;
        let sending = async {
            for together in requests.chunk_by(|one, next| one.0 == next.0) {
                sleep(together[0].0.saturating_sub(now())).await;
                let frames = Vec::from_iter(together.iter().map(|it| framed(&it.1)));
                body.send_data(frames.concat().into(), !is_bidi).unwrap();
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
    response: ResponseFuture,
    mut wants_more: impl FnMut(Bytes) -> bool,
) -> Result<(), String> {
    let (head, mut body) = response.await.unwrap().into_parts();
    let mut received = BytesMut::new();
    while let Some(chunk) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(chunk.len()).unwrap();
        received.extend_from_slice(&chunk);
        while let Some(end) = received.get(1..5).map(|mut len| 5 + len.get_u32() as usize)
            && end <= received.len()
        {
            if !wants_more(received.split_to(end).freeze().slice(5..)) {
                return Ok(());
            }
        }
    }
    let trailers = body.trailers().await.unwrap().unwrap_or(head.headers);
    match trailers["grpc-status"] == "0" {
        true => Ok(()),
        false => Err(trailers["grpc-message"].to_str().unwrap().to_owned()),
    }
}
