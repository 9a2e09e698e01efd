//! Measures the tables and charts of `docs/reference/performance.md` and
//! `docs/internals/scaling.md` on one build, and writes them into those pages. Each part replaces
//! the lines between `<!-- NAME -->` and the next `<!-- end -->`.

use std::fs;
use std::path::PathBuf;
use std::process::{self, Stdio};

use clap::{Parser, ValueEnum};
use loadgen::progress::Stop;

use crate::side_by_side::run::all;
use crate::side_by_side::tables::{self, Form};
use crate::{Command, Failure};

const END: &str = "<!-- end -->";

/// Three members with about the defaults of a host with 16 cores.
const LARGE_HOSTS: &str = "--nodes 3 --executors 16 --shards 8";

/// Measures the figures of the manual's pages on performance and scaling, and updates them.
#[derive(clap::Args)]
pub struct Args {
    /// Parts to run, separated by commas; scaling needs valgrind [default: all]
    #[arg(long, value_delimiter = ',')]
    parts: Vec<Part>,
    /// The folder of the manual to update
    #[arg(long, value_name = "DIR", default_value = "docs")]
    docs: PathBuf,
    /// Rounds of each comparison [default: 3 to 10, by part]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// Measured time of each load in each round, and of idling [default: 1s to 20s, by part]
    #[arg(long, value_parser = crate::measured_time)]
    duration: Option<std::time::Duration>,
    /// Stoa binary to use instead of the one built from these sources
    #[arg(long, value_name = "PATH")]
    stoa: Option<PathBuf>,
    /// Executors of each member in three-nodes, saturated, distance and shards, on this machine
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    executors: u16,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    ThreeNodes,
    Saturated,
    Distance,
    Shards,
    ClusterKubernetes,
    LargeStore,
    ClusterScaling,
    Scaling,
    Runtimes,
    FailOver,
    Idle,
}

impl Part {
    fn page(self) -> &'static str {
        match self {
            Part::ClusterScaling | Part::Scaling => "internals/scaling.md",
            _ => "reference/performance.md",
        }
    }

    fn marker(self) -> String {
        let value = self.to_possible_value().expect("no part is hidden");
        format!("<!-- {} -->\n", value.get_name())
    }
}

impl Args {
    /// The command lines that measure `part`.
    fn lines(&self, part: Part) -> Vec<String> {
        let line = self.line(part);
        let at = |role| format!("{line} --distance 20ms --{role}-only");
        match part {
            Part::Distance => ["leader", "follower"].map(at).to_vec(),
            Part::Saturated => vec![line.clone(), format!("{line} --tls")],
            _ => vec![line],
        }
    }

    fn line(&self, part: Part) -> String {
        let time = |rounds, millis| {
            let millis = self.duration.map_or(millis, |time| time.as_millis());
            format!(
                "--rounds {} --duration {millis}ms",
                self.rounds.unwrap_or(rounds)
            )
        };
        let compare = |rounds, millis, flags: &str| {
            format!(
                "side_by_side {} --warm-up 300ms {flags}",
                time(rounds, millis)
            )
        };
        let cluster = format!("--nodes 3 --executors {}", self.executors);
        match part {
            Part::ThreeNodes => {
                let loads = "--only put-1,put-64,put-512,mutex,get-2k,prefix-5,page-500,swap-2k";
                compare(3, 3000, &format!("{cluster} --shards 8 --tls {loads}"))
            }
            Part::Saturated => {
                let loads = "--only put-1152,get-1152,swap-1152,swap-one-conn";
                compare(3, 2000, &format!("{cluster} --shards 8 {loads}"))
            }
            Part::Distance => {
                let loads = "--only get-steady,put-steady,grant-steady,renew-steady";
                compare(3, 1500, &format!("{cluster} --shards 8 --tls {loads}"))
            }
            Part::Shards => {
                let loads = "--only put-64,put-512";
                compare(3, 1500, &format!("{cluster} --shards 1,4,16,64 {loads}"))
            }
            Part::ClusterKubernetes => {
                let flags = format!("{LARGE_HOSTS} --tls --only kubernetes-1000");
                compare(3, 20_000, &flags)
            }
            Part::LargeStore => format!("large_store {}", time(3, 2000)),
            Part::ClusterScaling => {
                let loads = "--loads put,get,transaction,mutex,watched-put,apiserver-swap";
                format!("scaling --nodes 3 --only counted --counted 1,4,16 {loads} --brief")
            }
            Part::Scaling => format!("scaling {} --counted 1,4,16 --brief", time(3, 1000)),
            Part::Runtimes => compare(4, 1000, "--only put-1,put-64,get-64 --runtimes"),
            Part::FailOver => format!("fail_over --rounds {}", self.rounds.unwrap_or(10)),
            Part::Idle => {
                let millis = self.duration.map_or(20_000, |time| time.as_millis());
                format!("idle --duration {millis}ms")
            }
        }
    }
}

pub fn parse(line: &str) -> Result<Command, clap::Error> {
    Command::try_parse_from(["benches"].into_iter().chain(line.split(' ')))
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let stop = Stop::listen()?;
    let parts = match args.parts.is_empty() {
        true => Part::value_variants(),
        false => &args.parts,
    };
    let path = |part: Part| args.docs.join(part.page());
    let in_page = |part, why: String| format!("{}: {why}", path(part).display());
    let with = |part: Part, text: &str| {
        let page = fs::read_to_string(path(part)).map_err(|e| in_page(part, e.to_string()))?;
        replace(&page, part, text).map_err(|why| in_page(part, why))
    };
    // A mistake in the page must not cost a measurement.
    parts
        .iter()
        .try_for_each(|part| with(*part, "").map(drop))?;
    for part in parts {
        let mut text = "\n".to_owned();
        for line in args.lines(*part) {
            let measured =
                measure(args, &line, *part, stop).map_err(|why| format!("{line}: {why}"))?;
            text += &format!("    {line}\n\n{}\n\n", measured.trim());
        }
        fs::write(path(*part), with(*part, &text)?).map_err(|e| in_page(*part, e.to_string()))?;
    }
    Ok(())
}

fn measure(args: &Args, line: &str, part: Part, stop: Stop) -> Result<String, Failure> {
    if let Command::SideBySide(mut compared) = parse(line)? {
        compared.stoa.clone_from(&args.stoa);
        let form = match part {
            Part::ThreeNodes => Form::Headline,
            Part::Shards => Form::Layouts,
            Part::ClusterKubernetes => Form::WithMedian,
            Part::Distance => Form::Latency,
            Part::Runtimes => Form::Runtimes,
            _ => Form::Table,
        };
        let plan = compared.plan()?;
        let ended = all(&plan, stop);
        return match ended.early {
            Some(early) => Err(early.into()),
            None => Ok(tables::render(&plan, &ended, form)),
        };
    }
    // The others print Markdown.
    let mut command = process::Command::new(std::env::current_exe()?);
    let output = command
        .args(line.split(' '))
        .envs(args.stoa.iter().map(|path| ("STOA_BIN", path)))
        .stderr(Stdio::inherit())
        .output()?;
    match output.status.success() && !stop.is_set() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err("it failed or was interrupted".into()),
    }
}

/// `page` with `text` between the markers of `part`.
fn replace(page: &str, part: Part, text: &str) -> Result<String, String> {
    let marker = part.marker();
    let missing = || format!("no line {} with an {END} after it", marker.trim());
    let page = page.replace("\r\n", "\n");
    let (before, rest) = page.split_once(&marker).ok_or_else(missing)?;
    let next = rest.find("<!--").filter(|at| rest[*at..].starts_with(END));
    let after = &rest[next.ok_or_else(missing)?..];
    Ok([before, &marker, text, after].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_has_a_valid_command_line_and_a_place_in_the_manual() {
        let docs = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs");
        for line in ["performance", "performance --rounds 1 --duration 0.5s"] {
            let Ok(Command::Performance(args)) = parse(line) else {
                panic!("{line} does not parse");
            };
            for part in Part::value_variants() {
                for line in args.lines(*part) {
                    assert_eq!(parse(&line).err().map(|e| e.to_string()), None, "{line}");
                }
                let page = fs::read_to_string(docs.join(part.page())).expect("the page exists");
                assert_eq!(replace(&page, *part, "").err(), None);
            }
        }
    }

    #[test]
    fn only_the_part_is_replaced() {
        let page = "a\n<!-- idle -->\nold\n<!-- end -->\nb\n";
        let replaced = replace(page, Part::Idle, "new\n");
        assert_eq!(replaced, Ok(page.replace("old", "new")));
        let unended = "<!-- idle -->\nprose\n<!-- scaling -->\n<!-- end -->\n";
        assert!(replace(unended, Part::Idle, "").is_err());
    }
}
