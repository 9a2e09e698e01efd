//! The clients of a simulated cluster. Each function is one round of a client, over gRPC.

pub mod keys;
pub mod locks;
pub mod operator;
pub mod users;
pub mod watches;
