//! The vocabulary of calls, whatever carries them: the methods and the status codes.

pub mod method;
pub mod status;

pub use method::{Kind, Method};
pub use status::{Code, Status};
