//! `stoa usage`: shows what fills the store of a running cluster.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Parser, ValueEnum};
use client::Status;
use indicatif::{HumanBytes, HumanCount};
use proto::stoapb::{UsageRequest, UsageResponse, UsageRow};
use serde_json::{Value, json};
use server::fatal::Exit;
use server::grpc::summary::printable;
use server::rpc::Method;

use crate::remote::{self, Remote};
use crate::subcommand::{self, ask_password, print};

/// The first argument that selects this subcommand.
pub const WORD: &str = "usage";

#[derive(Debug, Parser)]
#[command(
    name = "stoa usage",
    bin_name = "stoa usage",
    about = "Show what fills the store, by prefix and by key"
)]
pub struct Cli {
    /// Count only the keys that begin with this.
    prefix: Option<String>,
    /// Rows of each list, 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "table")]
    write_out: Form,
    #[command(flatten)]
    cluster: client::Options,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Form {
    Table,
    Json,
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let Some(mut cli) = subcommand::parse::<Cli>(args)? else {
        return Ok(());
    };
    ask_password(&mut cli.cluster);
    let request = UsageRequest {
        prefix: cli.prefix.unwrap_or_default().into(),
        limit: cli.limit,
    };
    let usage = remote::block_on(async {
        let remote = Remote::new(cli.cluster)?;
        remote
            .call(Method::Usage, &request)
            .await
            .map_err(|mut status| {
                if status.code == Status::UNIMPLEMENTED {
                    status.message = "this server is etcd, or too old a release of Stoa".to_owned();
                }
                Exit::from(remote.error(&status))
            })
    })?;
    print(&match cli.write_out {
        Form::Table => tables(&usage),
        Form::Json => format!("{}\n", json(&usage)),
    });
    Ok(())
}

fn tables(usage: &UsageResponse) -> String {
    let (header, total) = (
        usage.header.unwrap_or_default(),
        usage.total.clone().unwrap_or_default(),
    );
    let under = match &*total.name {
        [] => String::new(),
        prefix => format!(" under {}", printable(prefix)),
    };
    let quota = match usage.quota_bytes {
        0 => "none".to_owned(),
        bytes => format!(
            "{}, of which they take {}%",
            HumanBytes(bytes),
            (total.live_bytes + total.history_bytes) * 100 / bytes
        ),
    };
    let head = format!(
        "member {:x} at revision {}\nkeys{under}: {}, with {} live and {} of history\n\
         quota: {quota}\nindex in memory: {} of {}\n",
        header.member_id,
        header.revision,
        HumanCount(total.keys),
        HumanBytes(total.live_bytes),
        HumanBytes(total.history_bytes),
        HumanBytes(usage.index_bytes),
        HumanBytes(usage.index_limit_bytes)
    );
    let others = UsageRow {
        name: "(all other keys)".into(),
        ..other_keys(usage)
    };
    let mut prefixes = usage.prefixes.clone();
    prefixes.extend(Some(others).filter(|it| it.versions > 0));
    head + &table(["KEYS", "LARGEST PREFIXES"], &prefixes, |it| it.keys)
        + &table(["PUTS", "LARGEST KEYS"], &usage.largest, |it| it.puts)
        + &table(["PUTS", "MOST REWRITTEN KEYS"], &usage.rewritten, |it| {
            it.puts
        })
}

/// The sum of the keys that are under none of the listed prefixes.
fn other_keys(usage: &UsageResponse) -> UsageRow {
    let is_outermost = |row: &&UsageRow| {
        let holds = |outer: &UsageRow| outer.name != row.name && row.name.starts_with(&outer.name);
        !usage.prefixes.iter().any(holds)
    };
    let subtract = |rest: UsageRow, row: &UsageRow| UsageRow {
        name: rest.name,
        keys: rest.keys.saturating_sub(row.keys),
        live_bytes: rest.live_bytes.saturating_sub(row.live_bytes),
        history_bytes: rest.history_bytes.saturating_sub(row.history_bytes),
        versions: rest.versions.saturating_sub(row.versions),
        puts: rest.puts.saturating_sub(row.puts),
    };
    let total = usage.total.clone().unwrap_or_default();
    usage
        .prefixes
        .iter()
        .filter(is_outermost)
        .fold(total, subtract)
}

fn table([counted, title]: [&str; 2], rows: &[UsageRow], count: fn(&UsageRow) -> u64) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |[live, history, versions, count, name]: [String; 5]| {
        format!("{live:>11} {history:>11} {versions:>11} {count:>11}  {name}\n")
    };
    let head = line(["LIVE", "HISTORY", "VERSIONS", counted, title].map(str::to_owned));
    let cells = rows.iter().map(|row| {
        [
            HumanBytes(row.live_bytes).to_string(),
            HumanBytes(row.history_bytes).to_string(),
            HumanCount(row.versions).to_string(),
            HumanCount(count(row)).to_string(),
            printable(&row.name),
        ]
    });
    format!("\n{head}{}", String::from_iter(cells.map(line)))
}

fn json(usage: &UsageResponse) -> Value {
    let row = |row: &UsageRow| {
        json!({
            "name": printable(&row.name),
            "name_base64": STANDARD.encode(&row.name),
            "keys": row.keys,
            "live_bytes": row.live_bytes,
            "history_bytes": row.history_bytes,
            "versions": row.versions,
            "puts": row.puts,
        })
    };
    let rows = |all: &[UsageRow]| Value::from_iter(all.iter().map(row));
    let header = usage.header.unwrap_or_default();
    json!({
        "member_id": format!("{:x}", header.member_id),
        "revision": header.revision,
        "quota_bytes": Some(usage.quota_bytes).filter(|it| *it > 0),
        "index_bytes": usage.index_bytes,
        "index_limit_bytes": usage.index_limit_bytes,
        "total": usage.total.as_ref().map(row),
        "prefixes": rows(&usage.prefixes),
        "other_keys": row(&other_keys(usage)),
        "largest_keys": rows(&usage.largest),
        "most_rewritten_keys": rows(&usage.rewritten),
    })
}
