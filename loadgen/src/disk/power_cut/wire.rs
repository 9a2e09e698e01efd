//! The line-based TCP protocol between writer, observer and verifier. The writer sends `run ID
//! PLACE`, then `promised N` after each sync. It waits for `ok` each time, so a promise counts only
//! once the observer has it. The verifier sends `latest PLACE` and receives `promised ID N`.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::run_id::RunId;
use crate::disk::files;

pub(super) const LINE_BYTES: u64 = 128;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Lines {
    reader: BufReader<TcpStream>,
}

impl Lines {
    pub(super) fn new(stream: TcpStream) -> io::Result<Lines> {
        stream.set_nodelay(true)?;
        Ok(Lines {
            reader: BufReader::new(stream),
        })
    }

    pub(super) fn say(&mut self, line: &str) -> io::Result<()> {
        self.reader
            .get_mut()
            .write_all(format!("{line}\n").as_bytes())
    }

    /// Reads a line into `line`, or returns `None` at EOF. After a timeout the partial line stays
    /// in `line` and the next call continues it.
    pub(super) fn read_message(&mut self, line: &mut String) -> io::Result<Option<()>> {
        let room = LINE_BYTES.saturating_sub(line.len() as u64);
        let mut limited = io::Read::take(&mut self.reader, room);
        match limited.read_line(line)? {
            _ if line.ends_with('\n') => {
                line.truncate(line.trim_end().len());
                Ok(Some(()))
            }
            0 if room > 0 => Ok(None),
            _ => Err(io::Error::other(
                "the peer does not speak the power-cut protocol",
            )),
        }
    }
}

/// The writer's connection to the observer.
pub(super) struct ObserverClient {
    lines: Lines,
    address: SocketAddr,
}

impl ObserverClient {
    pub(super) fn connect(address: SocketAddr) -> io::Result<ObserverClient> {
        let lines = connect(address)?;
        Ok(ObserverClient { lines, address })
    }

    /// Announces a new run in the directory identified by [`super::dir_id`].
    pub(super) fn begin(&mut self, run: RunId, place: &str) -> io::Result<()> {
        self.exchange(&format!("run {run} {place}"))
    }

    fn exchange(&mut self, line: &str) -> io::Result<()> {
        let address = self.address;
        let lost = |e: io::Error| {
            let why = match e.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                    format!("no answer within {} s", REPLY_TIMEOUT.as_secs())
                }
                _ => e.to_string(),
            };
            io::Error::new(e.kind(), format!("observer {address}: {why}"))
        };
        self.lines.say(line).map_err(lost)?;
        let mut answer = String::new();
        match self.lines.read_message(&mut answer).map_err(lost)? {
            Some(()) if answer == "ok" => Ok(()),
            Some(()) => Err(lost(io::Error::other(format!(
                "expected ok, received {answer:?}"
            )))),
            None => Err(lost(io::ErrorKind::UnexpectedEof.into())),
        }
    }

    /// Reports that all records up to and including `number` are synced.
    pub(super) fn promise(&mut self, number: u64) -> io::Result<()> {
        self.exchange(&format!("promised {number}"))
    }
}

fn connect(address: SocketAddr) -> io::Result<Lines> {
    let named = |e: io::Error| {
        let text = format!("observer {address}: {e}; is `disk power-cut-observer` running there?");
        io::Error::new(e.kind(), text)
    };
    let stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT).map_err(named)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Lines::new(stream)
}

/// Queries the observer for the latest run in `place` and its last promise. The run ID cannot come
/// from the disk, which shows the previous run if it lost the whole latest one.
pub(super) fn ask_latest(address: SocketAddr, place: &str) -> io::Result<(RunId, u64)> {
    let mut lines = connect(address)?;
    lines.say(&format!("latest {place}"))?;
    let mut answer = String::new();
    lines.read_message(&mut answer)?;
    let mut words = answer.split(' ');
    let parsed = match (words.next(), words.next(), words.next()) {
        (Some("promised"), Some(run), Some(number)) => run.parse().ok().zip(number.parse().ok()),
        _ => None,
    };
    parsed.ok_or_else(|| {
        io::Error::other(format!(
            "observer {address} has no run for this host and directory; if it was restarted, \
             give --promised with the value that it printed"
        ))
    })
}

/// Parses `RUN:NUMBER`.
pub(super) fn parse_promised(text: &str) -> io::Result<(RunId, u64)> {
    let parts = text.split_once(':');
    let parsed = parts.and_then(|(run, number)| run.parse().ok().zip(number.parse().ok()));
    let bad = || format!("--promised {text:?}: give RUN:NUMBER as the observer printed it");
    parsed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, bad()))
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECTIONS_MAX: usize = 64;

/// The server that tracks the last promise of each run.
pub(super) struct Observer {
    listener: TcpListener,
    promises: Mutex<BTreeMap<RunId, u64>>,
    /// The latest run, by directory ID.
    latest: Mutex<BTreeMap<String, RunId>>,
    keep: Option<PathBuf>,
}

impl Observer {
    pub(super) fn bind(address: SocketAddr, keep: Option<PathBuf>) -> io::Result<Observer> {
        let named = |e: io::Error| io::Error::new(e.kind(), format!("{address}: {e}"));
        let listener = TcpListener::bind(address).map_err(named)?;
        listener.set_nonblocking(true)?;
        Ok(Observer {
            listener,
            promises: Mutex::default(),
            latest: Mutex::default(),
            keep,
        })
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    pub(super) fn promises(&self) -> BTreeMap<RunId, u64> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RunId, u64>> {
        // A panic cannot leave this map inconsistent, so ignore poisoning.
        self.promises.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<String, RunId>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves until `is_over` returns true, then joins all connection threads.
    pub(super) fn serve(&self, is_over: impl Fn() -> bool + Sync) -> io::Result<()> {
        thread::scope(|scope| {
            let mut running = Vec::new();
            while !is_over() {
                match self.listener.accept() {
                    Ok((stream, _)) => {
                        running.retain(|one: &thread::ScopedJoinHandle<'_, _>| !one.is_finished());
                        if running.len() < CONNECTIONS_MAX {
                            // An error ends only the connection on which it happened.
                            let is_over = &is_over;
                            running.push(scope.spawn(move || {
                                self.converse(stream, is_over).and(self.write_kept())
                            }));
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        thread::sleep(POLL_INTERVAL)
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })?;
        self.write_kept()
    }

    fn converse(&self, stream: TcpStream, is_over: impl Fn() -> bool) -> io::Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        let mut lines = Lines::new(stream)?;
        let (mut line, mut run) = (String::new(), None);
        let mut is_new = false;
        while !is_over() {
            match lines.read_message(&mut line) {
                Ok(Some(())) => {
                    let answer = self.answer(&line, &mut run);
                    lines.say(&answer)?;
                    line.clear();
                    is_new = true;
                }
                Ok(None) => break,
                Err(error) if is_time_out(&error) => {
                    // An idle writer may have lost power, so save its promises now.
                    if std::mem::take(&mut is_new) {
                        self.write_kept()?;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn answer(&self, line: &str, run: &mut Option<RunId>) -> String {
        let mut words = line.split(' ');
        let (command, argument) = (words.next().unwrap_or_default(), words.next());
        let id = argument.and_then(|text| text.parse::<RunId>().ok());
        let number = argument.and_then(|text| text.parse::<u64>().ok());
        match (command, *run) {
            ("run", _) if id.is_some() => {
                *run = id;
                self.lock().extend(id.map(|id| (id, 0)));
                let place = words.next().unwrap_or_default().to_owned();
                self.latest().extend(id.map(|id| (place, id)));
                "ok".to_owned()
            }
            ("promised", Some(run)) if number.is_some() => {
                let number = number.unwrap_or_default();
                let mut promises = self.lock();
                let last = promises.entry(run).or_default();
                *last = number.max(*last);
                "ok".to_owned()
            }
            ("latest", _) => {
                let run = self.latest().get(argument.unwrap_or_default()).copied();
                let found = run.and_then(|run| Some((run, *self.lock().get(&run)?)));
                found.map_or("none".to_owned(), |(run, number)| {
                    format!("promised {run} {number}")
                })
            }
            _ => "what".to_owned(),
        }
    }

    fn write_kept(&self) -> io::Result<()> {
        let Some(path) = &self.keep else {
            return Ok(());
        };
        let mut text = Vec::new();
        // Locked until the file is written, so that an older state cannot replace a newer one.
        let promises = self.lock();
        for (run, number) in promises.iter() {
            writeln!(text, "{run}:{number}")?;
        }
        std::fs::write(path, text).map_err(files::named(path))
    }
}

fn is_time_out(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}
