//! Says why this member was elected, for the log.

use std::time::Duration;

use crate::ids::MemberId;

/// What a member knows when it has won a term.
pub(super) struct Victory {
    /// The leader that asked it to take over.
    pub asked_by: Option<MemberId>,
    /// It stood for this term because the leader could not be reached.
    pub fills_vacancy: bool,
    /// How long it has been without a leader, if it ever had one.
    pub silence: Option<Duration>,
}

impl Victory {
    pub fn cause(&self, election_timeout: Duration) -> String {
        match (self.asked_by, self.silence) {
            (Some(leader), _) => format!("leadership transfer from member {leader:x}"),
            _ if self.fills_vacancy => "the leader's connections were closed".to_owned(),
            // Only an election that failed makes the timer run out early.
            (None, Some(silence)) if silence < election_timeout => {
                "the previous election had no winner".to_owned()
            }
            (None, Some(silence)) => format!("no leader heartbeat for {} ms", silence.as_millis()),
            (None, None) => "no leader since startup".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_heartbeats_are_blamed_only_after_an_election_timeout() {
        let cause = |fills_vacancy, ms| {
            let victory = Victory {
                asked_by: None,
                fills_vacancy,
                silence: Some(Duration::from_millis(ms)),
            };
            victory.cause(Duration::from_secs(1))
        };
        assert_eq!(cause(true, 56), "the leader's connections were closed");
        assert_eq!(cause(false, 56), "the previous election had no winner");
        assert_eq!(cause(false, 1056), "no leader heartbeat for 1056 ms");
    }
}
