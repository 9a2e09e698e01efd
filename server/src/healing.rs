//! A damaged member of a cluster sets its store aside and rejoins as a member that has lost its
//! disk (protocol.md, "Healing"). The process that finds the damage re-executes itself, so the
//! files are moved before any core has opened them.
//!
//! The member writes its ID and its peers to `REJOIN` in the store, moves a separate WAL, and moves
//! the store last. So a start that finds no store can join by the file in the store that was set
//! aside. The new store's `JOINING` marker then lists the members for later starts.

use std::sync::Arc;

use engine::group::types::Peer;
use engine::ids::MemberId;
use serde::{Deserialize, Serialize};

use crate::config::{ClusterState, Config};
use crate::fatal::{self, Exit};
use crate::peer::{join, split};
use crate::store_dir::aside::{Aside, Rejoin};
use crate::tls::Tls;
use crate::{reexec, store_dir};

/// What a process tells the one that replaces it. Each has the text for exit code 21.
#[derive(Serialize, Deserialize)]
enum Damage {
    /// A start has found it in this member's files.
    Found(String),
    /// A running member has stopped for it. The fault may be another member's, so a start has to
    /// find it again.
    Suspected(String),
}

impl Damage {
    fn inherited() -> Option<Self> {
        let text = std::env::var(reexec::DAMAGE).ok();
        serde_json::from_str(&text.filter(|_| reexec::has_happened())?).ok()
    }

    fn hand_over(&self) -> ! {
        let text = serde_json::to_string(self).unwrap_or_default();
        reexec::request(Some((reexec::DAMAGE, text)))
    }
}

/// Ends a start that could not open the store, or has the next process heal it.
pub fn on_failed_start(config: &Config, exit: &Exit) -> ! {
    let heals = is_enabled(config) && config.expects_members();
    let aside = Aside::of(&config.data_dir, config.wal_dir.as_deref());
    match exit {
        Exit::Corruption(what) if heals => Damage::Found(what.clone()).hand_over(),
        Exit::BadConfig(what) if heals && aside.has_only_log() => {
            Damage::Found(what.clone()).hand_over()
        }
        _ => fatal::exit(exit),
    }
}

/// Ends a member of a cluster that has stopped, or has the next process look for the damage.
pub fn on_stop(config: &Config, exit: &Exit) -> ! {
    match exit {
        Exit::Corruption(what) if is_enabled(config) => {
            tracing::error!(
                what,
                "stopped for damage; restarting to verify this member's files"
            );
            Damage::Suspected(what.clone()).hand_over()
        }
        _ => fatal::exit(exit),
    }
}

/// Call it once the store is open. If the previous process stopped for damage that this start has
/// not found, healing would not help, so the member exits.
pub fn on_opened() {
    if let Some(Damage::Suspected(what)) = Damage::inherited() {
        fatal::exit(&Exit::Corruption(what));
    }
}

fn is_enabled(config: &Config) -> bool {
    config.flags.integrity.heal_damage && !config.flags.force_new_cluster
}

/// Sets the store aside if the previous process found it damaged. Then, or after an interruption at
/// that point, changes `config` so that the member joins its cluster. Call it with the data
/// directory locked.
///
/// # Errors
/// `Corruption`, with the reason why the member cannot heal.
pub fn run(config: &mut Config, tls: Option<&Arc<Tls>>) -> Result<(), Exit> {
    let aside = Aside::of(&config.data_dir, config.wal_dir.as_deref());
    if let Some(Damage::Found(what)) = Damage::inherited() {
        tracing::error!(
            what,
            remedy = "check the device",
            "this member's data is damaged"
        );
        set_aside(config, tls, &aside).map_err(|why| {
            Exit::Corruption(format!(
                "{what}; this member cannot heal itself, since {why}"
            ))
        })?;
        tracing::warn!(
            what,
            set_aside = %aside.store().display(),
            remedy = "check the device, and delete the files that were set aside",
            "set the damaged data aside; copying the data from the other members"
        );
    }
    if let Some(Rejoin { member, peers }) = aside.pending_rejoin() {
        let peer = |(id, peer_urls)| {
            (
                MemberId(id),
                Peer {
                    peer_urls,
                    ..Peer::default()
                },
            )
        };
        config.others = peers.into_iter().map(peer).collect();
        config.etcd_member_id = Some(MemberId(member));
        config.flags.initial_cluster_state = ClusterState::Existing;
    }
    Ok(())
}

fn set_aside(config: &mut Config, tls: Option<&Arc<Tls>>, aside: &Aside) -> Result<(), String> {
    aside.check()?;
    let patience = split::call_interval(config.raft_timing(), true);
    if config.others.is_empty() && !join::take_peers_of_caller(config, tls, patience) {
        return Err("it knows no other member, and none has connected".to_owned());
    }
    let superblock = store_dir::superblock(&config.data_dir);
    let (member, peers) = join::find_quorum(config, tls, superblock.map(|it| it.identity()))?;
    let moved = aside.take(&Rejoin { member, peers });
    moved.map_err(|error| format!("its files cannot be moved: {error}"))
}
