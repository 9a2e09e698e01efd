//! RPC methods and status codes, shared by gRPC, the JSON gateway and peer connections.

pub mod method;
pub(crate) mod scan;
pub mod status;

pub use method::{Kind, Method};
pub use status::{Code, Status};
