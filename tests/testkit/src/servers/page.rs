//! Fetches HTTP endpoints such as metrics and health. Uses HTTP/1.0 to avoid chunked encoding.
#![allow(clippy::missing_panics_doc, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const LIMIT: Duration = crate::limit::WAIT_TIMEOUT;

/// Returns the status and body of `GET path`.
pub fn page(addr: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    let (head, body) = whole(addr, path)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let other = || io::Error::other(format!("no answer of HTTP: {head:?}"));
    Ok((status.ok_or_else(other)?, body))
}

/// Scrapes `/metrics`, summing each metric over its labels.
pub fn samples(addr: SocketAddr) -> BTreeMap<String, f64> {
    let (status, text) = page(addr, "/metrics").unwrap();
    assert_eq!(status, 200);
    let mut samples = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap();
        let name = name.split('{').next().unwrap();
        *samples.entry(name.to_owned()).or_insert(0.0) += value.parse::<f64>().unwrap();
    }
    samples
}

/// Scrapes the values of a metric that has only the label `core`, in the order of the cores.
pub fn of_each_core(addr: SocketAddr, metric: &str) -> io::Result<Vec<u64>> {
    let (_, text) = page(addr, "/metrics")?;
    let start = format!("{metric}{{core=");
    let lines = text.lines().filter(|line| line.starts_with(&start));
    let values = lines.filter_map(|line| line.rsplit(' ').next());
    values
        .map(|it| it.parse().map_err(io::Error::other))
        .collect()
}

/// Returns the response head and body of `GET path`.
pub fn whole(addr: SocketAddr, path: &str) -> io::Result<(String, String)> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(LIMIT))?;
    write!(
        stream,
        "GET {path} HTTP/1.0\r\nHost: {addr}\r\nConnection: close\r\n\r\n"
    )?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let other = || io::Error::other(format!("no answer of HTTP: {text:?}"));
    let (head, body) = text.split_once("\r\n\r\n").ok_or_else(other)?;
    Ok((head.to_owned(), body.to_owned()))
}
