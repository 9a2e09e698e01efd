//! What changed between a snapshot and the state to restore, beside the keys.

use engine::auth::{Accounts, ROOT};

use super::error::Error;
use super::leases::Leases;
use super::moment::Moment;
use super::replay::Replay;
use super::sighting::Sighting;
use super::snapshot::{AuthState, auth_state};

pub struct Later {
    pub compacted: i64,
    pub leases: Leases,
    /// See `Batch`.
    pub is_unconfirmed: bool,
    /// The highest revision that the cluster was seen to have.
    pub reached: i64,
    /// When it was last seen in the state in question.
    pub seen: Option<Moment>,
    /// As in `Batch`: when last seen, and when next seen if the state in question lies between.
    auth: Vec<(u64, Option<bool>)>,
}

impl Later {
    /// The last state that was seen up to `revision`, and up to a moment's sighting. `leases` are
    /// the snapshot's.
    pub fn read(
        mut replay: Replay<'_>,
        leases: &[(i64, i64)],
        revision: i64,
        moment: Option<(Moment, Sighting)>,
    ) -> Result<Self, Error> {
        let mut later = Self {
            compacted: 0,
            leases: Leases::new(leases, replay.revision),
            is_unconfirmed: false,
            reached: revision,
            seen: None,
            // Stands for the snapshot.
            auth: vec![(0, Some(false))],
        };
        let mut is_unseen = moment.is_some_and(|(time, seen)| seen.is_stale_at(time));
        while replay.revision <= revision || later.leases.awaits_listing() {
            let from = replay.revision;
            let batch = match replay.next() {
                Ok(Some(batch)) => batch,
                Err(error) if replay.revision < revision => return Err(error),
                _ => break,
            };
            let auth = (batch.auth_revision, batch.auth_enabled);
            let is_before =
                batch.revision <= revision && moment.is_none_or(|it| replay.place() <= it.1.place);
            let is_idle = moment.is_none() && replay.revision == revision;
            if is_before {
                later.compacted = later.compacted.max(batch.compacted);
                later.auth = vec![auth];
                later.seen = (batch.revision == revision).then_some(replay.time);
            } else if std::mem::take(&mut is_unseen) || from < revision || is_idle {
                later.auth.push(auth);
            }
            if from < revision {
                later.is_unconfirmed = batch.is_unconfirmed;
            }
            later.reached = later.reached.max(batch.revision);
            later.leases.see(&batch, is_before);
        }
        Ok(later)
    }

    /// Whether to enable authentication over the snapshot's users, and what that gets wrong.
    pub fn authentication(&self, saved: &Accounts) -> (bool, Vec<String>) {
        let then = auth_state(saved);
        // The first batches may be older than the snapshot.
        let state = |it: &(u64, Option<bool>)| then.max((it.0, it.1.unwrap_or(then.1)));
        let states: Vec<AuthState> = self.auth.iter().map(state).collect();
        let is_unknown = |it: &(u64, Option<bool>)| {
            it.1.is_none() && (it.0 == 0 || it.0 > then.0 || saved.users.contains_key(ROOT))
        };
        // In doubt, it is on.
        let was_on = states.iter().any(|it| it.1);
        let root = saved.users.get(ROOT);
        let can_be_on = root.is_some_and(|it| it.roles.iter().any(|role| role == ROOT));
        let is_on = was_on && (then.1 || can_be_on);
        let warnings = [
            (
                states.iter().any(|it| it.0 > then.0),
                "users and roles are that snapshot's, and had changed since",
            ),
            (
                was_on && !is_on,
                "authentication was on, but is OFF, since that snapshot has no root user; add one \
                 and run `etcdctl auth enable` before clients connect",
            ),
            (
                is_on != then.1,
                match is_on {
                    true => "authentication is on: it was enabled after that snapshot",
                    false => "authentication is off: it was disabled after that snapshot",
                },
            ),
            (
                !was_on && self.auth.last().is_some_and(is_unknown),
                "authentication is off as in that snapshot; the backup does not know whether it \
                 was enabled since",
            ),
        ];
        let warnings = warnings.into_iter().filter(|it| it.0);
        (is_on, warnings.map(|it| it.1.to_owned()).collect())
    }
}
