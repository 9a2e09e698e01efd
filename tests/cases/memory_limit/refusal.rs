//! The ways in which a call may fail while memory is scarce and members restart.

use testkit::client::Status;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    IndexFull,
    NotEnoughMemory,
    /// In etcd's words, so only the member's log names the cause.
    TooManyRequests,
    /// A limit on incomplete requests or unread responses.
    TooManyMessages,
    StalledReader,
    Compacted,
    /// A timeout, or a lost leader.
    Unavailable,
    Disconnected,
}

impl Refusal {
    /// `None` for a failure that no test expects, such as a call that hangs.
    pub fn of(status: &Status) -> Option<Self> {
        let says = |text: &str| status.message.contains(text);
        Some(match status.code {
            _ if says("no answer in time") => return None,
            _ if says("not enough memory") => Self::NotEnoughMemory,
            _ if says("memory limit") => Self::IndexFull,
            _ if says("has been compacted") => Self::Compacted,
            // How `h2` describes ENHANCE_YOUR_CALM.
            _ if says("excessive load") => Self::StalledReader,
            _ if status.is_transport() => Self::Disconnected,
            8 if status.message == "etcdserver: too many requests" => Self::TooManyRequests,
            8 if says("incomplete messages") || says("unread responses") => Self::TooManyMessages,
            14 => Self::Unavailable,
            _ if says("context deadline exceeded") => Self::Unavailable,
            _ => return None,
        })
    }

    /// Whether a busy machine alone can cause it.
    pub fn is_transient(self) -> bool {
        !matches!(
            self,
            Self::IndexFull | Self::NotEnoughMemory | Self::Compacted
        )
    }
}
