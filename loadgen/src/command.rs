//! Shared harness for the commands that load a server. It checks output files up front, runs on one
//! thread, stops on Ctrl-C and prints errors on one line.

use std::process::ExitCode;
use std::rc::Rc;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::client::Options;
use crate::guard::{Guard, Safety, Scope, add_leader_changes};
use crate::progress::Stop;
use crate::report::{Outputs, Report};

/// Runs `measure` under a [`Guard`] and publishes its report. Returns the exit code from `verdict`,
/// or prints the error to stderr and returns 1. `began` tells when the report's plots begin.
pub fn run<T>(
    name: &str,
    outputs: &Outputs,
    (options, safety, scope): (&Options, &Safety, Scope),
    measure: impl AsyncFnOnce(&Rc<Guard>, Stop) -> Result<T, String>,
    began: impl FnOnce(&T) -> Option<Instant>,
    report: impl FnOnce(&T) -> Report,
    verdict: impl FnOnce(&T) -> u8,
) -> ExitCode {
    let guarded = async |stop| {
        let guard = Guard::begin(options, safety, scope, stop).await?;
        let (before, measured) = (Instant::now(), measure(&guard, stop).await);
        let zero = measured.as_ref().ok().and_then(began);
        let changes = guard.leader_changes(zero.unwrap_or(before)).await;
        let notes = guard.finish().await;
        let shape = guard.shape.clone().after_run(options).await;
        match measured {
            Ok(measured) => Ok((measured, notes, shape, changes)),
            Err(why) => Err(notes.explain(&why)),
        }
    };
    let told = outputs.check().map_err(|e| e.to_string());
    let told = told.and_then(|()| {
        let (measured, notes, shape, changes) = on_one_thread(guarded)?;
        let report = add_leader_changes(&changes, shape.add_to(report(&measured)));
        let written = notes.add_to(report).publish(outputs);
        written.map_err(|e| e.to_string())?;
        match verdict(&measured) {
            0 if notes.left_alarm => {
                Err("the run has left a NOSPACE alarm, so the server refuses puts".to_owned())
            }
            code => Ok(code),
        }
    });
    match told {
        Ok(code) => ExitCode::from(code),
        Err(why) => refuse(name, &why),
    }
}

fn on_one_thread<T>(measure: impl AsyncFnOnce(Stop) -> Result<T, String>) -> Result<T, String> {
    let stop = Stop::listen().map_err(|e| format!("cannot install signal handlers: {e}"))?;
    let runtime = crate::threads::runtime().map_err(|e| format!("cannot start: {e}"))?;
    // The set polls its main future whenever any task is woken. This passes on only its own wakes.
    let mut main = FuturesUnordered::from_iter([measure(stop)]);
    let ended = tokio::task::LocalSet::new().block_on(&runtime, main.next());
    ended.expect("it has one future")
}

/// Tells the user at once what the report would tell only after a long run.
#[allow(clippy::print_stderr)]
pub fn announce(text: &str) {
    eprintln!("stoa-loadgen: {text}");
}

/// Prints why the command `name` cannot be run.
#[allow(clippy::print_stderr)]
pub fn refuse(name: &str, why: &str) -> ExitCode {
    eprintln!("stoa-loadgen {name}: {why}");
    ExitCode::FAILURE
}
