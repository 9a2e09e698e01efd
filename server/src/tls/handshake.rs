//! Server-side TLS handshake. Its cryptography takes about 200 µs of CPU, so it runs on worker
//! threads and the executor only does the I/O. A burst of new connections therefore barely affects
//! established clients.

use std::io::{self, ErrorKind};
use std::sync::{Arc, OnceLock};

use futures::channel::oneshot;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::workers::Workers;

/// Read size. Fits a client's first flight, and usually its second.
const READ_BYTES: usize = 4 << 10;

/// Worker queue capacity. Further handshakes wait for a slot until they time out.
const WAITING_MAX: usize = 1 << 10;

/// Bytes received from a client, and the connection to feed them to.
struct Job {
    connection: ServerConnection,
    received: Vec<u8>,
    reply: oneshot::Sender<Step>,
}

struct Step {
    connection: ServerConnection,
    /// Bytes to send to the client, even if the handshake failed.
    output: Vec<u8>,
    result: io::Result<()>,
}

/// Performs the server side of the handshake on `io`.
///
/// # Errors
/// The client disconnects, does not speak TLS, or is rejected by `config`.
pub async fn accept<IO>(config: Arc<ServerConfig>, mut io: IO) -> io::Result<TlsStream<IO>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let new = ServerConnection::new(config.clone());
    let mut connection = new.map_err(io::Error::other)?;
    while connection.is_handshaking() {
        let mut received = vec![0; READ_BYTES];
        let len = io.read(&mut received).await?;
        if len == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        received.truncate(len);
        let (reply, stepped) = oneshot::channel();
        let job = Job {
            connection,
            received,
            reply,
        };
        threads()?.add(job).await;
        let step = stepped.await.map_err(io::Error::other)?;
        io.write_all(&step.output).await?;
        io.flush().await?;
        step.result?;
        connection = step.connection;
    }
    wrap(config, io, connection).await
}

/// This is the only way to wrap an established connection in a `TlsStream`.
pub async fn wrap<IO: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ServerConfig>,
    io: IO,
    connection: ServerConnection,
) -> io::Result<TlsStream<IO>> {
    let acceptor = TlsAcceptor::from(config);
    acceptor.accept_with(io, |new| *new = connection).await
}

fn threads() -> io::Result<&'static Workers<Job>> {
    static THREADS: OnceLock<Workers<Job>> = OnceLock::new();
    if let Some(threads) = THREADS.get() {
        return Ok(threads);
    }
    let threads = Workers::start(WAITING_MAX, do_job)?;
    Ok(THREADS.get_or_init(|| threads))
}

fn do_job(job: Job) {
    if job.reply.is_canceled() {
        return;
    }
    let mut connection = job.connection;
    let result = feed(&mut connection, &job.received);
    let mut output = Vec::new();
    while connection.wants_write() && connection.write_tls(&mut output).is_ok() {}
    let _ = job.reply.send(Step {
        connection,
        output,
        result,
    });
}

/// Processes bytes from the client.
pub(super) fn feed(connection: &mut ServerConnection, mut received: &[u8]) -> io::Result<()> {
    // After a `close_notify` rustls consumes nothing more.
    while !received.is_empty() && connection.read_tls(&mut received)? > 0 {
        let processed = connection.process_new_packets();
        processed.map_err(|e| io::Error::new(ErrorKind::InvalidData, e))?;
    }
    Ok(())
}
