//! Header prediction for a client. Most responses are three adjacent frames, whose header blocks
//! have the same bytes as in the response before. Those are taken together, and not decoded again.

use super::receive::FRAME_WORK;
use super::{Connection, Handler};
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
            let (&[a, b, c, ref tail @ ..], rest) = input.split_first_chunk::<HEAD_BYTES>()?;
            let [s0, s1, s2, s3] = id.to_be_bytes();
            let payload;
            (payload, *input) = rest.split_at_checked(u32::from_be_bytes([0, a, b, c]) as usize)?;
            (*tail == [kind, flags, s0, s1, s2, s3]).then_some(payload)
        };
        payload(kind::HEADERS, flag::END_HEADERS).filter(|it| *it == headers)?;
        let data = payload(kind::DATA, 0)?;
        payload(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM)
            .filter(|it| *it == trailers)?;
        (1..=PAYLOAD_BYTES_DEFAULT)
            .contains(&data.len())
            .then_some((id, data))
    }
}

impl<S> Connection<S> {
    /// Handles the response with which `input` begins, if it is as predicted and its request was
    /// sent whole, and returns the rest. The handler gets the same calls as from the three frames.
    pub(super) fn predicted<'a, H: Handler<Stream = S>>(
        &mut self,
        mut input: &'a [u8],
        handler: &mut H,
    ) -> Option<&'a [u8]> {
        let (id, data) = self.prediction.take(&mut input)?;
        let (len, window) = (data.len() as i64, self.config.stream_window_bytes);
        if self.block.is_some() || len > self.receive_window.min(window.into()) {
            return None;
        }
        let mut user = self.streams.take_sent(id)?;
        let [headers, trailers] = self.prediction.0.each_ref().map(|it| it.list.fields());
        let handled = (handler.headers(id, &mut user, headers, false))
            .and_then(|()| handler.data(id, &mut user, data, false))
            .and_then(|_| handler.headers(id, &mut user, trailers, true));
        self.receive_window -= len;
        self.consumed(len);
        self.work += 3 * FRAME_WORK + data.len();
        (self.finished, self.idle_frames) = (self.finished + 3, 0);
        if let Err(code) = handled {
            // The stream has ended on both sides, so the peer needs no reset.
            handler.reset(id, user, code, 0);
        }
        Some(input)
    }
}
