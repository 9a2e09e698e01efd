//! Calls of many clients that share one task, with the [`Gate`]'s admission of their writes.

use std::task::{Context, Poll};

use super::gate::Permit;
use super::{Channel, Gate, Status, calls};

pub struct Pipeline<'a> {
    calls: client::Pipeline,
    gate: Option<&'a Gate>,
    /// By place.
    permits: Vec<Option<Permit<'a>>>,
}

impl<'a> Pipeline<'a> {
    pub fn new(places: usize, gate: Option<&'a Gate>) -> Self {
        Self {
            calls: client::Pipeline::new(places),
            gate,
            permits: std::iter::repeat_with(|| None).take(places).collect(),
        }
    }

    /// Starts a call at a free `place`, on a channel that [has room](Channel::has_room). Returns
    /// false if it would have to wait for the gate or for a new connection.
    pub fn try_call(
        &mut self,
        place: usize,
        channel: &Channel,
        path: &str,
        frame: &mut Vec<u8>,
    ) -> bool {
        let permit = match self.gate.filter(|_| calls::paths::WRITES.contains(&path)) {
            Some(gate) => match gate.try_admit(frame.len()) {
                None => return false,
                permit => permit,
            },
            None => None,
        };
        let is_sent = self.calls.call(place, &channel.link, (path, frame)).is_ok();
        self.permits[place] = permit.filter(|_| is_sent);
        is_sent
    }

    /// As [`client::Pipeline::poll_ended`].
    pub fn poll_ended(&self, ended: &mut Vec<usize>, cx: &Context<'_>) -> Poll<()> {
        self.calls.poll_ended(ended, cx)
    }

    /// As [`client::Pipeline::answer`].
    ///
    /// # Errors
    /// The status with which the call failed.
    pub fn answer<T>(&mut self, place: usize, read: impl FnOnce(&[u8]) -> T) -> Result<T, Status> {
        let permit = self.permits[place].take();
        let read = self.calls.answer(place, read)?;
        permit.into_iter().for_each(Permit::acknowledged);
        Ok(read)
    }
}
