//! Checks before an import that no other member still runs etcd. Such a member could go on taking
//! writes, and would lose its quorum as its peers are converted. Used by `import`.

use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use client::http1::{self, Response};

use crate::config::{Destination, Url};
use crate::peer::pages::SHARDS_HEADER;
use crate::peer::stream::connect_blocking;
use crate::tls::Tls;

/// How long to keep asking peers that give no clear answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of each socket operation.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY: Duration = Duration::from_millis(100);

/// What is behind a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Found {
    /// The host refuses the connection.
    Nothing,
    Stoa,
    Etcd,
    /// No answer that rules etcd out, and why.
    Unknown(String),
}

/// Checks that etcd runs at none of `urls`. With `assume_stopped`, only an answer from etcd counts.
///
/// # Errors
/// The reason and the remedy, if etcd runs or may run at one of them.
pub fn check_stopped(urls: &[&str], tls: Option<&Tls>, assume_stopped: bool) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        // Every round asks all, since a supervisor may have started etcd again.
        let mut unknown = Vec::new();
        for url in urls {
            match probe(url, tls) {
                Found::Nothing | Found::Stoa => {}
                Found::Unknown(why) => unknown.push(format!("{url} ({why})")),
                Found::Etcd => {
                    return Err(format!(
                        "the member at {url} still runs etcd, and Stoa and etcd cannot share a \
                         cluster. Nothing was changed: start etcd here again, so that the cluster \
                         keeps its quorum. To migrate the members, stop all of them, then start \
                         Stoa on each (docs/operate/migrate.md)"
                    ));
                }
            }
        }
        if unknown.is_empty() || assume_stopped {
            return Ok(());
        }
        if begun.elapsed() > CHECK_TIMEOUT {
            return Err(format!(
                "cannot tell whether etcd still runs at {}. Nothing was changed. To migrate the \
                 members, stop all of them, then start Stoa on each; if you have checked that etcd \
                 runs on none, add --assume-etcd-stopped (docs/operate/migrate.md)",
                unknown.join(", ")
            ));
        }
        std::thread::sleep(RETRY);
    }
}

fn probe(url: &str, tls: Option<&Tls>) -> Found {
    let url = match Url::parse(url) {
        Ok(url) => url,
        Err(why) => return Found::Unknown(why),
    };
    let mut answers = Vec::new();
    let mut why = "its name does not resolve".to_owned();
    for to in url.destinations() {
        let is_ipv6 = matches!(to, Destination::Address(addr) if addr.is_ipv6());
        match connect_blocking((&url, &to), tls, SOCKET_TIMEOUT) {
            Ok((stream, _)) => {
                answers.push(exchange(stream, url.authority()).unwrap_or_else(unknown))
            }
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                answers.push(Found::Nothing);
            }
            // The name may have an address of a family that this host does not use.
            Err(error) if is_ipv6 && has_no_route(&error) => why = error.to_string(),
            Err(error) => answers.push(unknown(error)),
        }
    }
    let weight = |found: &Found| match found {
        Found::Nothing => 0,
        Found::Unknown(_) => 1,
        Found::Stoa => 2,
        Found::Etcd => 3,
    };
    let found = answers.into_iter().max_by_key(weight);
    found.unwrap_or(Found::Unknown(why))
}

fn has_no_route(error: &io::Error) -> bool {
    let number = error.raw_os_error().unwrap_or_default();
    [libc::EAFNOSUPPORT, libc::EADDRNOTAVAIL, libc::ENETUNREACH].contains(&number)
}

fn unknown(error: io::Error) -> Found {
    Found::Unknown(crate::resolver::describe_error(&error))
}

/// Asks for the version, which both servers tell without a quorum. Reads only the head of the
/// response, because the peer may keep the connection open.
fn exchange(mut stream: impl Read + Write, host: &str) -> io::Result<Found> {
    stream.write_all(&http1::get(host, "/version"))?;
    stream.flush()?;
    let found = read_head(&http1::read_head(stream, CHECK_TIMEOUT)?);
    found.ok_or_else(|| io::Error::other("connected, but got no response"))
}

/// `None` if the head is incomplete.
fn read_head(answer: &[u8]) -> Option<Found> {
    let Ok(response) = Response::parse(answer).transpose()? else {
        return Some(Found::Unknown("the response is not HTTP".to_owned()));
    };
    Some(match response.code {
        _ if response.header(SHARDS_HEADER).is_some() => Found::Stoa,
        200 => Found::Etcd,
        code => Found::Unknown(format!("HTTP status {code}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stoa_response_rules_out_etcd() {
        let found = |answer: &str| read_head(answer.as_bytes());
        let ours = format!("HTTP/1.1 200 OK\r\n{SHARDS_HEADER}: 4\r\n\r\n");
        assert_eq!(found(&ours), Some(Found::Stoa));
        assert_eq!(found(&ours[..ours.len() - 2]), None);
        assert_eq!(found("HTTP/1.1 200 OK\r\n\r\n"), Some(Found::Etcd));
        for answer in ["HTTP/1.1 502 Bad Gateway\r\n\r\n", "\x15\x03\x01"] {
            assert!(matches!(found(answer), Some(Found::Unknown(_))), "{answer}");
        }
        let unix = probe("unix://member:2380", None);
        assert!(matches!(unix, Found::Unknown(_)), "{unix:?}");
    }
}
