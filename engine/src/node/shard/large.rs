//! Reassembles values that were split across batches. Used when applying committed entries that
//! were not staged locally.

use bytes::{Bytes, BytesMut};

use crate::format::effects::Change;

/// A large put being reassembled.
#[derive(Debug, Default)]
pub(crate) struct LargePut(Option<(Change, BytesMut, usize)>);

impl LargePut {
    /// Starts a put whose value is `len` bytes long. Returns the change if it is already complete.
    pub fn begin(&mut self, change: Change, len: u32) -> Option<Change> {
        let len = len as usize;
        self.0 = Some((change, BytesMut::with_capacity(len), len));
        self.take_whole()
    }

    /// Appends a piece of the value. Returns the change once it is complete.
    pub fn add(&mut self, piece: &Bytes) -> Option<Change> {
        if let Some((_, value, _)) = &mut self.0 {
            value.extend_from_slice(piece);
        }
        self.take_whole()
    }

    /// Discards the incomplete put.
    pub fn clear(&mut self) {
        self.0 = None;
    }

    fn take_whole(&mut self) -> Option<Change> {
        let (mut change, value, _) = self.0.take_if(|(_, value, len)| value.len() >= *len)?;
        if let Some(put) = &mut change.put {
            put.value = value.freeze();
        }
        Some(change)
    }
}
