//! Fetches pages from the peer ports of other members, before any core starts.

use std::io::{self, Read, Write};
use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use client::http1;

use super::stream;
use crate::config::{Destination, Url};
use crate::tls::Tls;

/// Timeout of each socket operation.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Response size limit.
pub const BYTES_MAX: usize = 32 << 20;

/// Asks all `urls` at once, and returns the whole response of each.
pub fn all<'a>(
    urls: impl IntoIterator<Item = &'a String>,
    path: &str,
    tls: Option<&Tls>,
) -> Vec<(&'a String, io::Result<Vec<u8>>)> {
    thread::scope(|scope| {
        let begin = |url: &'a String| {
            (
                url,
                thread::Builder::new().spawn_scoped(scope, move || one(url, path, tls)),
            )
        };
        let asked: Vec<_> = urls.into_iter().map(begin).collect();
        let join =
            |it: thread::ScopedJoinHandle<'_, _>| it.join().unwrap_or_else(|it| resume_unwind(it));
        asked
            .into_iter()
            .map(|(url, thread)| (url, thread.and_then(join)))
            .collect()
    })
}

pub fn one(url: &str, path: &str, tls: Option<&Tls>) -> io::Result<Vec<u8>> {
    let url = Url::parse(url).map_err(io::Error::other)?;
    let mut answer = Err(io::Error::other("host name does not resolve"));
    for to in url.destinations() {
        answer = answer.or_else(|_| one_at(&url, &to, path, tls));
    }
    answer
}

fn one_at(url: &Url, to: &Destination, path: &str, tls: Option<&Tls>) -> io::Result<Vec<u8>> {
    let (mut stream, _) = stream::connect_blocking((url, to), tls, ANSWER_MAX)?;
    stream.write_all(&http1::get(url.authority(), path))?;
    stream.flush()?;
    let mut answer = Vec::new();
    stream.take(BYTES_MAX as u64).read_to_end(&mut answer)?;
    Ok(answer)
}
