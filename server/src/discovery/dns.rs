//! Discovery through DNS SRV records (RFC 2782): `_etcd-server-ssl._tcp` lists TLS peers and
//! `_etcd-server._tcp` plaintext peers.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use rand::random;
use resolv_conf::ScopedIp;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use super::{Failure, describe_error};
use crate::config::{Config, urls};

const SERVICES: [(&str, &str); 2] = [("https", "etcd-server-ssl"), ("http", "etcd-server")];

const PORT: u16 = 53;

/// Receive buffer size for a UDP response.
const ANSWER_BYTES: usize = 64 << 10;

/// An SRV target: host without the trailing dot, and port.
type Target = (String, u16);

/// Attempts after which a failure for the service of a scheme that this member does not use is
/// ignored. Some DNS servers fail for every name that they lack, but a cluster may mix schemes.
const UNUSED_ATTEMPTS_MAX: u32 = 2;

/// Returns all members in `--initial-cluster` syntax. Other members are named after their host
/// until they connect and report their real names. An unresolvable target is a retryable error,
/// since skipping it would bootstrap the cluster without that member. `attempt` counts from 1.
pub fn members(
    domain: &str,
    suffix: &str,
    config: &Config,
    attempt: u32,
) -> Result<String, Failure> {
    let servers = Resolver::from_resolv_conf();
    let urls = &config.flags.initial_advertise_peer_urls;
    let own: Vec<SocketAddr> = urls.iter().flat_map(|url| url.addresses()).collect();
    let (mut members, mut has_own) = (Vec::new(), false);
    for (scheme, service) in SERVICES {
        let name = format!("_{service}{suffix}._tcp.{domain}");
        let is_used = urls.iter().any(|url| url.is_tls() == (scheme == "https"));
        let targets = match servers.look_up(&name) {
            Ok(targets) => targets,
            Err(why) if !is_used && attempt > UNUSED_ATTEMPTS_MAX => {
                tracing::warn!(name, error = why, "SRV lookup failed; ignoring this name");
                continue;
            }
            Err(why) => return Err(Failure::Retry(why)),
        };
        for (host, port) in targets {
            let found = (&*host, port).to_socket_addrs().map_err(|error| {
                Failure::Retry(format!("{name}: cannot resolve {host}: {error}"))
            })?;
            let is_own = found.into_iter().any(|address| own.contains(&address));
            has_own |= is_own;
            let member = match is_own {
                true => config.flags.name.clone(),
                false => format!("{host}:{port}"),
            };
            members.push(format!("{member}={scheme}://{host}:{port}"));
        }
    }
    let (found, urls) = (members.join(","), urls::join(urls));
    if has_own {
        return Ok(found);
    }
    let why = match (found.is_empty(), own.is_empty()) {
        (true, _) => format!(
            "there are no SRV records for _etcd-server{suffix}._tcp or \
             _etcd-server-ssl{suffix}._tcp"
        ),
        (_, true) => format!("--initial-advertise-peer-urls {urls} does not resolve"),
        _ => format!("its SRV records list {found}; add one for this member at {urls}"),
    };
    Err(Failure::Missing(format!("--discovery-srv={domain}: {why}")))
}

/// Resolver configuration.
struct Resolver {
    addresses: Vec<SocketAddr>,
    timeout: Duration,
    attempts: u32,
    /// Search domains. A name with at least `ndots` dots is first tried without them.
    search: Vec<String>,
    ndots: usize,
}

impl Resolver {
    /// Reads `/etc/resolv.conf`.
    fn from_resolv_conf() -> Self {
        let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let (found, _) = resolv_conf::Config::parse_with_errors(&text);
        let address = |ip: &ScopedIp| SocketAddr::new(IpAddr::from(ip), PORT);
        let mut addresses: Vec<SocketAddr> = found.nameservers.iter().map(address).collect();
        if addresses.is_empty() {
            addresses.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Self {
            addresses,
            timeout: Duration::from_secs(u64::from(found.timeout.clamp(1, 30))),
            attempts: found.attempts.clamp(1, 5),
            search: found.get_last_search_or_domain().cloned().collect(),
            ndots: found.ndots as usize,
        }
    }

    /// The candidate names for `name`, in the order that Go's resolver tries them.
    fn names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let longer = self.search.iter().map(|end| format!("{name}.{end}"));
        let mut names: Vec<String> = longer.collect();
        let is_first = name.matches('.').count() >= self.ndots;
        names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
        names
    }

    /// The targets of the first candidate name that has any. If none has, a failure for any of
    /// them is an error, since that may be the one with the records.
    fn look_up(&self, name: &str) -> Result<Vec<Target>, String> {
        let mut failed = None;
        for longer in self.names(name) {
            match self.query_servers(&longer) {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => {}
                Err(why) => failed = Some(format!("{longer}: {why}")),
            }
        }
        failed.map_or(Ok(Vec::new()), Err)
    }

    /// Queries each name server in turn and returns the first successful response.
    fn query_servers(&self, name: &str) -> Result<Vec<Target>, String> {
        let mut last = String::new();
        for _ in 0..self.attempts {
            for server in &self.addresses {
                match self.query(*server, name) {
                    Ok(answer) => return Ok(answer),
                    Err(why) => last = format!("{server}: {why}"),
                }
            }
        }
        Err(last)
    }

    fn query(&self, server: SocketAddr, name: &str) -> Result<Vec<Target>, String> {
        let id = random();
        let mut query = Packet::new_query(id);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let asked = Name::new(name.trim_end_matches('.')).map_err(|error| error.to_string())?;
        let question = Question::new(asked, TYPE::SRV.into(), CLASS::IN.into(), false);
        query.questions.push(question);
        let query = query.build_bytes_vec().map_err(|error| error.to_string())?;
        let asked = self.query_udp(server, &query, id);
        let mut answer = asked.map_err(|error| describe_error(&error))?;
        let is_truncated = |answer: &[u8]| {
            Packet::parse(answer).is_ok_and(|it| it.has_flags(PacketFlag::TRUNCATION))
        };
        if is_truncated(&answer) {
            let whole = self.query_tcp(server, &query);
            answer = whole.map_err(|error| describe_error(&error))?;
        }
        read(&answer)
    }

    fn query_udp(&self, server: SocketAddr, query: &[u8], id: u16) -> std::io::Result<Vec<u8>> {
        let any: SocketAddr = match server {
            SocketAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
            SocketAddr::V6(_) => ([0; 16], 0).into(),
        };
        let socket = UdpSocket::bind(any)?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(self.timeout))?;
        socket.send(query)?;
        let mut answer = vec![0; ANSWER_BYTES];
        loop {
            let len = socket.recv(&mut answer)?;
            // Ignore datagrams with a different query ID.
            if answer[..len].starts_with(&id.to_be_bytes()) {
                answer.truncate(len);
                return Ok(answer);
            }
        }
    }

    /// Queries over TCP, for responses too large for a datagram.
    fn query_tcp(&self, server: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect_timeout(&server, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat())?;
        let mut len = [0; 2];
        stream.read_exact(&mut len)?;
        let mut answer = vec![0; usize::from(u16::from_be_bytes(len))];
        stream.read_exact(&mut answer)?;
        Ok(answer)
    }
}

/// Extracts the SRV targets from a response. NXDOMAIN is not an error.
fn read(answer: &[u8]) -> Result<Vec<Target>, String> {
    let answer = Packet::parse(answer).map_err(|error| error.to_string())?;
    match answer.rcode() {
        RCODE::NoError | RCODE::NameError => {}
        other => return Err(format!("DNS error {other:?}")),
    }
    let found = answer
        .answers
        .iter()
        .filter_map(|record| match &record.rdata {
            RData::SRV(srv) => Some((srv.target.to_string(), srv.port)),
            _ => None,
        });
    Ok(found.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_domains_follow_ndots() {
        let servers = Resolver {
            addresses: Vec::new(),
            timeout: Duration::ZERO,
            attempts: 1,
            search: vec!["svc.local".to_owned(), "local".to_owned()],
            ndots: 3,
        };
        let names = |name| servers.names(name).join(" ");
        assert_eq!(names("a.b."), "a.b.");
        assert_eq!(names("a.b"), "a.b.svc.local a.b.local a.b");
        assert_eq!(names("a.b.c.d"), "a.b.c.d a.b.c.d.svc.local a.b.c.d.local");
    }
}
