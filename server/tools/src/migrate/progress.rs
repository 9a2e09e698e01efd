//! Shows what a migration is doing: finished steps on stdout, and the current state on stderr.

use std::cell::{Cell, RefCell};
use std::io::Write;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar};

use crate::subcommand::print;

/// How often the state is printed when stderr is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// How long a trouble hides the ordinary state.
const TROUBLE_STAYS: Duration = Duration::from_secs(2);

pub struct Progress {
    bar: ProgressBar,
    printed: RefCell<String>,
    next_line: Cell<Instant>,
    trouble_until: Cell<Instant>,
    is_muted: Cell<bool>,
}

impl Progress {
    pub fn new() -> Self {
        Self {
            bar: ProgressBar::new_spinner(),
            printed: RefCell::default(),
            next_line: Cell::new(Instant::now() + Duration::from_secs(1)),
            trouble_until: Cell::new(Instant::now()),
            is_muted: Cell::new(false),
        }
    }

    /// A terminal or pipe that is not read blocks its writer, which must not prolong a cut's pause.
    pub fn mute(&self, is_muted: bool) {
        self.is_muted.set(is_muted);
    }

    pub fn step(&self, text: &str) {
        if !self.is_muted.get() {
            self.bar.set_message("");
            self.bar.suspend(|| print(&format!("{text}\n")));
        }
    }

    pub fn trouble(&self, text: &str) {
        self.trouble_until.set(Instant::now());
        self.state(text);
        self.trouble_until.update(|now| now + TROUBLE_STAYS);
    }

    pub fn state(&self, text: &str) {
        if self.is_muted.get() || Instant::now() < self.trouble_until.get() {
            return;
        }
        // It may quote a server.
        let text = text.replace(char::is_control, " ");
        if !self.bar.is_hidden() {
            self.bar.set_message(text);
            self.bar.tick();
        } else if Instant::now() >= self.next_line.get() && *self.printed.borrow() != text {
            let _ = writeln!(std::io::stderr(), "{text}");
            self.next_line.set(Instant::now() + LINE_EVERY);
            self.printed.replace(text);
        }
    }

    pub fn download(&self, bytes: u64, of: u64) {
        let (bytes, of) = (HumanBytes(bytes), HumanBytes(of));
        self.state(&format!("copying a snapshot: {bytes} of {of}"));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
