//! Counts in messages.

use std::fmt::Display;

/// A count and its noun: `1 shard`, `2 shards`.
pub fn plural(count: impl Display, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}
