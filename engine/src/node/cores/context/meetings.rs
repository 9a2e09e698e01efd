//! What a core tells a peer about this member, and what it makes of the peer's word (protocol.md,
//! rule 14). A connection carries a standing before any other message.

use super::CoreContext;
use crate::error::Error;
use crate::format::runs::Runs;
use crate::format::standing::Standing;
use crate::format::witness::{KnownPeer, PEERS_MAX};
use crate::ids::MemberId;
use crate::level::WITNESSES;
use crate::node::cores::message::{NodeEvent, PeerMessage, Urgency};
use crate::node::cores::shared::acquaintances::Refusal;

pub struct Meetings<'a>(pub(super) &'a CoreContext);

impl Meetings<'_> {
    /// Checks that a release of `level` can be a peer. Unlike the members at a start, the witness
    /// knows whether the last change of the cluster's level is committed.
    ///
    /// # Errors
    /// The cluster has left that level, so a member that runs it went back.
    pub fn check_level(&self, level: u16) -> Result<(), Error> {
        match level < WITNESSES && self.0.witness.draft().is_wanted {
            true => Err(Error::outdated(WITNESSES, level)),
            false => Ok(()),
        }
    }

    /// What this member says of itself.
    pub fn standing(&self) -> Standing {
        // Read first: by the time that the member is whole, its runs and reaches are in place.
        let is_whole = self.0.status.is_recovered();
        let (lineage, mut reaches) = self.0.acquaintances.own();
        self.0.note_settled();
        let draft = self.0.witness.draft();
        if let (Some(reach), Some(last)) = (reaches.first_mut(), draft.witness.committed[0]) {
            reach.len = reach.len.max(last.index + 1);
        }
        Standing {
            process: draft.process,
            lineage,
            is_whole,
            reaches,
            runs: draft.witness.runs.clone(),
            timeline: draft.witness.timeline.clone(),
        }
    }

    /// Judges the process of `member` by its standing, and remembers the standing if it passes.
    pub(crate) fn meet(&self, member: MemberId, theirs: &Standing) {
        let (context, own) = (self.0, self.standing());
        let is_member = |it: &&KnownPeer| it.member == member.0;
        let seen = context
            .witness
            .draft()
            .witness
            .peers
            .iter()
            .find(is_member)
            .map(|it| it.seen);
        let Some((refusal, is_new)) = context.acquaintances.judge(member, theirs, &own, seen)
        else {
            return self.remember(member, theirs);
        };
        let name = || {
            context
                .members()
                .peers
                .get(&member)
                .map(|it| it.name.clone())
        };
        if is_new && refusal == Refusal::Diverged {
            tracing::error!(
                member = format!("{member:x}"),
                name = name(),
                cause = "members have lost their data, or were put back to an older copy",
                "refusing a member that has another history"
            );
            context.mailbox.report(NodeEvent::Diverged(member));
        } else if is_new {
            tracing::warn!(
                member = format!("{member:x}"),
                name = name(),
                "refusing a member whose data is older than it was"
            );
        }
        self.refuse(member, refusal);
    }

    /// Answers a message that is dropped for `refusal`. An earlier answer may have been lost.
    pub(crate) fn refuse(&self, member: MemberId, refusal: Refusal) {
        if let Refusal::WentBack(process) = refusal {
            self.0.peers.send(member, PeerMessage::WentBack { process });
        }
    }

    fn remember(&self, member: MemberId, theirs: &Standing) {
        let mut draft = self.0.witness.draft();
        let witness = &mut draft.witness;
        witness.timeline.learn(&theirs.timeline);
        let latest = theirs.runs.as_ref().and_then(Runs::latest);
        let Some(seen) = latest.filter(|_| theirs.is_whole) else {
            return;
        };
        let (member, has_room) = (member.0, witness.peers.len() < PEERS_MAX);
        let before = match witness.peers.iter_mut().find(|it| it.member == member) {
            Some(known) if known.seen < seen => Some(std::mem::replace(&mut known.seen, seen)),
            None if has_room => {
                witness.peers.push(KnownPeer { member, seen });
                None
            }
            _ => return,
        };
        drop(draft);
        self.0
            .drafted(match before.is_some_and(|it| it.process == seen.process) {
                true => Urgency::Usual,
                false => Urgency::AtOnce,
            });
    }
}
