//! Selects the tuning profile: the one given by flag, else the one saved next to the store, else
//! one chosen by a short disk probe and then saved. Runs once at startup, with the data directory
//! locked and before any executor starts.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use tuning::device::Device;
use tuning::{Choice, Durable, DurableWrites, Profile};

use crate::fatal::Exit;
use crate::whole_file;

/// Stores the probed profile. Operators may edit it, or delete it to probe again at the next start.
const KEPT_FILE: &str = "TUNING.toml";

/// The file is kept with all other data, so that moving `member` away leaves the data directory
/// empty, as with etcd.
const PLACE: &str = "member";

const PROBE_FILE: &str = ".tuning-probe";
const BLOCK_BYTES: usize = 4096;
/// Number of probe rounds, so that a momentary load spike does not determine the saved profile.
const PROBE_ROUNDS: usize = 3;
/// Durable writes per round. A round stops early once it exceeds `BUDGET`.
const WRITES: usize = 48;
const BUDGET: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct Tuned {
    pub profile: Profile,
    pub why: String,
}

/// Selects the profile for `dir`, which must be locked and contain `member`. The probe uses
/// `log_dir` if set. `given` comes from `--tuning-profile`; it takes precedence and is not saved.
pub fn find(dir: &Path, log_dir: Option<&Path>, given: Option<&Profile>) -> Result<Tuned, Exit> {
    if let Some(profile) = given {
        return Ok(Tuned {
            profile: profile.clone(),
            why: "set by --tuning-profile".to_owned(),
        });
    }
    let kept = dir.join(PLACE).join(KEPT_FILE);
    // Earlier builds stored the file at the top level.
    let _ = std::fs::rename(dir.join(KEPT_FILE), &kept);
    match crate::reexec::read_settings_text(&kept) {
        Ok(text) => {
            let source = kept.display().to_string();
            let profile = Profile::parse(&source, &text).map_err(|error| {
                Exit::BadConfig(format!("{error}; remove the file to probe the disk again"))
            })?;
            let why = format!("saved in {KEPT_FILE} by an earlier start");
            Ok(Tuned { profile, why })
        }
        Err(error)
            if error.kind() == io::ErrorKind::NotFound && runtime::disk::syncs::are_skipped() =>
        {
            Ok(Tuned {
                profile: Profile::built_in("virtio").expect("it is built in"),
                why: "--unsafe-no-fsync leaves nothing to probe".to_owned(),
            })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let probed = log_dir.filter(|place| place.is_dir()).unwrap_or(dir);
            probe_and_keep(dir, probed)
                .map_err(|error| Exit::of_io(&probed.display().to_string(), &error))
        }
        Err(error) if matches!(error.raw_os_error(), Some(libc::EIO | libc::ESTALE)) => {
            Err(Exit::of_io(&kept.display().to_string(), &error))
        }
        Err(error) => Err(Exit::BadConfig(format!(
            "{}: {error}; remove the file to probe the disk again",
            kept.display()
        ))),
    }
}

fn probe_and_keep(dir: &Path, probed: &Path) -> io::Result<Tuned> {
    let path = probed.join(PROBE_FILE);
    let measured = measure(&path);
    let removed = std::fs::remove_file(&path);
    let measured = measured?;
    removed?;
    let device = Device::behind(probed).unwrap_or_default();
    let Choice { profile, reason } = Profile::choose(measured, &device);
    let text = format!(
        "# Picked at the first start: {}.\n# Change it as you like; remove it to have the disk \
         probed anew.\n\n{}",
        reason,
        profile.to_toml()
    );
    whole_file::write(&dir.join(PLACE), KEPT_FILE, &text)?;
    // A re-execution keeps this profile even if the file is edited meanwhile.
    crate::reexec::read_settings(dir.join(PLACE).join(KEPT_FILE))?;
    Ok(Tuned {
        profile,
        why: reason,
    })
}

/// Times durable 4 KiB overwrites of existing data, which is how the WAL writes.
fn measure(path: &Path) -> io::Result<Durable> {
    let plain = whole_file::create(path)?;
    plain.write_all_at(&vec![0x5a; WRITES * BLOCK_BYTES], 0)?;
    plain.sync_all()?;
    drop(plain);
    let open = |flags| File::options().write(true).custom_flags(flags).open(path);
    // In-memory file systems may not support `O_DIRECT`.
    let file = open(libc::O_DSYNC | libc::O_DIRECT).or_else(|_| open(libc::O_DSYNC))?;
    runtime::disk::fit_alignment(&file)?;
    // `O_DIRECT` needs an aligned buffer.
    let memory = vec![0xa5; 2 * BLOCK_BYTES];
    let skip = memory.as_ptr().align_offset(BLOCK_BYTES);
    let block = &memory[skip..skip + BLOCK_BYTES];
    let looks = (0..PROBE_ROUNDS).map(|_| {
        let began = Instant::now();
        let mut times_us = Vec::with_capacity(WRITES);
        for number in 0..WRITES {
            let write = Instant::now();
            file.write_all_at(block, (number * BLOCK_BYTES) as u64)?;
            times_us.push(write.elapsed().as_micros() as u64);
            if began.elapsed() > BUDGET {
                break;
            }
        }
        Ok(summary(times_us))
    });
    looks.collect::<io::Result<Vec<_>>>().map(together)
}

/// Median, mean and 99th percentile. `times_us` must not be empty.
fn summary(mut times_us: Vec<u64>) -> Durable {
    times_us.sort_unstable();
    let at = |percent: usize| times_us[(times_us.len() - 1) * percent / 100];
    Durable {
        p50_us: at(50),
        mean_us: times_us.iter().sum::<u64>() / times_us.len() as u64,
        p99_us: at(99),
    }
}

/// Combines one or more rounds. Interference can only slow writes down, so the lowest p50 and p99
/// describe the disk best. For the mean, the median round is used, because an IOPS limit lets the
/// first round through as a burst.
fn together(looks: Vec<Durable>) -> Durable {
    let sorted = |figure: fn(&Durable) -> u64| {
        let mut figures: Vec<_> = looks.iter().map(figure).collect();
        figures.sort_unstable();
        figures
    };
    Durable {
        p50_us: sorted(|look| look.p50_us)[0],
        mean_us: sorted(|look| look.mean_us)[looks.len() / 2],
        p99_us: sorted(|look| look.p99_us)[0],
    }
}

/// The name of the durability mode, for logging.
pub fn durable(profile: &Profile) -> &'static str {
    match profile.wal.durable_writes {
        DurableWrites::Auto => "auto",
        DurableWrites::Dsync => "dsync",
        DurableWrites::WriteSync => "write_sync",
    }
}

#[cfg(test)]
mod tests;
