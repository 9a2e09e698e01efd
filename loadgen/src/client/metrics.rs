//! Reads `/metrics`, `/debug/vars` and the time on a server's client port.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Options;
use super::net::OnTokio;

/// Far more than any server's metrics.
const PAGE_BYTES_MAX: u64 = 16 << 20;

/// The gauge `name` of the endpoint that `number` selects, or `None` if it cannot be read.
pub async fn gauge(options: &Options, number: usize, name: &str) -> Option<f64> {
    value(&page(options, number).await?, name)
}

/// The page cache's part of a Stoa's resident memory. `None` for the page of another server.
pub fn cache_bytes(page: &str) -> Option<f64> {
    value(page, "stoa_memory_cache_bytes")
}

/// The metric `name` of `page`, summed over its labels.
pub fn sum(page: &str, name: &str) -> Option<f64> {
    let values = crate::shape::samples(page, name).map(|it| it.1);
    values.reduce(|a, b| a + b)
}

/// The metric `name` of `page`, if it has no labels.
pub fn value(page: &str, name: &str) -> Option<f64> {
    let mut samples = page.lines().filter_map(|line| line.split_once(' '));
    samples
        .find(|(found, _)| *found == name)?
        .1
        .trim()
        .parse()
        .ok()
}

/// The whole seconds since 1970, by the clock of the endpoint that `number` selects.
pub async fn date(options: &Options, number: usize) -> Option<std::time::Duration> {
    let response = get(options, number, "/version").await?;
    let mut headers = response.lines().filter_map(|line| line.split_once(": "));
    let (_, date) = headers.find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    let date = httpdate::parse_http_date(date).ok()?;
    date.duration_since(std::time::UNIX_EPOCH).ok()
}

/// The whole response of the endpoint that `number` selects.
pub async fn page(options: &Options, number: usize) -> Option<String> {
    get(options, number, "/metrics").await
}

/// The JSON at `/debug/vars` of the endpoint that `number` selects.
pub async fn variables(options: &Options, number: usize) -> Option<serde_json::Value> {
    let response = get(options, number, "/debug/vars").await?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

async fn get(options: &Options, number: usize, path: &str) -> Option<String> {
    let read = async {
        let dialler = client::Dialler::new(options.endpoint(number).ok()?, options).ok()?;
        let mut socket = dialler.socket::<OnTokio>(b"http/1.1").await.ok()?;
        // An HTTP/1.0 response is never chunked.
        let host = dialler.endpoint.authority();
        let request = client::http1::head(format!("GET {path} HTTP/1.0"), &[("Host", &*host)]);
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
