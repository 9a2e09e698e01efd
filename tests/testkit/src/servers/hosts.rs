//! Simulates several hosts on a partitionable network: one network namespace each, joined by a
//! bridge in another namespace. Requires root and iproute2.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::done;

/// Holds each namespace's overrides for files in `/etc`.
const SETTINGS: &str = "/etc/netns";

/// Hosts numbered from 0, removed on drop.
#[derive(Debug)]
pub struct Hosts {
    /// Prefix of the namespace names.
    prefix: String,
    count: usize,
}

impl Hosts {
    /// Creates `count` hosts and moves the calling thread into an additional one. That thread and
    /// those it spawns can then reach only these hosts.
    pub fn new(count: usize) -> io::Result<Arc<Hosts>> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("stoa-{}-{number}-", std::process::id());
        // Construct first, so that `Drop` cleans up a partial setup.
        let hosts = Hosts { prefix, count };
        hosts.make().map_err(|why| {
            io::Error::other(format!("network namespaces need root and iproute2: {why}"))
        })?;
        let own = std::fs::File::open(Path::new("/run/netns").join(hosts.name(count)))?;
        move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(Arc::new(hosts))
    }

    fn make(&self) -> io::Result<()> {
        let switch = self.switch();
        ip(&["netns", "add", &switch])?;
        ip(&["-n", &switch, "link", "add", "switch", "type", "bridge"])?;
        ip(&["-n", &switch, "link", "set", "switch", "up"])?;
        for host in 0..=self.count {
            let (name, port) = (self.name(host), format!("port{host}"));
            let net = format!("{}/24", Hosts::address(host));
            ip(&["netns", "add", &name])?;
            ip(&[
                "-n", &name, "link", "add", "eth0", "type", "veth", "peer", "name", &port, "netns",
                &switch,
            ])?;
            ip(&["-n", &name, "address", "add", &net, "dev", "eth0"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", &name, "link", "set", "eth0", "up"])?;
            ip(&[
                "-n", &switch, "link", "set", &port, "master", "switch", "up",
            ])?;
        }
        Ok(())
    }

    fn switch(&self) -> String {
        format!("{}switch", self.prefix)
    }

    fn name(&self, host: usize) -> String {
        format!("{}{host}", self.prefix)
    }

    /// The host of the thread that made them.
    pub fn own(&self) -> usize {
        self.count
    }

    /// Returns a host's address. Networks are isolated, so all use the same addresses.
    pub fn address(host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, host as u8 + 1)
    }

    /// `program` as a command that runs on a host.
    pub fn command(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host)]);
        command.arg(program);
        command
    }

    /// Sets the DNS server for programs started on the hosts from now on.
    ///
    /// # Errors
    /// If this user cannot write to `/etc/netns`.
    pub fn resolve_at(&self, server: Ipv4Addr) -> io::Result<()> {
        self.resolve_under(server, "")
    }

    /// As [`Hosts::resolve_at`], with a search domain.
    ///
    /// # Errors
    /// If this user cannot write to `/etc/netns`.
    pub fn resolve_under(&self, server: Ipv4Addr, search: &str) -> io::Result<()> {
        let search = match search {
            "" => String::new(),
            domain => format!("search {domain}\n"),
        };
        for host in 0..self.count {
            let dir = Path::new(SETTINGS).join(self.name(host));
            std::fs::create_dir_all(&dir)?;
            std::fs::write(
                dir.join("resolv.conf"),
                format!("nameserver {server}\n{search}"),
            )?;
        }
        Ok(())
    }

    /// Drops all packets from `from` to `to`. The reverse direction is unaffected.
    pub fn cut(&self, from: usize, to: usize) -> io::Result<()> {
        let to = Hosts::address(to).to_string();
        ip(&["-n", &self.name(from), "route", "replace", "blackhole", &to])
    }

    /// Drops one in `one_in` of the packets that reach `host`, at random. Uses a classic BPF filter
    /// because small kernels lack netem.
    pub fn lose(&self, host: usize, one_in: u32) -> io::Result<()> {
        let limit = u32::MAX / one_in;
        // Load a random number; return "drop" (2) if it is below the limit, else "pass" (0).
        let program = format!("4,32 0 0 4294963256,53 1 0 {limit},6 0 0 2,6 0 0 0");
        done(&mut self.ingress(host, "qdisc", "add"))?;
        let mut filter = self.ingress(host, "filter", "add");
        done(filter.args(["bpf", "da", "bytecode", &program]))
    }

    /// A `tc` command for the packets that reach `host`.
    fn ingress(&self, host: usize, object: &str, verb: &str) -> Command {
        let mut command = self.command(host, Path::new("tc"));
        command.args([object, verb, "dev", "eth0", "ingress"]);
        command
    }

    /// Ends all partitions and packet loss.
    pub fn heal(&self) -> io::Result<()> {
        (0..self.count).try_for_each(|host| {
            // This fails if the host loses no packets.
            let _ = done(&mut self.ingress(host, "qdisc", "del"));
            let name = self.name(host);
            ip(&["-n", &name, "route", "flush", "type", "blackhole"])
        })
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let hosts = (0..=self.count).map(|host| self.name(host));
        for name in hosts.chain([self.switch()]) {
            let _ = ip(&["netns", "delete", &name]);
            let _ = std::fs::remove_dir_all(Path::new(SETTINGS).join(&name));
        }
    }
}

fn ip(args: &[&str]) -> io::Result<()> {
    done(Command::new("ip").args(args))
}
