//! Writes a report to the terminal and to the requested files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use console::Term;

use super::{Outputs, Report, Run};

/// The path that selects stdout.
const STANDARD: &str = "-";

impl Outputs {
    /// Checks before a long run that the output files are writable, without modifying them.
    ///
    /// # Errors
    /// A file is not writable (the message names it), or the options conflict.
    pub fn check(&self) -> io::Result<()> {
        if self.html.as_deref() == Some(Path::new(STANDARD)) {
            let what = "--html takes a file; only --json can be - (standard output)";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        if self.json.is_some() && self.json == self.html {
            let what = "--json and --html need a file each";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        [&self.json, &self.html]
            .into_iter()
            .flatten()
            .try_for_each(|path| check_file(path))
    }

    /// Like [`Outputs::check`], and that no output would overwrite one of the reports `read`.
    pub(crate) fn check_beside(&self, read: &[PathBuf]) -> Result<(), String> {
        let id = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
        for output in self.json.iter().chain(&self.html) {
            if id(output).is_some() && read.iter().any(|path| id(path) == id(output)) {
                let output = output.display();
                return Err(format!(
                    "{output} is one of the given reports; write to another file"
                ));
            }
        }
        self.check().map_err(|error| error.to_string())
    }
}

/// Checks that `path` is writable without modifying it. `-` means stdout and always passes.
///
/// # Errors
/// The file is not writable. The message includes the path.
pub fn check_file(path: &Path) -> io::Result<()> {
    if path == Path::new(STANDARD) {
        return Ok(());
    }
    let is_new = !path.exists();
    let opened = File::options().append(true).create(true).open(path);
    opened.map_err(|error| named(path, &error))?;
    if is_new {
        fs::remove_file(path).map_err(|error| named(path, &error))?;
    }
    Ok(())
}

impl Report {
    /// Prints the summary and writes the requested files. Every output is attempted even if another
    /// fails, so that a full disk does not lose the results of a long run.
    ///
    /// # Errors
    /// The first write error, naming the file.
    pub fn publish(&self, outputs: &Outputs) -> io::Result<()> {
        let run = Run::now(outputs.with_hostname);
        let mut first = Ok(());
        let mut keep = |result: io::Result<()>| {
            if first.is_ok() {
                first = result;
            }
        };
        let json_is_standard = outputs.json.as_deref() == Some(Path::new(STANDARD));
        if let Some(path) = outputs.json.as_ref().filter(|_| !json_is_standard) {
            keep(write(path, self.json(&run)));
        }
        if let Some(path) = &outputs.html {
            keep(write(path, self.html(&run)));
        }
        let screen = if json_is_standard {
            let json = self.json(&run);
            keep(json.and_then(|text| show(&mut io::stdout().lock(), &text)));
            Term::stderr()
        } else {
            Term::stdout()
        };
        let coloured = screen.features().colors_supported();
        keep(show(&mut &screen, &self.text(&run, coloured)));
        first
    }
}

fn write(path: &Path, text: io::Result<String>) -> io::Result<()> {
    fs::write(path, text?).map_err(|error| named(path, &error))
}

/// Ignores a broken pipe, e.g. when piping into `head`.
fn show(to: &mut impl Write, text: &str) -> io::Result<()> {
    let shown = to.write_all(text.as_bytes()).and_then(|()| to.flush());
    match shown {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Ok(()),
    }
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    let what = format!("cannot write {}: {error}", path.display());
    io::Error::new(error.kind(), what)
}
