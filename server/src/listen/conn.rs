//! Detects whether a client connection is HTTP/2 or HTTP/1 and dispatches it. `accept` starts one
//! [`serve`] per connection.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use runtime::seam::{Duplex, Time};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader};

use crate::grpc;
use crate::grpc::context::Client;
use crate::grpc::http_request::Pages;
use crate::grpc::service::Service;
use crate::http;
use crate::http::front::{Front, Traffic};
use crate::net::HANDSHAKE;
use crate::net::rejected;
use crate::net::silent::Silent;
use crate::tls::Tls;

/// Enough of the HTTP/2 preface to detect it, since HTTP/1 has no `PRI` method.
const PREFACE: &[u8] = b"PRI ";

/// Serves a connection until it closes. Fails with `TimedOut` if the peer never sends anything.
pub async fn serve<S, T, H, IO>(
    front: &Rc<Front<S, T, H>>,
    silent: &Silent,
    mut io: IO,
    client: Client,
) -> io::Result<()>
where
    S: Service,
    T: Time,
    H: http::Handler,
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let (node, drain) = (&front.node, &front.drain);
    let Some((head, len)) = hear(front, silent, sniff(&mut io)).await? else {
        return Ok(());
    };
    let head = &head[..len];
    match (head == PREFACE, front.traffic) {
        _ if head.is_empty() => Ok(()),
        (true, Traffic::Pages | Traffic::Metrics) | (false, Traffic::Calls) => {
            Err(io::ErrorKind::InvalidData.into())
        }
        (true, _) => {
            let pages = pages(front, &client);
            grpc::conn::serve(node.clone(), head, io, client, drain.clone(), pages).await
        }
        (false, _) => http::serve::serve(front, head, erase(io), client).await,
    }
}

/// Hides a stream's type, so that the servers are not compiled once for each kind of stream. Costs
/// one indirect call per read or write; plain gRPC does without.
fn erase<'a>(io: impl Duplex + 'a) -> Box<dyn Duplex + 'a> {
    Box::new(io)
}

/// Returns the handler for non-gRPC HTTP/2 requests. As in etcd, they are served only over TLS.
fn pages<S, T, H>(front: &Rc<Front<S, T, H>>, client: &Client) -> Option<Pages>
where
    S: Service,
    T: Time,
    H: http::Handler,
{
    if !client.is_secured || front.traffic != Traffic::All {
        return None;
    }
    let (front, client) = (front.clone(), client.clone());
    Some(Rc::new(move |head, io| {
        let (front, client) = (front.clone(), client.clone());
        Box::pin(async move {
            // The other end of the pipe sees any failure.
            let _ = http::serve::serve(&front, &head, erase(io), client).await;
        })
    }))
}

/// Like [`serve`], for a TLS listener that may also accept plaintext.
pub async fn serve_secured<S, T, H, IO>(
    front: &Rc<Front<S, T, H>>,
    silent: &Silent,
    tls: &Tls,
    io: IO,
    peer: Option<SocketAddr>,
) -> io::Result<()>
where
    S: Service,
    T: Time,
    H: http::Handler,
    IO: AsyncRead + AsyncWrite + Unpin,
{
    if !front.takes_plain {
        return serve_tls(front, silent, tls, erase(io), peer).await;
    }
    // Only the first byte is buffered: later reads are no smaller than the buffer, and pass it by.
    let mut io = BufReader::with_capacity(1, io);
    match hear(front, silent, io.fill_buf()).await? {
        None | Some([]) => Ok(()),
        Some([HANDSHAKE]) => serve_tls(front, silent, tls, erase(io), peer).await,
        Some(_) => serve(front, silent, erase(io), peer.into()).await,
    }
}

/// Performs the TLS handshake, then serves the connection.
async fn serve_tls<S, T, H, IO>(
    front: &Rc<Front<S, T, H>>,
    silent: &Silent,
    tls: &Tls,
    io: IO,
    peer: Option<SocketAddr>,
) -> io::Result<()>
where
    S: Service,
    T: Time,
    H: http::Handler,
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let has_calls = matches!(front.traffic, Traffic::All | Traffic::Calls);
    let checked = peer.filter(|_| front.traffic == Traffic::Metrics);
    let secured = hear(front, silent, tls.accept(io, checked, has_calls)).await;
    let secured = secured.inspect_err(|error| rejected::note("client", peer, error))?;
    let Some(secured) = secured else {
        return Ok(());
    };
    let client = Client {
        address: peer,
        certified: tls.user_of(&secured),
        is_secured: true,
        // etcd serves these connections with Go's HTTP server, which does not limit pings.
        may_ping: front.traffic == Traffic::All,
    };
    serve(front, silent, erase(secured), client).await
}

/// Awaits a connection's first input within the handshake timeout. Returns `None` if the node
/// starts draining first.
async fn hear<S, T: Time, H, R>(
    front: &Front<S, T, H>,
    silent: &Silent,
    heard: impl Future<Output = io::Result<R>>,
) -> io::Result<Option<R>> {
    let node = &front.node;
    let timeout = node.time.sleep(node.limits.handshake_timeout);
    let waiting = silent.enter();
    waiting.hear(heard, timeout, front.drain.begins()).await
}

/// Reads just enough to detect the HTTP/2 preface. Returns the bytes read and their count, which is
/// 0 if the peer closed without sending anything.
async fn sniff<IO: AsyncRead + Unpin>(io: &mut IO) -> io::Result<([u8; PREFACE.len()], usize)> {
    let mut head = [0; PREFACE.len()];
    let mut have = 0;
    loop {
        let n = io.read(&mut head[have..]).await?;
        have += n;
        if n == 0 && have > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if n == 0 || have == head.len() || head[..have] != PREFACE[..have] {
            return Ok((head, have));
        }
    }
}

#[cfg(test)]
mod tests;
