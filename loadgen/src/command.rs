//! Shared harness for the commands that load a server. It checks output files up front, runs on one
//! thread, stops on Ctrl-C and prints errors on one line.

use std::process::ExitCode;
use std::rc::Rc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::client::Options;
use crate::guard::{Guard, Safety, Scope};
use crate::progress::Stop;
use crate::report::{Outputs, Report};

/// Runs `measure` under a [`Guard`] and publishes its report. Returns the exit code from `verdict`,
/// or prints the error to stderr and returns 1.
pub fn run<T>(
    name: &str,
    outputs: &Outputs,
    (options, safety, scope): (&Options, &Safety, Scope),
    measure: impl AsyncFnOnce(&Rc<Guard>, Stop) -> Result<T, String>,
    report: impl FnOnce(&T) -> Report,
    verdict: impl FnOnce(&T) -> u8,
) -> ExitCode {
    let guarded = async |stop| {
        let guard = Guard::begin(options, safety, scope, stop).await?;
        let measured = measure(&guard, stop).await;
        let notes = guard.finish().await;
        match measured {
            Ok(measured) => Ok((measured, notes, guard.shape.clone())),
            Err(why) => Err(notes.explain(&why)),
        }
    };
    let told = outputs.check().map_err(|e| e.to_string());
    let told = told.and_then(|()| {
        let (measured, notes, shape) = on_one_thread(guarded)?;
        let written = notes
            .add_to(shape.add_to(report(&measured)))
            .publish(outputs);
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

/// Prints why the command `name` cannot be run.
#[allow(clippy::print_stderr)]
pub fn refuse(name: &str, why: &str) -> ExitCode {
    eprintln!("stoa-loadgen {name}: {why}");
    ExitCode::FAILURE
}
