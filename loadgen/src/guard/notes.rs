//! What the guard has to tell about a run, for its report or its error message.

use serde::{Deserialize, Serialize};

use crate::report::{Part, Report, Tone};

/// The JSON key `target`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Notes {
    /// `None` if there is no quota.
    pub quota_bytes: Option<u64>,
    pub stopped_at_quota: bool,
    /// Short of a member's memory or disk.
    #[serde(default)]
    pub stopped_at_limit: bool,
    /// Whether the server refuses puts after the run.
    #[serde(default)]
    pub left_alarm: bool,
    /// Whether writes had to wait because they might have exceeded the quota.
    pub writes_held_back: bool,
    /// Whether the guard compacted and defragmented the store.
    pub reclaimed: bool,
    /// Whether the run's leases, and its keys unless they were to be kept, are gone.
    pub cleaned_up: bool,
    pub warnings: Vec<String>,
}

impl Notes {
    pub fn has_stopped_early(&self) -> bool {
        self.stopped_at_quota || self.stopped_at_limit
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Adds the notes of another generator of the same run.
    pub fn add(&mut self, other: &Notes) {
        self.stopped_at_quota |= other.stopped_at_quota;
        self.stopped_at_limit |= other.stopped_at_limit;
        self.left_alarm |= other.left_alarm;
        self.writes_held_back |= other.writes_held_back;
        self.reclaimed |= other.reclaimed;
        self.cleaned_up &= other.cleaned_up;
        other.warnings.iter().for_each(|text| self.warn(text));
    }

    /// Adds the warnings to the message of a run that failed.
    pub fn explain(&self, error: &str) -> String {
        match self.warnings.is_empty() {
            true => error.to_owned(),
            false => format!("{error}. {}", self.warnings.join(" ")),
        }
    }

    pub fn add_to(&self, mut report: Report) -> Report {
        let warnings = self.warnings.iter().cloned().map(Part::Warning);
        report.parts.splice(0..0, warnings);
        if let Some((tone, _)) = &mut report.verdict
            && (self.has_stopped_early() || self.writes_held_back || !self.cleaned_up)
        {
            *tone = Tone::Fair.max(*tone);
        }
        report.json["target"] = serde_json::json!(self);
        report
    }
}
