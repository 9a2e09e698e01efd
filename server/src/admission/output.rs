//! What admission needs to know of a connection's output.

pub(crate) trait Output {
    /// What the client lets a call's stream send now.
    fn window(&self, call: u32) -> usize;
    /// Whether the client lets a new stream send anything.
    fn is_open(&self) -> bool;
    /// The bytes that the socket has not taken.
    fn unread(&self) -> usize;
    /// The wrapping total of the bytes that the socket has taken.
    fn written(&self) -> usize;
    /// The queued bytes of the streams that the client has stopped reading.
    fn stalled_streams(&self, now_ns: u64) -> usize;
    /// Makes sure that the connection takes a turn.
    fn touch(&self);
}
