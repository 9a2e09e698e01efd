//! The terminal progress bar and the stop signal.

mod stop;

#[cfg(test)]
mod tests;

use std::io::Write as _;
use std::sync::{Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, WeakProgressBar};

pub use stop::Stop;

/// A progress bar with an ETA on stderr. If that is not a terminal, as in CI, it gets lines.
pub struct Progress {
    bar: ProgressBar,
}

/// Redraw interval, which keeps the ETA current between updates.
const TICK: Duration = Duration::from_millis(250);

const LINE_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });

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
        if bar.is_hidden() {
            report_in_lines(&bar);
        } else {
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

/// One thread reports the newest bar, so that many short ones print no more than one long one.
fn report_in_lines(bar: &ProgressBar) {
    static BARS: Mutex<Vec<WeakProgressBar>> = Mutex::new(Vec::new());
    static THREAD: Once = Once::new();
    let bars = || BARS.lock().unwrap_or_else(PoisonError::into_inner);
    bars().retain(|it| it.upgrade().is_some());
    bars().push(bar.downgrade());
    let began = Instant::now();
    let report = move || loop {
        std::thread::sleep(LINE_INTERVAL);
        let Some(bar) = bars().iter().rev().find_map(WeakProgressBar::upgrade) else {
            continue;
        };
        let percent = bar
            .position()
            .saturating_mul(100)
            .checked_div(bar.length().unwrap_or(0));
        let done = percent.map_or(String::new(), |it| format!(", {}% done", it.min(100)));
        let _ = writeln!(
            std::io::stderr(),
            "after {} s: {}{done}",
            began.elapsed().as_secs(),
            bar.message()
        );
    };
    // A run is as good without it.
    THREAD.call_once(|| drop(std::thread::Builder::new().spawn(report)));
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
