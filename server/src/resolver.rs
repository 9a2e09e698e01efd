//! A blocking DNS client for what the system's resolver does not tell: SRV records, and all PTR
//! records of an address.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rand::random;
use resolv_conf::ScopedIp;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

const PORT: u16 = 53;

/// Receive buffer size for a UDP response.
const ANSWER_BYTES: usize = 64 << 10;

/// A host without the trailing dot, and its port if it is the target of an SRV record.
pub type Target = (String, u16);

/// Resolver configuration.
pub struct Resolver {
    addresses: Vec<SocketAddr>,
    timeout: Duration,
    attempts: u32,
    /// Search domains. A name with at least `ndots` dots is first tried without them.
    search: Vec<String>,
    ndots: usize,
}

impl Resolver {
    /// Reads `/etc/resolv.conf`.
    pub fn from_resolv_conf() -> Self {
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

    /// The SRV targets of the first candidate name that has any. If none has, a failure for any of
    /// them is an error, since that may be the one with the records.
    pub fn services(&self, name: &str) -> Result<Vec<Target>, String> {
        let mut failed = None;
        for longer in self.names(name) {
            match self.query_servers(&longer, TYPE::SRV) {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => {}
                Err(why) => failed = Some(format!("{longer}: {why}")),
            }
        }
        failed.map_or(Ok(Vec::new()), Err)
    }

    /// The names in the PTR records of `address`. None if the lookup fails.
    pub fn names_of(&self, address: IpAddr) -> Vec<String> {
        let found = self.query_servers(&reverse_name(address), TYPE::PTR);
        found.into_iter().flatten().map(|(host, _)| host).collect()
    }

    /// Queries each name server in turn and returns the first successful response.
    fn query_servers(&self, name: &str, kind: TYPE) -> Result<Vec<Target>, String> {
        let mut last = String::new();
        for _ in 0..self.attempts {
            for server in &self.addresses {
                match self.query(*server, name, kind) {
                    Ok(answer) => return Ok(answer),
                    Err(why) => last = format!("{server}: {why}"),
                }
            }
        }
        Err(last)
    }

    fn query(&self, server: SocketAddr, name: &str, kind: TYPE) -> Result<Vec<Target>, String> {
        let id = random();
        let mut query = Packet::new_query(id);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let asked = Name::new(name.trim_end_matches('.')).map_err(|error| error.to_string())?;
        let question = Question::new(asked, kind.into(), CLASS::IN.into(), false);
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

    fn query_udp(&self, server: SocketAddr, query: &[u8], id: u16) -> io::Result<Vec<u8>> {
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
    fn query_tcp(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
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

/// The name under which the PTR records of `address` stand.
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => format!("{}.in-addr.arpa", Ipv4Addr::from(v4.to_bits().swap_bytes())),
        IpAddr::V6(v6) => {
            let nibble = |at: u32| format!("{:x}.", (v6.to_bits() >> (4 * at)) & 0xf);
            (0..32).map(nibble).collect::<String>() + "ip6.arpa"
        }
    }
}

/// Describes a socket error, with a clearer message for timeouts.
pub fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => "timed out".to_owned(),
        _ => error.to_string(),
    }
}

/// Extracts the SRV and PTR targets from a response. NXDOMAIN is not an error.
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
            RData::PTR(ptr) => Some((ptr.0.to_string(), 0)),
            _ => None,
        });
    Ok(found.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverse_names_list_the_last_digit_first() {
        let of = |address: &str| reverse_name(address.parse().expect("an address"));
        assert_eq!(of("192.0.2.17"), "17.2.0.192.in-addr.arpa");
        let zeros = "0.".repeat(22);
        assert_eq!(
            of("2001:db8::1f"),
            format!("f.1.{zeros}8.b.d.0.1.0.0.2.ip6.arpa")
        );
    }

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
