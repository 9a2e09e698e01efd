//! Header prediction for a client. Most responses are three adjacent frames, whose two header blocks
//! have the same bytes as in the response before. Those are taken together, and not decoded again.

use super::receive::FRAME_WORK;
use super::streams::End;
use super::{Connection, Handler};
use crate::error::Result;
use crate::frame::{HEAD_BYTES, Head, PAYLOAD_BYTES_DEFAULT, flag, kind};
use crate::hpack::List;

/// A longer block is not kept.
const BLOCK_BYTES_MAX: usize = 16;

/// The last headers and the last trailers, while the HPACK table has not changed.
#[derive(Debug, Default)]
pub(super) struct Prediction([Known; 2]);

#[derive(Debug, Default)]
struct Known {
    /// Empty if nothing is known.
    block: Vec<u8>,
    list: List,
}

impl Prediction {
    /// Takes the `list` of a `block` that has just been decoded. `None` if that came in pieces.
    pub fn learn(&mut self, block: Option<&[u8]>, is_trailers: bool, list: &mut List) {
        // Only a field that is not indexed, or an index of several bytes, begins otherwise.
        let is_indexed = |block: &&[u8]| block.iter().all(|byte| (0x81..0xff).contains(byte));
        match block.filter(is_indexed) {
            None => self.0.iter_mut().for_each(|known| known.block.clear()),
            Some(block) if block.len() <= BLOCK_BYTES_MAX && list.fields().is_well_formed() => {
                let known = &mut self.0[usize::from(is_trailers)];
                block.clone_into(&mut known.block);
                std::mem::swap(&mut known.list, list);
            }
            Some(_) => {}
        }
    }

    /// The stream and the data of the response with which `input` begins, if it is as predicted.
    fn take<'a>(&self, input: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
        let [headers, trailers] = self.0.each_ref().map(|known| &known.block[..]);
        if headers.is_empty() || trailers.is_empty() {
            return None;
        }
        let id = Head::read(input)?.stream;
        let mut payload = |kind, flags| {
            let head = Head::read(input)?;
            let (payload, rest) = input[HEAD_BYTES..].split_at_checked(head.len)?;
            *input = rest;
            ((head.kind, head.flags, head.stream) == (kind, flags, id)).then_some(payload)
        };
        payload(kind::HEADERS, flag::END_HEADERS).filter(|it| it.iter().eq(headers))?;
        let data = payload(kind::DATA, 0)?;
        payload(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM)
            .filter(|it| it.iter().eq(trailers))?;
        (1..=PAYLOAD_BYTES_DEFAULT)
            .contains(&data.len())
            .then_some((id, data))
    }
}

impl<S> Connection<S> {
    /// Handles the response with which `input` begins, if it is as predicted, and returns the rest.
    /// The handler gets the same calls as from the three frames.
    pub(super) fn predicted<'a, H: Handler<Stream = S>>(
        &mut self,
        mut input: &'a [u8],
        handler: &mut H,
    ) -> Option<Result<&'a [u8]>> {
        let (id, data) = self.prediction.take(&mut input)?;
        let (stream, len) = (self.streams.get_mut(id)?, data.len() as i64);
        let is_usual = matches!(stream.end, End::Sent) && !stream.received_end;
        if !is_usual || self.block.is_some() || len > stream.receive_window.min(self.receive_window)
        {
            return None;
        }
        let [headers, trailers] = self.prediction.0.each_ref().map(|it| it.list.fields());
        let handled = (handler.headers(id, &mut stream.user, headers, false))
            .and_then(|()| handler.data(id, &mut stream.user, data, false))
            .and_then(|_| handler.headers(id, &mut stream.user, trailers, true));
        self.receive_window -= len;
        self.consumed(len);
        self.work += 3 * FRAME_WORK + data.len();
        (self.finished, self.idle_frames) = (self.finished + 3, 0);
        match handled {
            Ok(()) => drop(self.take_out(id)),
            Err(code) => return Some(self.fail(id, code, handler).map(|()| input)),
        }
        Some(Ok(input))
    }
}
