//! A histogram of latencies that can be saved, in HdrHistogram's compressed format as base64.

use std::ops::Deref;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};
use serde::{Deserialize, Serialize, de, ser};

/// One hour. Longer latencies are clamped to this.
pub const LONGEST_NS: u64 = 3600 * 1_000_000_000;

/// Creates a histogram from 1 ns to one hour with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_NS, 3).expect("valid bounds")
}

/// In nanoseconds, always with the bounds of [`histogram`].
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Latencies {
    pub fn note(&mut self, nanos: u64) {
        self.0.saturating_record(nanos);
    }

    pub fn note_times(&mut self, nanos: u64, count: u64) {
        self.0.saturating_record_n(nanos, count);
    }

    pub fn add(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("their bounds are the same");
    }

    pub fn reset(&mut self) {
        self.0.reset();
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(histogram())
    }
}

impl Deref for Latencies {
    type Target = Histogram<u64>;

    fn deref(&self) -> &Histogram<u64> {
        &self.0
    }
}

impl Serialize for Latencies {
    fn serialize<S: ser::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        let written = V2DeflateSerializer::new().serialize(&self.0, &mut bytes);
        written.map_err(ser::Error::custom)?;
        serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
    }
}

impl<'de> Deserialize<'de> for Latencies {
    fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> Result<Latencies, D::Error> {
        let decode = |text: String| {
            let (bytes, mut latencies) = (BASE64_STANDARD.decode(text).ok()?, histogram());
            let read: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).ok()?;
            latencies.add(read).ok().map(|()| Latencies(latencies))
        };
        let decoded = decode(String::deserialize(deserializer)?);
        decoded.ok_or_else(|| de::Error::custom("a histogram cannot be decoded"))
    }
}
