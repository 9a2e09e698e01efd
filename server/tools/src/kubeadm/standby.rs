//! The standby of a live migration, as a second static pod on etcd's node. Both commands can be
//! interrupted and run again, but a finished restore is never replaced.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::stoapb::StepResponse;
use serde_json::{Value, json};
use server::config::urls;
use server::fatal::{Exit, lock};
use server::rpc::Method;
use server::store_dir::{self, State};
use server::whole_file::{remove, sync};

use super::manifest::{Manifest, RUNNING, save};
use crate::migrate;
use crate::remote::{Remote, block_on};
use crate::subcommand::print;

const MANIFEST: &str = "stoa.yaml";

/// The standby's data directory, inside etcd's.
const DIR: &str = "standby";

/// The standby's ports are etcd's plus this.
const PORT_SHIFT: u16 = 10_000;

/// How long the kubelet may take to stop a pod.
const STOP_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
pub struct StandbyArgs {
    /// The file that `stoa migrate start` has saved.
    file: String,
    /// Stoa's image.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    image: String,
    /// Number of shards, the same on all nodes [default: chosen when the members first start]
    #[arg(long, value_name = "N")]
    shards: Option<u16>,
}

pub fn start(dir: &Path, etcd: &Manifest, args: &StandbyArgs) -> Result<(), Exit> {
    let data = etcd.data_dir()?;
    if state(&data)? != State::Etcd {
        return Err(etcd.bad(&format!(
            "{} is not the data of an etcd member",
            data.display()
        )));
    }
    let list: pb::MemberListResponse = call(etcd, Method::MemberList, &())?;
    let mut cluster = Vec::new();
    for member in list.members {
        for url in &member.peer_urls {
            cluster.push(format!("{}={}", member.name, shifted(url)?));
        }
    }
    let pod = pod(etcd, &args.image, &cluster.join(","))?;
    let mut restore = vec![
        migrate::cli::WORD.to_owned(),
        "restore".to_owned(),
        format!("--data-dir={}", data.join(DIR).display()),
        format!("--name={}", etcd.flag("name")?),
        format!(
            "--initial-advertise-peer-urls={}",
            shifted(etcd.flag("initial-advertise-peer-urls")?)?
        ),
        format!("--initial-cluster={}", cluster.join(",")),
    ];
    restore.extend(args.shards.map(|count| format!("--shards={count}")));
    restore.extend(["--".to_owned(), args.file.clone()]);
    migrate::cli::run(&restore)?;
    save(&dir.join(RUNNING).join(MANIFEST), &format!("{pod:#}\n"))
}

/// The standby's URLs for a list of etcd's.
pub fn shifted(list: &str) -> Result<String, Exit> {
    let mut all = Vec::new();
    for url in urls::parse_list(list).map_err(Exit::BadConfig)? {
        let start = url.as_str().rsplit_once(':').unwrap_or_default().0;
        all.push(format!("{start}:{}", shifted_port(url.port())));
    }
    Ok(all.join(","))
}

fn shifted_port(port: u16) -> u16 {
    port.checked_add(PORT_SHIFT)
        .unwrap_or_else(|| port - PORT_SHIFT)
}

/// etcd's pod, with another name, image, directory and ports. It has no label by which kubeadm
/// would take it for a member.
fn pod(etcd: &Manifest, image: &str, cluster: &str) -> Result<Value, Exit> {
    let mut container = etcd.container().clone();
    for list in ["command", "args"] {
        for word in container
            .get_mut(list)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let Some((flag, value)) = word.as_str().and_then(|it| it.split_once('=')) else {
                continue;
            };
            let value = match flag.trim_start_matches('-') {
                "data-dir" => format!("{value}/{DIR}"),
                "initial-cluster" => cluster.to_owned(),
                name if name.ends_with("-urls") => shifted(value)?,
                _ => continue,
            };
            *word = format!("{flag}={value}").into();
        }
    }
    *container
        .pointer_mut("/command/0")
        .ok_or_else(|| etcd.bad("the container has no command"))? = "stoa".into();
    container["image"] = image.into();
    shift_ports(&mut container);
    let mut pod = etcd.pod.clone();
    pod["metadata"] = json!({ "name": "stoa", "namespace": "kube-system" });
    pod["spec"]["containers"] = json!([container]);
    Ok(pod)
}

fn shift_ports(value: &mut Value) {
    value
        .as_array_mut()
        .into_iter()
        .flatten()
        .for_each(shift_ports);
    for (key, value) in value.as_object_mut().into_iter().flatten() {
        match (key.as_str(), value.as_u64().map(u16::try_from)) {
            ("port" | "containerPort" | "hostPort", Some(Ok(port))) => {
                *value = shifted_port(port).into()
            }
            _ => shift_ports(value),
        }
    }
}

pub fn take_over(dir: &Path, etcd: &Manifest) -> Result<(), Exit> {
    let (data, stopped) = (etcd.data_dir()?, dir.join(MANIFEST));
    let has_standby =
        stopped.exists() || dir.join(RUNNING).join(MANIFEST).exists() || data.join(DIR).exists();
    if !has_standby && state(&data)? == State::Store {
        print(&format!("{} already has Stoa's data\n", data.display()));
        return Ok(());
    }
    let standby = Manifest::find(dir, MANIFEST)?;
    if etcd.is_running {
        return Err(etcd.bad("the member still runs; cut over, and stop it first"));
    }
    if standby.is_running {
        announce_peer_urls(&standby, etcd.flag("initial-advertise-peer-urls")?)?;
        fs::rename(&standby.path, &stopped).map_err(failed(&stopped))?;
    }
    move_data(&standby.data_dir()?, &data)?;
    // Any sooner, a start of the member would import etcd's outdated data.
    etcd.save_with_image(standby.image()?)?;
    remove(&stopped).map_err(failed(&stopped))?;
    print(&format!(
        "{} has Stoa's data; now start the member\n",
        data.display()
    ));
    Ok(())
}

fn announce_peer_urls(standby: &Manifest, urls: &str) -> Result<(), Exit> {
    let state: StepResponse = call(standby, Method::MigrationStep, &())?;
    if state.standby {
        return Err(standby.bad("it may lack writes; start etcd, and run `stoa migrate cut` first"));
    }
    let update = pb::MemberUpdateRequest {
        id: state.header.unwrap_or_default().member_id,
        peer_urls: urls.split(',').map(str::to_owned).collect(),
    };
    call(standby, Method::MemberUpdate, &update)
}

fn move_data(from: &Path, to: &Path) -> Result<(), Exit> {
    let [new, member] = [from, to].map(|it| it.join("member"));
    if state(from)? == State::Store {
        print("waiting for the standby's pod to stop\n");
        let _locks = (lock::take(from, STOP_MAX)?, lock::take(to, lock::PATIENCE)?);
        if state(to)? == State::Etcd {
            let database = File::open(to.join(store_dir::ETCD_DATABASE)).map_err(failed(to))?;
            if !lock::hold(&database, STOP_MAX).map_err(failed(to))? {
                return Err(Exit::DataDirInUse {
                    dir: to.to_owned(),
                    holder: "etcd itself".to_owned(),
                });
            }
            fs::rename(&member, to.join(store_dir::name_for_etcd(to, None))).map_err(failed(to))?;
        }
        if member.exists() {
            return Err(Exit::BadConfig(format!(
                "{} is not etcd's; move it aside, and run this again",
                member.display()
            )));
        }
        fs::rename(new, member)
            .and_then(|()| sync(to))
            .map_err(failed(to))?;
    }
    // Other files are not ours to remove.
    let _ = fs::remove_dir(from);
    match state(to)? {
        State::Store => Ok(()),
        _ => Err(Exit::BadConfig(format!(
            "{} has no standby's data",
            from.display()
        ))),
    }
}

fn call<A: prost::Message + Default>(
    member: &Manifest,
    method: Method,
    request: &impl prost::Message,
) -> Result<A, Exit> {
    block_on(async {
        let remote = Remote::new(member.client()?)?;
        remote
            .call(method, request)
            .await
            .map_err(|status| remote.error(&status).into())
    })
}

fn state(dir: &Path) -> Result<State, Exit> {
    State::of(dir, None).map_err(failed(dir))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Exit {
    move |error| Exit::of_io(&path.display().to_string(), &error)
}
