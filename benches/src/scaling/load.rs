//! The loads of `scaling`: the same number of connections on every core, which send bursts.

use crate::requests::Read;

/// Of all members together, rounded down to the same number on each.
pub const CONNECTIONS_PER_CORE: usize = 4;

/// The usual number of requests in flight on a connection.
pub const BURST: usize = 64;

/// Keys of a connection: a whole number of bursts.
pub const KEYS: usize = 2 * BURST;

pub const TXN_KEYS: usize = 4;

/// In the order in which they must run: the last four make the store large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Load {
    /// Puts of 256 B, 64 in flight on each connection
    Put,
    /// One put in flight in all
    #[value(name = "put-1")]
    Put1,
    /// 64 puts in flight in all
    #[value(name = "put-64")]
    Put64,
    /// 512 puts in flight in all
    #[value(name = "put-512")]
    Put512,
    /// Gets the keys of the puts
    Get,
    /// Puts four keys, of as many shards as there are
    Transaction,
    /// Renews a lease
    KeepAlive,
    /// Locks and unlocks a mutex that nobody else wants
    Mutex,
    /// Grants a lease, puts a key with it, and revokes it
    LeaseLife,
    /// Compares a key's mod_revision and puts 2 KiB
    #[value(name = "swap-2k")]
    Swap,
    /// A put, and its event to the key's only watcher, which is on the same connection
    WatchedPut,
    /// kube-apiserver's update of 2 KiB with its headers, and the event with the previous value
    ApiserverSwap,
    /// The same with 16,000 B
    #[value(name = "apiserver-swap-16k")]
    LargeSwap,
    /// Gets one of 40,000 values of 2 KiB
    #[value(name = "get-2k")]
    LargeGet,
    /// Reads a prefix with five of them
    #[value(name = "prefix-5")]
    Prefix,
    /// Reads a page with 500 of them
    #[value(name = "page-500")]
    Page,
    /// Reads 10,000 of 150,000 values of 2,500 B, one page in flight in all
    #[value(name = "page-10000")]
    LargePage,
}

impl Load {
    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self).expect("no load is hidden");
        value.get_name().to_owned()
    }

    pub fn read(self) -> Option<Read> {
        match self {
            Self::LargeGet => Some(Read::Get),
            Self::Prefix => Some(Read::Prefix),
            Self::Page => Some(Read::Page),
            Self::LargePage => Some(Read::LargePage),
            _ => None,
        }
    }

    /// The operations in flight in all, unless they grow with the connections.
    pub fn fixed_depth(self) -> Option<usize> {
        match self {
            Self::Put1 | Self::LargePage => Some(1),
            Self::Put64 => Some(64),
            Self::Put512 => Some(512),
            _ => None,
        }
    }

    /// The operations in flight on connection `number` of `all`.
    pub fn depth(self, number: usize, all: usize) -> usize {
        match (self.fixed_depth(), self) {
            (Some(depth), _) => depth / all + usize::from(number < depth % all),
            (_, Self::Transaction) => KEYS / TXN_KEYS,
            (_, Self::Mutex | Self::LeaseLife | Self::Swap | Self::Prefix) => BURST / 4,
            (_, Self::ApiserverSwap | Self::LargeSwap) => BURST / 4,
            (_, Self::Page) => 1,
            _ => BURST,
        }
    }

    /// The requests of one operation.
    pub fn steps(self) -> usize {
        match self {
            Self::Mutex => 2,
            Self::LeaseLife => 3,
            _ => 1,
        }
    }

    /// The fewest operations that are counted, so that what a server does each second hardly shows.
    pub fn enough(self) -> usize {
        let times = match self {
            Self::KeepAlive => 64,
            Self::Get | Self::LargeGet => 16,
            Self::Put | Self::Put64 | Self::Put512 | Self::WatchedPut => 8,
            Self::Page | Self::LargePage => 1,
            _ => 4,
        };
        times * self.few()
    }

    /// The operations of a rough count.
    pub fn few(self) -> usize {
        match self {
            Self::LargePage => 2,
            Self::Page => 16,
            Self::Put1 => 128,
            _ => 1024 / self.steps(),
        }
    }
}
