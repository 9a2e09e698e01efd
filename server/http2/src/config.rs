//! The settings that an endpoint advertises and the limits that it enforces.

/// Limits of one connection. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Receive window of each stream, at most 2^31 - 1.
    pub stream_window_bytes: u32,
    /// Receive window of the connection, 65,535 to 2^31 - 1.
    pub window_bytes: u32,
    /// Streams the peer may have open at once. 0 for a client.
    pub streams_max: u32,
    /// Maximum size of a decoded header list, counting 32 bytes of overhead per field.
    pub header_bytes_max: u32,
    /// Maximum number of consecutive no-op frames, such as empty DATA, that the peer may send.
    pub idle_frames_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            stream_window_bytes: 1 << 20,
            window_bytes: 4 << 20,
            streams_max: 1 << 16,
            header_bytes_max: 64 << 10,
            idle_frames_max: 1000,
        }
    }
}
