//! Runs the load generator against Stoa and etcd in turn on the same disk and prints medians,
//! ratios and goals. `args` builds the plan, `run` starts the servers and runs each `workload`,
//! `results` aggregates the samples, and `show` and `markdown` format them.
//!
//! Exits with 0 if the run completed, or was interrupted by ctrl-C with some results, whether or
//! not the goals were met. Exits with 1 on failure, after reporting any partial results.
//!
//! The JSON follows the load generator's, with samples in `disks[].loads[].rounds[]`, medians and
//! ratios in `figures`, and server starts in `lives`. Several layouts make servers such as
//! `stoa-2x16` (executors x shards). The first one's ratios are `ratio`, to etcd, and `ratio_to_B`;
//! the others' are `ratio_of_A_to_B`.

pub mod args;
mod beside;
mod distance;
mod kubernetes;
pub mod markdown;
pub mod results;
pub mod run;
mod script;
pub mod show;
mod tls;
pub mod workload;

use std::path::Path;

use loadgen::progress::Stop;
use loadgen::report::{self, Report, Run};

use args::Args;
use run::{Early, all};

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
    check_outputs(args)?;
    let plan = args.plan()?;
    let stop = Stop::listen().map_err(|e| format!("cannot install signal handlers: {e}"))?;
    let ended = all(&plan, stop);
    if ended.results.is_empty() {
        return Err(match ended.early {
            Some(Early::Failed(why)) => why,
            _ => "stopped before anything was measured".to_owned(),
        });
    }
    let report = show::report(&plan, &ended);
    let run = Run::now(args.outputs.with_hostname);
    let page = markdown::page(&plan, &ended, &args.command(), &run);
    publish(args, &report, &run, &page)?;
    match ended.early {
        Some(Early::Failed(why)) => Err(why),
        Some(Early::Stopped) | None => Ok(()),
    }
}

fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

fn check_outputs(args: &Args) -> Result<(), String> {
    let is_given = |path: &Option<_>| path.as_deref().is_some_and(is_standard);
    if is_given(&args.markdown) && is_given(&args.outputs.json) {
        return Err("only one of --json and --markdown can go to standard output".to_owned());
    }
    let checked = args.outputs.check();
    let markdown = args.markdown.as_deref();
    let checked = checked.and_then(|()| markdown.map_or(Ok(()), report::check_file));
    checked.map_err(|e| e.to_string())
}

/// Writes all requested outputs, continuing past failures.
fn publish(args: &Args, report: &Report, run: &Run, page: &str) -> Result<(), String> {
    let outputs = &args.outputs;
    match args.markdown.as_deref() {
        None => report.publish(outputs).map_err(|e| e.to_string()),
        Some(path) if is_standard(path) => {
            print!("{page}");
            eprint!("{}", report.text(run, false));
            let json = outputs
                .json
                .as_deref()
                .map(|to| write(to, report.json(run)));
            let html = outputs
                .html
                .as_deref()
                .map(|to| write(to, report.html(run)));
            json.unwrap_or(Ok(())).and(html.unwrap_or(Ok(())))
        }
        Some(path) => {
            let written = write(path, Ok(page.to_owned()));
            written.and(report.publish(outputs).map_err(|e| e.to_string()))
        }
    }
}

fn write(path: &Path, text: std::io::Result<String>) -> Result<(), String> {
    let written = text.and_then(|text| std::fs::write(path, text));
    written.map_err(|e| format!("cannot write {}: {e}", path.display()))
}
