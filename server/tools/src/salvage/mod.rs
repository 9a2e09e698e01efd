//! `stoa salvage`: writes a snapshot of what is sound in a stopped member's directory. The engine
//! finds it (`engine/src/node/salvage`).

mod report;

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use clap::Parser;
use engine::auth::{ROOT, User};
use engine::error::Error;
use engine::format::superblock;
use engine::mvcc::{checkpoint, pages};
use engine::node::frontend::dump::NodeSnapshot;
use engine::node::options::WAL_DIR;
use engine::node::salvage::{Authentication, Preference, Report, Salvage, salvage};
use engine::node::startup::BootError;
use rand::distr::{Alphanumeric, SampleString};
use runtime::disk::{DirectDisk, used_bytes};
use server::auth::Passwords;
use server::config::auth::COST_DEFAULT;
use server::fatal::boot::boot_exit;
use server::fatal::{Exit, lock};
use server::snapshot::export::{Export, KeysSize};
use server::snapshot::file::Progress;
use server::{sizing, store_dir};

use self::report::Form;
use crate::remote;
use crate::snapshot::output::Output;
use crate::subcommand::{self, print};

/// The first argument that selects this subcommand.
pub const WORD: &str = "salvage";

/// The values that are read at once take 1/N of the memory, and at most this much.
const WINDOW_PARTS: u64 = 16;
const WINDOW_BYTES_MAX: u64 = 256 << 20;

const PASSWORD_CHARS: usize = 24;

/// Save a snapshot of what is sound in a damaged member's directory.
///
/// The member must be stopped, and its directory is only read. The exit code is 0 if the snapshot
/// is the whole store at some revision, 26 if it is partial, and 27 if no file is sound. The report
/// says what is lost, which even a whole snapshot can lack: the changes after its revision.
#[derive(Debug, Parser)]
#[command(name = "stoa salvage", bin_name = "stoa salvage")]
pub struct Cli {
    /// Path to the snapshot file; an existing one is replaced once the new one is complete.
    file: PathBuf,
    /// The member's data directory, or the store that it has set aside.
    #[arg(long)]
    data_dir: PathBuf,
    /// That member's directory for the write-ahead log, if separate.
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// Confirm that the member's write-ahead log is lost, and not just in another directory.
    #[arg(long)]
    wal_is_gone: bool,
    /// Also take the changes that follow a gap in the log, instead of the whole state before it.
    #[arg(long)]
    newest: bool,
    /// The format of the report.
    #[arg(short, long, value_enum, default_value = "simple")]
    write_out: Form,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Store(#[from] BootError),
    #[error(transparent)]
    Engine(#[from] Error),
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let Some(cli) = subcommand::parse::<Cli>(args)? else {
        return Ok(());
    };
    let (dir, wal) = (&cli.data_dir, cli.wal_dir.as_deref());
    let wal = wal.filter(|wal| !store_dir::is_default_wal(dir, wal));
    let store = find_store(dir, wal)?;
    let _lock = lock::share(dir)?;
    if cli.file.is_file() {
        // It may be a backup, with more in it than is left to salvage.
        let what = "exists; give another name, or remove it";
        return Err(Exit::BadConfig(format!("{} {what}", cli.file.display())));
    }
    let output = Output::beside(&cli.file, dir, wal)?;
    let preference = match cli.newest {
        true => Preference::Newest,
        false => Preference::Whole,
    };
    let (found, state, password) = remote::block_on(async {
        let mut salvaged = read(&store, wal, preference).await?;
        if !cli.wal_is_gone {
            check_has_wal(&salvaged.report, wal)?;
        }
        let password = match salvaged.report.authentication {
            Authentication::Lost => Some(reset_root(&mut salvaged.state).await),
            _ => None,
        };
        write(&salvaged, &output)
            .await
            .map_err(|failure| match failure {
                Failure::Store(error) => boot_exit(&error),
                Failure::Engine(error) => Exit::of_engine(dir, error),
                Failure::Output(error) => Exit::of_io(&cli.file.display().to_string(), &error),
            })?;
        Ok::<_, Exit>((salvaged.report, salvaged.state, password))
    })?;
    output.keep()?;
    print(&report::render(
        &cli.file,
        &found,
        &state,
        password.as_deref(),
        cli.write_out,
    ));
    match found.is_whole {
        true => Ok(()),
        false => Err(Exit::PartialSalvage(cli.file.display().to_string())),
    }
}

/// Refuses a result that may lack writes only because `--wal-dir` is not `given`, or is wrong.
fn check_has_wal(report: &Report, given: Option<&Path>) -> Result<(), Exit> {
    let remedy = match (&report.wal_dir, given) {
        (Some(Some(dir)), None) if report.may_lack_later_changes => {
            format!("the member last ran with --wal-dir {dir}, so add that flag")
        }
        _ if !report.is_log_missing => return Ok(()),
        (Some(None), None) => return Ok(()),
        (Some(None), Some(_)) => "the member last ran without --wal-dir".to_owned(),
        _ => "give the member's --wal-dir, and check that its volume is mounted".to_owned(),
    };
    Err(Exit::BadConfig(format!(
        "the member's WAL was not found, and the snapshot would lack the latest writes; {remedy}; \
         if the WAL is lost, add --wal-is-gone"
    )))
}

/// Turns authentication back on in `state`, with a new user root. Returns that user's password.
async fn reset_root(state: &mut NodeSnapshot) -> String {
    let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
    let passwords = Passwords::new(COST_DEFAULT).inline();
    let hash = passwords.hash(password.clone(), COST_DEFAULT).await;
    let root = User {
        password: hash
            .ok()
            .flatten()
            .expect("a short password is hashed at once"),
        has_no_password: false,
        roles: vec![ROOT.to_owned()],
    };
    let accounts = Arc::make_mut(&mut state.accounts);
    accounts.users.insert(ROOT.to_owned(), root.into());
    accounts.roles.entry(ROOT.to_owned()).or_default();
    accounts.is_enabled = true;
    accounts.revision += 1;
    password
}

/// The directory that has the store's files. Early versions kept them at the top level.
fn find_store(dir: &Path, wal: Option<&Path>) -> Result<PathBuf, Exit> {
    let refuse = |path: &Path, what: &str| Exit::BadConfig(format!("{} {what}", path.display()));
    for given in [dir].into_iter().chain(wal) {
        let listed = std::fs::read_dir(given);
        listed.map_err(|error| refuse(given, &format!("cannot be read: {error}")))?;
    }
    let has_parts = |place: &PathBuf| {
        let log = wal.unwrap_or(place).join(WAL_DIR);
        let parts = [superblock::NAME, checkpoint::DIR, pages::DIR].map(|it| place.join(it));
        parts.iter().any(|it| it.exists()) || place.exists() && log.exists()
    };
    let store = [store_dir::of(dir), dir.to_owned()]
        .into_iter()
        .find(has_parts);
    store.ok_or_else(|| match dir.join(store_dir::ETCD_DATABASE).exists() {
        true => refuse(dir, "holds etcd's data; use etcdutl"),
        false => refuse(dir, "is not the data directory of a member"),
    })
}

async fn read(store: &Path, wal: Option<&Path>, preference: Preference) -> Result<Salvage, Exit> {
    let disk = DirectDisk::open_with(store, store_dir::wal_mount(wal)).await;
    let disk = disk.map_err(|error| Exit::of_io(&store.display().to_string(), &error))?;
    let all = used_bytes(store) + wal.map_or(0, used_bytes);
    let (bar, read) = (Rc::new(Progress::new("reading", all)), Cell::new(0));
    // The reads for the output have a bar of their own.
    let shown = Rc::downgrade(&bar);
    let progress = move |bytes| {
        read.update(|read| read + bytes as u64);
        shown
            .upgrade()
            .inspect(|bar| bar.set(read.get(), all.max(read.get())));
    };
    let found = salvage(&disk.shared(), preference, progress).await;
    let found = found.map_err(|error| boot_exit(&error))?;
    found.ok_or_else(|| Exit::NothingSound(store.display().to_string()))
}

async fn write(salvaged: &Salvage, output: &Output) -> Result<(), Failure> {
    let (report, mut size) = (&salvaged.report, KeysSize::default());
    salvaged.records.heads().for_each(|head| size.add(head));
    let mut append = output.appender();
    let send = async |blob: Vec<u8>, left| append(&blob, left).map_err(Failure::Output);
    // The snapshot has no history. Revision 1 has none to compact.
    let compacted = if report.revision > 1 {
        report.revision
    } else {
        0
    };
    let mut export = Export::begin(
        &salvaged.state,
        compacted,
        report.identity.member,
        size,
        send,
    );
    let window_bytes = WINDOW_BYTES_MAX.min(sizing::memory::usable() / WINDOW_PARTS);
    let add = async |head, bytes: &[u8]| export.add(head, bytes).await;
    salvaged
        .records
        .for_each(window_bytes as usize, add)
        .await?;
    export.finish().await
}
