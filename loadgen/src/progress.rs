//! The terminal progress bar and the stop signal.

mod stop;

#[cfg(test)]
mod tests;

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

pub use stop::Stop;

/// A progress bar with an ETA on stderr. Hidden if stderr is not a terminal, as in CI.
pub struct Progress {
    bar: ProgressBar,
}

/// Redraw interval, which keeps the ETA current between updates.
const TICK: Duration = Duration::from_millis(250);

const TEMPLATE: &str = "{wide_msg} {bar:24} {percent:>3}% {eta:>4} left";

impl Progress {
    /// Creates a bar of `total` units labelled `what`.
    pub fn new(what: &str, total: u64) -> Progress {
        let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr());
        // The template is parsed at run time but is constant, so the fallback should never apply.
        let style = ProgressStyle::with_template(TEMPLATE);
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
        bar.set_style(style.progress_chars("━╸ "));
        bar.set_message(one_line(what));
        if !bar.is_hidden() {
            bar.enable_steady_tick(TICK);
        }
        Progress { bar }
    }

    pub fn say(&self, what: &str) {
        self.bar.set_message(one_line(what));
    }

    pub fn set(&self, done: u64) {
        self.bar.set_position(done);
    }

    /// The current label.
    #[cfg(feature = "benches")]
    pub fn label(&self) -> String {
        self.bar.message()
    }

    /// Prints a line above the bar, if the bar is visible.
    #[cfg(any(test, feature = "benches"))]
    pub fn note(&self, what: &str) {
        self.bar.println(one_line(what));
    }
}

/// Replaces control characters, e.g. from file names, that could move the cursor.
fn one_line(text: &str) -> String {
    text.replace(|c: char| c.is_control(), "\u{fffd}")
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
