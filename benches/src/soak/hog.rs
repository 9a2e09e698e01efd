//! The process that gradually takes memory in a member's cgroup. The day starts and kills it.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use testkit::process::Process;
use testkit::target::bind;
use testkit::throttle::in_cgroup;

use crate::Failure;

/// Takes memory at an even pace, and keeps it until it is killed.
#[derive(clap::Args)]
pub struct Args {
    #[arg(long)]
    mib: u32,
    #[arg(long, value_parser = loadgen::span::parse)]
    within: Duration,
}

/// Starts a hog in the cgroup with the directory `group`.
pub fn spawn(group: &Path, mib: u32, within: Duration, log: &Path) -> io::Result<Process> {
    let mut command = in_cgroup(group, &std::env::current_exe()?);
    command.args(["hog", &format!("--mib={mib}")]);
    command.arg(format!("--within={}ms", within.as_millis()));
    bind(&mut command);
    Process::spawn(&mut command, log)
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let (began, mut held) = (Instant::now(), Vec::new());
    for mib in 1..=args.mib {
        // Zeroes would take no pages.
        held.push(std::hint::black_box(vec![1_u8; 1 << 20]));
        std::thread::sleep((args.within * mib / args.mib).saturating_sub(began.elapsed()));
    }
    loop {
        std::thread::park();
    }
}
