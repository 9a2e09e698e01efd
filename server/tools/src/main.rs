//! The `stoa` binary: parses the flags and runs the node or a subcommand.

use std::ffi::OsString;
use std::io::Write;

use server::config::{self, Parsed};
use server::fatal::{self, Exit};
use server::node::memory;
use server::reexec;
use server::shutdown::{self, Signals};
use tools::cli;

/// Every request allocates small buffers, many of which are freed on another core. glibc's
/// allocator took a sixth of the CPU time of a put.
#[global_allocator]
static ALLOCATOR: program::allocator::Counting = program::allocator::Counting;

fn print(page: &str) {
    // Ignore errors such as a closed pipe.
    let _ = std::io::stdout().write_all(page.as_bytes());
}

fn main() {
    server::node::segment::refuse_unasked_huge_pages();
    memory::tune_allocator(server::sizing::memory::usable());
    if cfg!(target_feature = "crt-static") {
        program::resolver::use_built_in();
    }
    if let Some(written) = program::docs::run(cli::command) {
        return written.unwrap_or_else(|why| fatal::exit(&Exit::BadConfig(why)));
    }
    let args = std::env::args_os().skip(1).map(OsString::into_string);
    let args = match args.collect::<Result<Vec<String>, OsString>>() {
        Ok(args) => args,
        Err(arg) => {
            let why = format!("{} is not valid UTF-8", arg.display());
            fatal::exit(&Exit::BadConfig(why));
        }
    };
    match cli::run(&args) {
        Some(Ok(())) => return,
        Some(Err(exit)) => fatal::exit(&exit),
        None => {}
    }
    reexec::resume();
    shutdown::ignore_unused_signals();
    // Block signals before spawning threads, so that only the signal thread receives them.
    let signals = match Signals::block() {
        Ok(signals) => signals,
        Err(error) => fatal::exit(&Exit::ExecutorsFailed(error.to_string())),
    };
    // Unrelated variables need not be UTF-8.
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let value = value.to_string_lossy().into_owned();
        Some((name.into_string().ok()?, value))
    });
    let config = match config::parse(&args, variables) {
        Ok(Parsed::Run(config)) => *config,
        Ok(Parsed::Print(page)) => return print(&page),
        Ok(Parsed::Version) => return print(&config::version::page(commit::hash!())),
        Err(error) => fatal::exit(&Exit::BadConfig(error)),
    };
    if let Err(error) = server::log::install(&config.log) {
        fatal::exit(&Exit::BadConfig(error));
    }
    fatal::exit(&reexec::supervise(|| {
        let Err(reason) = server::node::run(config, signals);
        reason
    }))
}
