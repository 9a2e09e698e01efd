//! State shared by all cores, created by the main thread before they start.

use std::sync::{Arc, OnceLock};

use engine::error::Error;
use engine::node::cores::shared::Shared;
use runtime::listen::LocalTime;
use runtime::watchdog::StallCounts;
use tuning::Profile;

use super::endpoints::Endpoints;
use crate::admission::{Limits, MemberAdmission};
use crate::api::removal::Removal;
use crate::api::waiter::RecentWinners;
use crate::auth::Authenticator;
use crate::config::{Config, Destination};
use crate::metrics::Metrics;
use crate::net::slots::NodeSlots;
use crate::peer::accept::Accepted;
use crate::peer::founders::Founder;
use crate::peer::home::Home;
use crate::tls::Tls;

pub(super) struct Common {
    pub removal: Arc<Removal>,
    pub winners: Arc<RecentWinners>,
    /// The limits of each core's clients.
    pub limits: Limits,
    pub admission: MemberAdmission,
    /// Takes a fatal error to core 0, which alone can hand over the leadership.
    pub failures: (flume::Sender<Error>, flume::Receiver<Error>),
    pub shared: Shared,
    /// The cores compare their times, so they share its origin.
    pub clock: LocalTime,
    /// Random per start, to distinguish two processes running as the same member.
    pub run: u64,
    /// Read once the store exists.
    pub home: OnceLock<Arc<Home>>,
    pub config: Config,
    pub tuning: Profile,
    /// The shard count that the store has or will get.
    pub shards: u16,
    pub founder: Founder,
    pub places: Endpoints,
    pub tls: Option<Arc<Tls>>,
    pub auth: Arc<Authenticator>,
    /// Peer listen addresses, and whether each uses TLS.
    pub peer_addresses: Vec<(Destination, bool)>,
    pub peer_tls: Option<Arc<Tls>>,
    /// Channels that hand accepted peer connections to their target cores.
    pub to_cores: Vec<flume::Sender<Accepted>>,
    pub metrics: Metrics,
    pub stalls: StallCounts,
    pub slots: NodeSlots,
}
