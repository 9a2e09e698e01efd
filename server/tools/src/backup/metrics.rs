//! The metrics of `stoa backup run`, and the listener that serves them.

use std::io::{self, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use client::http1;
use server::fatal::Exit;
use server::http::{gzip, parse};
use server::metrics::page::Page;

use super::directory::{Directory, Entry};
use super::error::Error;
use super::moment::Moment;

/// Requests that are served at a time, each by a thread.
const REQUESTS_MAX: usize = 4;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Metrics {
    dir: PathBuf,
    revision: AtomicI64,
    complete_ms: AtomicU64,
    failures: AtomicU64,
    verified_ms: AtomicU64,
    faults: AtomicU64,
}

impl Metrics {
    pub fn new(dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            dir: dir.to_owned(),
            ..Self::default()
        })
    }

    /// All up to `revision` is durable, which includes all that was written before `complete`.
    pub(super) fn archived(&self, revision: i64, complete: Option<Moment>) {
        self.revision.store(revision, SeqCst);
        if let Some(time) = complete {
            self.complete_ms.store(time.0, SeqCst);
        }
    }

    pub fn verified(&self, faults: usize) {
        self.faults.store(faults as u64, SeqCst);
        self.verified_ms.store(Moment::now().0, SeqCst);
    }

    /// Counts and logs a failure.
    pub(super) fn failed(&self, error: &Error) {
        tracing::warn!(%error, "backup failed; will retry");
        self.failures.fetch_add(1, SeqCst);
    }

    /// Reads the directory, so that a snapshot counts only while it is there.
    pub fn page(&self) -> String {
        let directory = Directory::read(&self.dir).ok();
        let snapshots = || directory.iter().flat_map(Directory::whole_snapshots);
        let time = |entry: Option<&Entry>| entry.map_or(0.0, |it| it.time.seconds());
        let newest = directory.as_ref().and_then(|it| it.snapshots().next_back());
        let timeline = newest.map_or(0, |it| it.timeline);
        let mut page = Page::default();
        page.gauge(
            "stoa_backup_last_success_timestamp_seconds",
            "Unix time of the newest snapshot that was saved and verified; 0 if there is none.",
            time(snapshots().next_back()),
        );
        page.gauge(
            "stoa_backup_window_start_timestamp_seconds",
            "Unix time of the earliest moment that the current timeline can restore, or 0.",
            time(snapshots().find(|it| it.timeline == timeline)),
        );
        page.gauge(
            "stoa_backup_archived_timestamp_seconds",
            "Unix time before which all changes are durable in the backup; 0 until it has caught \
             up.",
            Moment(self.complete_ms.load(SeqCst)).seconds(),
        );
        page.gauge(
            "stoa_backup_archived_revision",
            "The last revision that is durable in the backup.",
            self.revision.load(SeqCst),
        );
        let help = "Number of the current timeline, an unbroken history. It rises with each gap.";
        page.gauge("stoa_backup_timeline", help, timeline);
        let bytes = directory.as_ref().map_or(0, Directory::bytes);
        let help = "Bytes in the backup's files.";
        page.gauge("stoa_backup_size_bytes", help, bytes);
        page.counter(
            "stoa_backup_failures_total",
            "Failed snapshots, and interruptions in copying the cluster's changes.",
            self.failures.load(SeqCst),
        );
        page.gauge(
            "stoa_backup_last_verification_timestamp_seconds",
            "Unix time at which this process last finished verifying all files, or 0.",
            Moment(self.verified_ms.load(SeqCst)).seconds(),
        );
        let help = "Faults that the last verification found.";
        page.gauge(
            "stoa_backup_verification_faults",
            help,
            self.faults.load(SeqCst),
        );
        page.finish()
    }

    pub fn serve(self: &Arc<Self>, address: &str) -> Result<(), Exit> {
        let failed = |error| Exit::of_listener(address, &error, "--listen-metrics");
        let listener = Arc::new(TcpListener::bind(address).map_err(failed)?);
        for _ in 0..REQUESTS_MAX {
            let (metrics, listener) = (self.clone(), listener.clone());
            let accept = move || {
                for client in listener.incoming() {
                    match client {
                        Ok(client) => drop(metrics.answer(client)),
                        Err(_) => std::thread::sleep(Duration::from_secs(1)),
                    }
                }
            };
            runtime::background::start(accept).map_err(failed)?;
        }
        let address = listener.local_addr().map_err(failed)?;
        tracing::info!(%address, "serving metrics");
        Ok(())
    }

    fn answer(&self, mut client: TcpStream) -> io::Result<()> {
        client.set_read_timeout(Some(REQUEST_TIME_MAX))?;
        let head = http1::read_head(BufReader::new(&client), REQUEST_TIME_MAX)?;
        let (status, body) = match http1::method_and_path(&head) {
            Some(("GET", "/metrics")) => ("200 OK", self.page()),
            Some(_) => ("404 Not Found", String::new()),
            None => ("400 Bad Request", String::new()),
        };
        let kind = ("Content-Type", "text/plain; version=0.0.4; charset=utf-8");
        client.set_write_timeout(Some(REQUEST_TIME_MAX))?;
        let (mut headers, mut body) = (vec![kind], body.into_bytes());
        if let Ok(Some(head)) = parse::take_head(&mut head[..].into(), &mut 0)
            && gzip::is_wanted(&head.headers)
        {
            headers.extend(gzip::HEADERS);
            body = gzip::compress(&body);
        }
        client.write_all(&http1::response(status, &headers, body))
    }
}
