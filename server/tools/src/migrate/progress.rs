//! Shows what a migration is doing: finished steps on stdout, and the current state on stderr.

use std::cell::{Cell, RefCell};
use std::io::Write;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar};

use crate::subcommand::print;

/// How often the state is printed when stderr is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

pub struct Progress {
    bar: ProgressBar,
    printed: RefCell<String>,
    next_line: Cell<Instant>,
}

impl Progress {
    pub fn new() -> Self {
        Self {
            bar: ProgressBar::new_spinner(),
            printed: RefCell::default(),
            next_line: Cell::new(Instant::now() + Duration::from_secs(1)),
        }
    }

    pub fn step(&self, text: &str) {
        self.bar.set_message("");
        self.bar.suspend(|| print(&format!("{text}\n")));
    }

    pub fn state(&self, text: &str) {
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
        self.state(&format!(
            "copying a snapshot: {} of {}",
            HumanBytes(bytes),
            HumanBytes(of)
        ));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
