//! Fuzz targets for decoders of untrusted input: from clients, disks and operator-supplied files. A
//! target accepts any bytes and fails by panicking, in the decoder or in an assertion on the
//! decoded value.
//!
//! `cargo test -p stoa-fuzz` runs each target on `corpus/NAME` and on thousands of mutations of it.
//! `just fuzz NAME` runs AFL++ until stopped. Add a crashing input to the corpus together with its
//! fix.

mod callers;
mod disk;
mod network;
mod operator;
mod salvage;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target and of its corpus directory.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
}

macro_rules! targets {
    ($($file:ident: $($name:ident)*;)*) => {
        /// All targets.
        pub const TARGETS: &[Target] = &[$($(
            Target { name: stringify!($name), run: $file::$name },
        )*)*];
    };
}

targets! {
    disk: frame segment effects entry manifest footer superblock;
    network: http2_server http2_client grpc_frames messages http_head http_body
        peer_upgrade peer_hello peer_frames peer_messages peer_calls peer_replies;
    callers: gateway_json websocket gzip token certificate certificate_chain;
    operator: database backup_segment profile;
    salvage: salvage;
}

/// Looks up a target by name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS.iter().find(|target| target.name == name).copied()
}
