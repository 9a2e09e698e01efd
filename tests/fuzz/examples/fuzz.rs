//! `fuzz TARGET` fuzzes a target under AFL++; `fuzz TARGET FILE...` replays inputs, such as a
//! crash.

use std::process::ExitCode;

use fuzz::{TARGETS, target};

#[allow(clippy::print_stderr)]
fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let Some(target) = args.next().and_then(|name| target(&name)) else {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!(
            "usage: fuzz TARGET [FILE...], with a target of {}",
            names.join(", ")
        );
        return ExitCode::FAILURE;
    };
    #[cfg(feature = "afl")]
    if args.len() == 0 {
        afl::fuzz!(|bytes: &[u8]| (target.run)(bytes));
        return ExitCode::SUCCESS;
    }
    for file in args {
        match std::fs::read(&file) {
            Ok(bytes) => (target.run)(&bytes),
            Err(error) => {
                eprintln!("{file}: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}
