//! Replays the changes without a revision onto the checkpoint's leases, alarms and users.

use std::sync::Arc;

use super::log::LoggedRecord;
use super::sources::Sources;
use crate::auth::{self, Accounts, Change};
use crate::format::effects::{Meta, Record};
use crate::node::cores::context::state::NodeState;
use crate::node::startup::BootError;

/// No lease is given more time than it was granted.
const TTL_MIN_S: i64 = 1;

pub(super) struct Replayed {
    pub state: NodeState,
    /// The state derives from the checkpoint or the store's creation, and has no hole.
    pub is_unbroken: bool,
    /// No later change is lost or left out.
    pub is_latest: bool,
    /// Whether authentication was on, by the last sound sign of it in any file.
    was_enabled: bool,
}

impl Replayed {
    /// The state at revision `at`, or else with all sound changes.
    pub async fn at(sources: &Sources<'_>, at: Option<i64>) -> Result<Self, BootError> {
        let (log, manifest) = (sources.log, sources.checkpoint.manifest.as_ref());
        let saved = manifest.map(|it| NodeState::decode(&it.meta, TTL_MIN_S));
        let state = saved.transpose()?;
        let (unbroken, end) = (log.groups[0].unbroken.clone(), log.all(0).end);
        let mut replayed = Self {
            is_unbroken: (state.is_some() || !unbroken.is_empty())
                && (at.is_some() || unbroken.end == end),
            is_latest: !log.is_cut_short(0),
            was_enabled: state.as_ref().is_some_and(|it| it.accounts.is_enabled),
            state: state.unwrap_or_else(|| NodeState::new(TTL_MIN_S)),
        };
        let (last, mut metas) = (at.unwrap_or(i64::MAX), Vec::new());
        let visited = log.for_each(0, unbroken.start..end, |logged: LoggedRecord| {
            let Record::Meta { after, meta } = logged.record else {
                return;
            };
            if sources.revisions.is_void(logged.epoch, after) {
                return;
            }
            replayed.note_authentication(&meta);
            if after <= last && (at.is_none() || logged.at < unbroken.end) {
                metas.push((after, meta));
            } else if after <= sources.revisions.last_logged {
                replayed.is_latest = false;
            }
        });
        visited.await?;
        // The witness may have seen a later sign than the log, or the one that a lost manifest had.
        if !replayed.is_unbroken || log.is_cut_short(0) {
            let witness = sources.checkpoint.witness.as_ref();
            replayed.was_enabled |= witness.is_some_and(|it| it.has_authentication);
        }
        metas.sort_by_key(|(after, _)| *after);
        metas.into_iter().for_each(|(_, meta)| replayed.apply(meta));
        Ok(replayed)
    }

    /// Whether authentication is off in this state, though it was on at last.
    pub fn is_enabled_later(&self) -> bool {
        self.was_enabled && !self.state.accounts.is_enabled
    }

    fn note_authentication(&mut self, meta: &Meta) {
        let Meta::Auth(record) = meta else { return };
        match auth::Record::decode(record) {
            Some(auth::Record::Change(_, Change::Enable) | auth::Record::LogIn(_)) => {
                self.was_enabled = true;
            }
            Some(auth::Record::Change(_, Change::Disable)) => self.was_enabled = false,
            Some(auth::Record::Replace(copy)) => {
                self.was_enabled = Accounts::decode(&copy).is_some_and(|it| it.0.is_enabled);
            }
            _ => {}
        }
    }

    fn apply(&mut self, meta: Meta) {
        let Meta::Auth(record) = meta else {
            return self.state.commit(meta, 0);
        };
        let accounts = Arc::make_mut(&mut self.state.accounts);
        match auth::Record::decode(&record) {
            Some(auth::Record::Change(number, change)) if number > accounts.number => {
                accounts.number = number;
                // It fails if a change that it builds on is lost, which the report warns of.
                let _ = accounts.apply(&change);
            }
            Some(auth::Record::Replace(copy)) => match Accounts::decode(&copy) {
                Some((copy, _)) if copy.number > accounts.number => *accounts = copy,
                _ => {}
            },
            _ => {}
        }
    }
}
