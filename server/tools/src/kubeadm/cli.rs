//! The subcommands of `stoa kubeadm`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use server::fatal::Exit;

use super::manifest::Manifest;
use super::standby::{self, StandbyArgs};
use crate::subcommand::{self, print};

/// The first argument that selects these subcommands.
pub const WORD: &str = "kubeadm";

#[derive(Debug, Parser)]
#[command(
    name = "stoa kubeadm",
    bin_name = "stoa kubeadm",
    about = "Act on the member that runs as kubeadm's static pod"
)]
pub struct Cli {
    /// Holds manifests/etcd.yaml, or etcd.yaml while the member is stopped.
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/etc/kubernetes",
        global = true
    )]
    kubernetes_dir: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the member's name, addresses and data directory as commands for a shell.
    Env,
    /// Restore the seed of a live migration, and start it as a static pod beside etcd.
    Standby(StandbyArgs),
    /// After the cut, give that pod's data the place and the ports of the stopped etcd.
    TakeOver,
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let Some(cli) = subcommand::parse::<Cli>(args)? else {
        return Ok(());
    };
    let (dir, member) = (
        &cli.kubernetes_dir,
        Manifest::find(&cli.kubernetes_dir, "etcd.yaml")?,
    );
    match cli.command {
        Command::Env => exports(&member).map(|text| print(&text)),
        Command::Standby(args) => standby::start(dir, &member, &args),
        Command::TakeOver => standby::take_over(dir, &member),
    }
}

fn exports(member: &Manifest) -> Result<String, Exit> {
    let (client, peer) = (member.client()?, member.url("initial-advertise-peer-urls")?);
    let text = |path: Option<PathBuf>| path.unwrap_or_default().display().to_string();
    let variables = [
        ("NAME", member.flag("name")?.to_owned()),
        ("IP", peer.server_name().to_owned()),
        (
            "PEER_URL",
            member.flag("initial-advertise-peer-urls")?.to_owned(),
        ),
        (
            "METRICS_URL",
            member.url("listen-metrics-urls")?.as_str().to_owned(),
        ),
        ("DATA_DIR", member.data_dir()?.display().to_string()),
        ("POD_DATA_DIR", member.flag("data-dir")?.to_owned()),
        ("STOA_MIGRATE_TO", standby::shifted(&client.endpoints[0])?),
        ("ETCDCTL_ENDPOINTS", client.endpoints.join(",")),
        ("ETCDCTL_CACERT", text(client.cacert)),
        ("ETCDCTL_CERT", text(client.cert)),
        ("ETCDCTL_KEY", text(client.key)),
    ];
    Ok(variables
        .map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', r"'\''")))
        .concat())
}
