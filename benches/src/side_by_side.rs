//! Runs the load generator against Stoa and etcd in turn on the same disk and prints medians and
//! ratios. `args` builds the plan, `run` starts the servers and runs each `workload`, `results`
//! aggregates the samples, and `tables` and `json` format them.
//!
//! Exits with 0 if the run completed, or was interrupted by ctrl-C with some results. Exits with 1
//! on failure, after reporting any partial results.

pub mod args;
mod beside;
mod distance;
mod json;
mod kernel;
mod kubernetes;
mod perf;
pub mod results;
pub mod run;
mod script;
pub mod tables;
pub mod tls;
pub mod workload;

use std::path::Path;

use loadgen::progress::Stop;
use loadgen::report::check_file;

use args::Args;
use run::{Early, all};
use tables::Form;

pub fn run(args: &Args) -> Result<(), String> {
    match &args.write_beside {
        Some(path) => write_beside(path),
        None if args.loop_beside => {
            beside::spin_until_eof();
            Ok(())
        }
        None => measure(args),
    }
}

fn write_beside(path: &Path) -> Result<(), String> {
    let wrote = beside::write(path).map_err(|e| e.to_string())?;
    println!("{} {}", wrote.bytes, wrote.millis);
    Ok(())
}

fn measure(args: &Args) -> Result<(), String> {
    if let Some(path) = &args.json {
        if path == Path::new("-") {
            return Err("--json takes a file".to_owned());
        }
        check_file(path).map_err(|e| e.to_string())?;
    }
    let plan = args.plan()?;
    let stop = Stop::listen().map_err(|e| format!("cannot install signal handlers: {e}"))?;
    let ended = all(&plan, stop);
    if ended.results.is_empty() {
        return Err(match ended.early {
            Some(Early::Failed(why)) => why,
            _ => "stopped before anything was measured".to_owned(),
        });
    }
    print!("{}", tables::render(&plan, &ended, Form::Full));
    if let Some(path) = &args.json {
        let written = std::fs::write(path, format!("{:#}\n", json::of(&plan, &ended)));
        written.map_err(|e| format!("cannot write {}: {e}", path.display()))?;
    }
    match ended.early {
        Some(Early::Failed(why)) => return Err(why),
        Some(Early::Stopped) => eprintln!("The run was interrupted; results are partial."),
        None => {}
    }
    Ok(())
}
