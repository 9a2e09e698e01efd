//! Reads `/metrics` on a server's client port.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Options;
use super::net::OnTokio;

/// Far more than any server's metrics.
const PAGE_BYTES_MAX: u64 = 16 << 20;

/// The gauge `name` of the endpoint that `number` selects, or `None` if it cannot be read.
pub async fn gauge(options: &Options, number: usize, name: &str) -> Option<f64> {
    let page = page(options, number).await?;
    let mut samples = page.lines().filter_map(|line| line.split_once(' '));
    samples
        .find(|(found, _)| *found == name)?
        .1
        .trim()
        .parse()
        .ok()
}

/// The whole response of the endpoint that `number` selects.
pub async fn page(options: &Options, number: usize) -> Option<String> {
    let read = async {
        let dialler = client::Dialler::new(options.endpoint(number).ok()?, options).ok()?;
        let mut socket = dialler.socket::<OnTokio>(b"http/1.1").await.ok()?;
        // An HTTP/1.0 response is never chunked.
        let host = dialler.endpoint.authority();
        let request = client::http1::head("GET /metrics HTTP/1.0", &[("Host", &*host)]);
        socket.write_all(&request).await.ok()?;
        socket.flush().await.ok()?;
        let mut page = Vec::new();
        // A server may close without ending TLS properly; what it sent still counts.
        let _ = socket.take(PAGE_BYTES_MAX).read_to_end(&mut page).await;
        Some(String::from_utf8_lossy(&page).into_owned())
    };
    let read = tokio::time::timeout(options.dial_limit(), read).await;
    read.ok().flatten()
}
