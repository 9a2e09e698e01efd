//! One of several equal parts of a load: a thread's, or a machine's.

use std::fmt;

/// More machines than any run needs.
const MACHINES_MAX: usize = 1000;

/// Of items numbered from 0, every `count`th from `index` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Share {
    index: usize,
    count: usize,
}

impl Share {
    pub const WHOLE: Share = Share { index: 0, count: 1 };

    pub fn new(index: usize, count: usize) -> Share {
        assert!(index < count, "share {index} of {count}");
        Share { index, count }
    }

    /// Clap value parser for `2/3`, the second of three.
    pub fn parse(text: &str) -> Result<Share, String> {
        let number = |text: &str| text.trim().parse::<usize>().ok();
        match text.split_once('/').map(|(a, b)| (number(a), number(b))) {
            Some((Some(place @ 1..), Some(count @ ..=MACHINES_MAX))) if place <= count => {
                Ok(Share::new(place - 1, count))
            }
            _ => Err(format!(
                "expected 1/N to N/N for N generators, such as 2/3; at most {MACHINES_MAX}"
            )),
        }
    }

    /// Counts from 0.
    pub fn index(self) -> usize {
        self.index
    }

    pub fn count(self) -> usize {
        self.count
    }

    /// The number of this share's item `place`.
    pub fn nth(self, place: usize) -> usize {
        self.index + place * self.count
    }

    /// This share's items among `total`.
    pub fn of(self, total: usize) -> impl ExactSizeIterator<Item = usize> + Clone {
        (self.index..total).step_by(self.count)
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index + 1, self.count)
    }
}

impl TryFrom<String> for Share {
    type Error = String;

    fn try_from(text: String) -> Result<Share, String> {
        Share::parse(&text)
    }
}

impl From<Share> for String {
    fn from(share: Share) -> String {
        share.to_string()
    }
}
