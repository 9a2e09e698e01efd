//! Keeps a value that cores write on cache lines of its own.

/// Cache-line padding that prevents false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);
