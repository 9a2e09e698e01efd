//! Judges a record file by the observer's last promise. A disk passes only if the host went down
//! while the writer ran, and fails only if the promise belongs to this file.

use std::fs::File;
use std::io;
use std::path::Path;

use super::record::{FILE, RecordFile};
use super::run_id::RunId;

pub enum Verdict {
    Passed(String),
    Lost(String),
    Inconclusive(String),
}

/// `is_typed` means that the promise comes from the command line, and so may be the wrong one.
pub fn judge(dir: &Path, run: RunId, promised: u64, is_typed: bool) -> io::Result<Verdict> {
    let file = match File::open(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(match run.began_in(dir) && !run.began_in_this_boot()? {
                true => Verdict::Lost("the whole record file is missing".to_owned()),
                false => missing(dir),
            });
        }
        file => RecordFile::new(file?)?,
    };
    let doubt = match file.run() {
        Some(other) if is_typed && other != run => format!(
            "the file holds run {other}. Check --promised: if {run} was the last run in this \
             directory, the disk has lost all of it"
        ),
        _ if promised == 0 => "no record was synced".to_owned(),
        _ => return check(&file, run, promised, is_typed),
    };
    Ok(Verdict::Inconclusive(doubt))
}

pub fn missing(dir: &Path) -> Verdict {
    Verdict::Inconclusive(format!(
        "{} is missing: is the volume mounted? If it is, the disk has lost the whole file and is \
         unfit for a WAL",
        dir.join(FILE).display()
    ))
}

fn check(file: &RecordFile, run: RunId, promised: u64, is_typed: bool) -> io::Result<Verdict> {
    // The write in flight at the cut may have damaged the oldest record. After the last promise
    // there can be that write, and an end mark.
    let beyond = promised.saturating_add(2);
    let first = beyond.saturating_sub(file.slots).max(1);
    let (mut lost, mut highest, mut has_ended) = (Vec::new(), 0, false);
    for number in first..=beyond {
        let found = match file.read(number) {
            Err(_) if number > promised => None,
            found => found?.filter(|found| found.run == run),
        };
        if let Some(found) = found {
            highest = highest.max(found.number - u64::from(found.is_end));
            has_ended |= found.is_end;
        }
        if number <= promised && found.is_none_or(|found| found.number < number) {
            lost.push(number);
        }
    }
    let count = promised - first + 1;
    let intact = format!("all of the last {count} synced records, up to {promised}, are intact");
    Ok(Verdict::Inconclusive(match lost.first().zip(lost.last()) {
        _ if highest >= beyond => format!(
            "the file has records beyond {promised}: the writer is still running, or that is not \
             the observer's last number"
        ),
        _ if has_ended && highest < promised => {
            format!("the writer stopped at record {highest}, not {promised}; check --promised")
        }
        _ if highest == 0 && is_typed && !run.is_valid() => {
            "the file has no record of this run; check --promised".to_owned()
        }
        Some((first, last)) => {
            return Ok(Verdict::Lost(format!(
                "{} of {count} synced records are missing, from {first} to {last}",
                lost.len()
            )));
        }
        None if has_ended => format!("{intact}, but the writer stopped before any power cut"),
        None if run.began_in_this_boot()? => {
            format!("{intact}, but the host has not restarted, so there was no power cut")
        }
        None => return Ok(Verdict::Passed(intact)),
    }))
}
