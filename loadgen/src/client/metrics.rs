//! Reads a gauge from `/metrics` on a server's client port.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::Options;
use super::dial::dial;

/// Far more than any server's metrics.
const PAGE_BYTES_MAX: u64 = 16 << 20;

/// The gauge `name` of the endpoint that `number` selects, or `None` if it cannot be read.
pub async fn gauge(options: &Options, number: usize, name: &str) -> Option<f64> {
    let read = async {
        let endpoint = options.endpoint(number).ok()?;
        let mut socket = dial(&endpoint, options, b"http/1.1").await.ok()?;
        // An HTTP/1.0 response is never chunked.
        let host = endpoint.authority();
        let request = format!("GET /metrics HTTP/1.0\r\nHost: {host}\r\n\r\n");
        socket.write_all(request.as_bytes()).await.ok()?;
        socket.flush().await.ok()?;
        let mut lines = BufReader::new(socket.take(PAGE_BYTES_MAX)).lines();
        loop {
            let line = lines.next_line().await.ok()??;
            if let Some((_, value)) = line.split_once(' ').filter(|(found, _)| *found == name) {
                return value.trim().parse().ok();
            }
        }
    };
    let read = tokio::time::timeout(options.dial_limit(), read).await;
    read.ok().flatten()
}
