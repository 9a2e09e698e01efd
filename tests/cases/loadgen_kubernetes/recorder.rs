//! A gRPC proxy that records the shape of each request: all but names, values and revisions.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use prost::Message;
use testkit::client::pb;
use tests::differ::text;
use tokio::net::{TcpListener, TcpStream};

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Default)]
pub struct Requests {
    pub shapes: BTreeMap<String, usize>,
    /// The size of the last value of each key.
    pub sizes: BTreeMap<Bytes, usize>,
}

impl Requests {
    fn add(&mut self, path: &str, requires_leader: bool, message: &[u8]) {
        let method = path.rsplit('/').next().unwrap();
        if method == "Txn" {
            for op in pb::TxnRequest::decode(message).unwrap().success {
                if let Some(pb::request_op::Request::RequestPut(put)) = op.request {
                    self.sizes.insert(put.key, put.value.len());
                }
            }
        }
        let text = text::encoded_request(path, message);
        let text = text.replace("\\\\", "").replace("\\\"", "");
        // The keys of a list, count or watch name a resource.
        let keeps_keys = method != "Txn" && text.contains("range_end");
        let parts = text.split('"').step_by(if keeps_keys { 1 } else { 2 });
        let mut shape = format!("{method} ");
        for letter in parts.flat_map(str::chars) {
            let numbers = ["revision:", "version:", "lease:", "ID:"];
            if !(letter.is_ascii_digit() && numbers.iter().any(|name| shape.ends_with(name))) {
                shape.push(letter);
            }
        }
        if requires_leader && method == "RangeStream" {
            shape.push_str(" hasleader");
        }
        // The generator names its leases itself, so that it can always revoke them.
        *self.shapes.entry(shape.replace(",ID:", "")).or_default() += 1;
    }
}

/// Returns the endpoint of a proxy to `server`, and what passes it.
pub fn start(
    runtime: &tokio::runtime::Runtime,
    server: SocketAddr,
) -> (String, Arc<Mutex<Requests>>) {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::<Mutex<Requests>>::default();
    let shared = requests.clone();
    runtime.spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(serve(near, server, shared.clone()));
        }
    });
    (endpoint, requests)
}

async fn serve(near: TcpStream, server: SocketAddr, requests: Arc<Mutex<Requests>>) -> Ended {
    let far = TcpStream::connect(server).await?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    let mut near = h2::server::handshake(near).await?;
    let (far, connection) = h2::client::handshake(far).await?;
    tokio::spawn(connection);
    while let Some((request, mut respond)) = near.accept().await.transpose()? {
        let ((head, body), requests) = (request.into_parts(), requests.clone());
        let (uri, mut far) = (head.uri.clone(), far.clone().ready().await?);
        let requires_leader = head.headers.contains_key("hasleader");
        let (response, to) = far.send_request(http::Request::from_parts(head, ()), false)?;
        let record = move |message: &[u8]| {
            requests
                .lock()
                .unwrap()
                .add(uri.path(), requires_leader, message)
        };
        tokio::spawn(forward(body, to, record));
        tokio::spawn(async move {
            let (head, body) = response.await?.into_parts();
            let head = http::Response::from_parts(head, ());
            let to = respond.send_response(head, body.is_end_stream())?;
            forward(body, to, |_| {}).await
        });
    }
    Ok(())
}

async fn forward(
    mut from: h2::RecvStream,
    mut to: h2::SendStream<Bytes>,
    see: impl Fn(&[u8]),
) -> Ended {
    let mut held = Vec::new();
    while let Some(data) = from.data().await.transpose()? {
        from.flow_control().release_capacity(data.len())?;
        held.extend_from_slice(&data);
        while let Some(([_, len @ ..], rest)) = held.split_first_chunk::<5>()
            && let Some(message) = rest.get(..u32::from_be_bytes(*len) as usize)
        {
            see(message);
            held.drain(..5 + message.len());
        }
        to.send_data(data, false)?;
    }
    match from.trailers().await? {
        Some(trailers) => Ok(to.send_trailers(trailers)?),
        None => Ok(to.send_data(Bytes::new(), true)?),
    }
}
