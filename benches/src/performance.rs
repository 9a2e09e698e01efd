//! Runs the benchmarks of `docs/reference/performance.md` on one build and prints their tables.

use clap::Parser;
use loadgen::progress::Stop;

use crate::{Command, Failure, dispatch};

/// Prints the tables of the manual's performance page, as Markdown.
#[derive(clap::Args)]
pub struct Args {
    /// Parts to run, separated by commas; slow-disks needs root
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "one-node,three-nodes,runtimes,fail-over,idle,slow-disks"
    )]
    parts: Vec<Part>,
    /// Rounds of each comparison [default: 6, and 10 fail-overs]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// Measured time of each load in each round, and of idling [default: 1s, and 20s idle]
    #[arg(long, value_parser = loadgen::span::parse)]
    duration: Option<std::time::Duration>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    OneNode,
    ThreeNodes,
    Runtimes,
    FailOver,
    Idle,
    SlowDisks,
}

impl Args {
    /// The title of `part` and the command line that measures it.
    fn plan(&self, part: Part) -> (&'static str, String) {
        let rounds = |default| self.rounds.unwrap_or(default);
        let millis = |default| self.duration.map_or(default, |time| time.as_millis());
        let compare = |flags| {
            let (rounds, millis) = (rounds(6), millis(1000));
            let time = format!("--rounds {rounds} --duration {millis}ms --warm-up 300ms");
            format!("side_by_side {time} --markdown - {flags}")
        };
        let loads = "--only put-1,put-64,put-512,get-64";
        match part {
            Part::OneNode => ("One node", compare(format!("{loads},range-1000,watch-64"))),
            Part::ThreeNodes => ("Three nodes", compare(format!("{loads} --nodes 3"))),
            Part::Runtimes => ("Runtimes", compare(format!("{loads} --runtimes"))),
            Part::FailOver => ("Failover", format!("fail_over --rounds {}", rounds(10))),
            Part::Idle => ("Idle", format!("idle --duration {}ms", millis(20_000))),
            Part::SlowDisks => ("Slow disks", compare("--disk throttled,busy".to_owned())),
        }
    }
}

fn parse(line: &str) -> Result<Command, clap::Error> {
    Command::try_parse_from(["benches"].into_iter().chain(line.split(' ')))
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let stop = Stop::listen()?;
    for &part in args.parts.iter().take_while(|_| !stop.is_set()) {
        let (title, line) = args.plan(part);
        println!("# {title}\n");
        let (name, ended) = dispatch(parse(&line)?);
        ended.map_err(|why| format!("{name}: {why}"))?;
        println!();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_has_a_valid_command_line() {
        for line in ["performance", "performance --rounds 1 --duration 0.5s"] {
            let Ok(Command::Performance(args)) = parse(line) else {
                panic!("{line} does not parse");
            };
            assert_eq!(args.parts.len(), 6);
            for &part in &args.parts {
                let (title, line) = args.plan(part);
                assert_eq!(parse(&line).err().map(|e| e.to_string()), None, "{title}");
            }
        }
    }
}
