//! Many unary calls for one task. A call has no task, future or memory of its own: it takes one of
//! a row of numbered places, and the task learns which places have been answered.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use http2::Code;

use super::{Reader, Transport};
use crate::message::PREFIX_BYTES;
use crate::status::Status;

/// So much of a response is kept: its prefix, its header, and a flag behind that.
const START_BYTES: usize = 56;

/// Dropping it cancels the calls that are in flight.
pub struct Pipeline {
    responses: Rc<RefCell<Responses>>,
    /// By place: the connection and the stream of its last call.
    streams: Vec<Option<(Rc<Transport>, u32)>>,
}

struct Responses {
    places: Vec<Response>,
    /// The places whose calls have ended since the task last looked.
    ended: Vec<usize>,
    task: Option<Waker>,
}

#[derive(Clone)]
struct Response {
    /// Rises as a call ends, so that its stream can add nothing to the next call's response.
    turn: u32,
    failure: Option<Box<Status>>,
    len: u8,
    start: [u8; START_BYTES],
}

/// The way from a stream to its call's place.
pub(super) struct Place {
    responses: Rc<RefCell<Responses>>,
    number: u32,
    turn: u32,
}

impl Place {
    pub fn receive(&self, data: &[u8]) {
        let response = &mut self.responses.borrow_mut().places[self.number as usize];
        if response.turn == self.turn {
            let room = &mut response.start[response.len.into()..];
            let len = room.len().min(data.len());
            room[..len].copy_from_slice(&data[..len]);
            response.len += len as u8;
        }
    }

    pub fn finish(&self, result: Result<(), Status>) {
        let responses = &mut *self.responses.borrow_mut();
        let response = &mut responses.places[self.number as usize];
        if response.turn == self.turn {
            response.turn = self.turn.wrapping_add(1);
            response.failure = result.err().map(Box::new);
            responses.ended.push(self.number as usize);
            responses.task.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Pipeline {
    pub fn new(places: usize) -> Self {
        let response = Response {
            turn: 0,
            failure: None,
            len: 0,
            start: [0; START_BYTES],
        };
        let responses = Responses {
            places: vec![response; places],
            ended: Vec::new(),
            task: None,
        };
        Self {
            responses: Rc::new(RefCell::new(responses)),
            streams: vec![None; places],
        }
    }

    /// Starts a call at a free `place`, on a connection that [has room](Transport::has_room).
    /// A short `frame` is copied, and a long one taken.
    ///
    /// # Errors
    /// The connection has run out of stream IDs.
    pub fn call(
        &mut self,
        place: usize,
        link: &Rc<Transport>,
        (path, frame): (&str, &mut Vec<u8>),
    ) -> Result<(), Status> {
        let response = &mut self.responses.borrow_mut().places[place];
        response.len = 0;
        let reader = Reader::Place(Place {
            responses: self.responses.clone(),
            number: place as u32,
            turn: response.turn,
        });
        let h2 = &mut link.h2.borrow_mut();
        let id = match h2.can_send_whole(frame.len()) {
            true => link.open_whole(h2, reader, path, frame)?,
            false => link.open(
                h2,
                reader,
                path,
                [std::mem::take(frame).into()].into_iter(),
                true,
            )?,
        };
        match &mut self.streams[place] {
            Some(stream) if Rc::ptr_eq(&stream.0, link) => stream.1 = id,
            stream => *stream = Some((link.clone(), id)),
        }
        link.wake();
        Ok(())
    }

    /// Ready once calls have ended. Their places are then in `ended`, which must be empty.
    pub fn poll_ended(&self, ended: &mut Vec<usize>, cx: &Context<'_>) -> Poll<()> {
        assert!(ended.is_empty(), "each ended call is reported once");
        let responses = &mut *self.responses.borrow_mut();
        responses.task = Some(cx.waker().clone());
        std::mem::swap(&mut responses.ended, ended);
        match ended.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    /// Passes the start of the response at `place` to `read`.
    ///
    /// # Errors
    /// The status with which the call failed.
    pub fn answer<T>(&self, place: usize, read: impl FnOnce(&[u8]) -> T) -> Result<T, Status> {
        let response = &mut self.responses.borrow_mut().places[place];
        let start = response.start.get(PREFIX_BYTES..response.len.into());
        match response.failure.take() {
            Some(status) => Err(*status),
            None => Ok(read(start.unwrap_or_default())),
        }
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        for (link, id) in self.streams.drain(..).flatten() {
            link.h2.borrow_mut().reset_out(id, Code::CANCEL);
            link.wake();
        }
    }
}
