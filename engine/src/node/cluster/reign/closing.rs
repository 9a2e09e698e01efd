//! Decides the writes that a member has sent over a connection that is lost (protocol.md, rule 15).

use std::rc::Rc;

use crate::error::Error;
use crate::ids::{Epoch, MemberId, ShardId};
use crate::node::cluster::reign::term::Term;
use crate::node::cores::message::{PeerMessage, Position};
use crate::request::origin::Origin;

/// Answers [`PeerMessage::CloseWrites`]. In another epoch it says nothing: the fences decide.
pub(crate) fn answer(term: &Rc<Term>, to: MemberId, token: u64, through: Origin) {
    if through.epoch != Epoch::of_term(term.number) {
        return;
    }
    let own = term.clone();
    term.spawn(async move {
        if let Ok(Position { revision, index }) = close(&own, through).await {
            let position = PeerMessage::Revision {
                shard: ShardId(0),
                token,
                revision,
                index,
            };
            own.context.peers.send(to, position);
        }
    });
}

/// Returns a position that includes each write up to `through` that will ever take effect.
async fn close(term: &Term, through: Origin) -> Result<Position, Error> {
    term.context.origins.close(through.id);
    // A core that saw a write open may still be in the turn in which it takes the revision.
    term.shards.barrier().await?;
    let last = term.wait_for_proposals().await?;
    term.context.settler.settled(last).await?;
    term.check_serving()?;
    Ok(term.shards.confirmation.position())
}
