//! Accepts client connections and hands each to `grpc` or `http`. `node` starts one
//! [`accept::serve`] per core and listen address.

pub mod accept;
pub mod conn;
