//! Finds out which server a run loads: product, version, members, cores, shards and settings.

mod settings;

use std::collections::BTreeMap;

use bytes::BytesMut;
use futures::future::join_all;
use proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use crate::client::{Channel, Options, Status, frame, metrics, within};
use crate::report::{self, Part, Report, Tone, number};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Product {
    Stoa,
    Etcd,
}

/// Versions of keys, and the bytes of their keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub struct Written {
    pub bytes: f64,
    pub versions: f64,
}

impl Written {
    pub fn of(versions: f64, bytes_each: usize) -> Written {
        let bytes = versions * bytes_each as f64;
        Written { bytes, versions }
    }
}

impl std::ops::Add for Written {
    type Output = Written;

    fn add(self, other: Written) -> Written {
        let (bytes, versions) = (self.bytes + other.bytes, self.versions + other.versions);
        Written { bytes, versions }
    }
}

/// The JSON key `server`. What the server does not tell is `None`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Shape {
    pub product: Option<Product>,
    pub version: Option<String>,
    /// The version in `Status`, which for Stoa is that of the etcd API.
    pub api_version: Option<String>,
    /// In hexadecimal.
    pub cluster_id: Option<String>,
    /// Voting members.
    pub members: Option<usize>,
    pub learners: Option<usize>,
    /// Stoa's executors or etcd's GOMAXPROCS.
    pub cores: Option<usize>,
    pub shards: Option<usize>,
    /// The least that a member of Stoa may use.
    pub memory_limit_bytes: Option<u64>,
    /// Whether any member acknowledges writes without syncing them.
    pub skips_syncs: Option<bool>,
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

/// The labels and value of each sample of the metric `name` on a `/metrics` page.
pub fn samples<'a>(page: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    page.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
    })
}

/// The status of endpoint `number`, over a new connection.
pub async fn status(options: &Options, number: usize) -> Result<pb::StatusResponse, Status> {
    let channel = Channel::connect(options, number).await?;
    within(options.dial_limit(), channel.status(&pb::StatusRequest {})).await
}

async fn members(options: &Options) -> Result<Vec<pb::Member>, Status> {
    let channel = Channel::connect(options, 0).await?;
    let request = frame(&mut BytesMut::new(), &pb::MemberListRequest::default());
    let call = channel.unary("/etcdserverpb.Cluster/MemberList", request);
    let list: pb::MemberListResponse = within(options.dial_limit(), call).await?;
    Ok(list.members)
}

impl Shape {
    /// Asks all endpoints for their settings, and the first for the rest.
    pub async fn read(options: &Options) -> Shape {
        let endpoints = || 0..options.endpoints.len();
        let (status, members, pages, variables) = tokio::join!(
            status(options, 0),
            members(options),
            join_all(endpoints().map(|number| metrics::page(options, number))),
            join_all(endpoints().map(|number| metrics::variables(options, number))),
        );
        let pages = || pages.iter().flatten();
        let limits = pages().filter_map(|page| metrics::value(page, "stoa_memory_limit_bytes"));
        let count = |is_learner| {
            let all = members.as_ref().ok()?.iter();
            Some(all.filter(|one| one.is_learner == is_learner).count())
        };
        let header = status.as_ref().ok().and_then(|status| status.header);
        let mut shape = Shape {
            cluster_id: header.map(|header| format!("{:x}", header.cluster_id)),
            api_version: status.ok().map(|status| status.version),
            members: count(false),
            learners: count(true),
            memory_limit_bytes: limits.map(|bytes| bytes as u64).min(),
            skips_syncs: pages().filter_map(|page| settings::skips_syncs(page)).max(),
            settings: settings::of(variables.iter().flatten()),
            ..Shape::default()
        };
        let page = pages().next().cloned().unwrap_or_default();
        if let Some((labels, _)) = samples(&page, "stoa_build_info").next() {
            let mut labels = labels.split(['{', ',', '}']);
            let version = labels.find_map(|label| label.strip_prefix("version="));
            let owned = || samples(&page, "stoa_core_shards").map(|(_, shards)| shards);
            shape.product = Some(Product::Stoa);
            shape.version = version.map(|text| text.trim_matches('"').to_owned());
            shape.cores = Some(owned().count()).filter(|n| *n > 0);
            shape.shards = Some(owned().sum::<f64>() as usize).filter(|n| *n > 0);
        } else if samples(&page, "etcd_server_go_version").next().is_some() {
            let threads = samples(&page, "go_sched_gomaxprocs_threads").next();
            shape.product = Some(Product::Etcd);
            shape.version.clone_from(&shape.api_version);
            shape.cores = threads.map(|(_, n)| n as usize);
            shape.shards = Some(1);
        }
        shape
    }

    /// Looks again for skipped syncs, which etcd shows only once it has written.
    pub async fn after_run(mut self, options: &Options) -> Shape {
        if self.product == Some(Product::Etcd) {
            let pages = (0..options.endpoints.len()).map(|number| metrics::page(options, number));
            let pages = join_all(pages).await;
            let found = pages
                .iter()
                .flatten()
                .filter_map(|page| settings::skips_syncs(page));
            self.skips_syncs = found.chain(self.skips_syncs).max();
        }
        self
    }

    /// Estimates how much of the quota `written` takes. etcd leaves its pages partly empty.
    pub fn store_bytes(&self, Written { bytes, versions }: Written) -> f64 {
        let slack = (0.3 * bytes).min(1024.0 * versions);
        bytes + 32.0 * versions + slack * f64::from(self.product == Some(Product::Etcd))
    }

    /// A default number of connections, the same on each of `threads`. Stoa serves a connection on
    /// one core, which the kernel picks by chance, so it takes several for each to reach them all.
    pub fn connections(&self, least: usize, threads: usize) -> usize {
        least
            .max(4 * self.cores.unwrap_or(0).min(256))
            .next_multiple_of(threads)
    }

    pub fn add_to(&self, mut report: Report) -> Report {
        const UNTOLD: &str = "not reported";
        let [version, api] =
            [&self.version, &self.api_version].map(|text| text.as_deref().unwrap_or(UNTOLD));
        let product = match self.product {
            Some(Product::Stoa) => format!("Stoa {version} (API {api})"),
            Some(Product::Etcd) => format!("etcd {version}"),
            None => format!("unknown (API {api})"),
        };
        let count = |n: Option<usize>| n.map_or(UNTOLD.to_owned(), |n| n.to_string());
        report.facts.extend(report::facts([
            ("server version", product),
            ("voting members", count(self.members)),
            ("server cores", count(self.cores)),
            ("shards", count(self.shards)),
        ]));
        let limit = self.memory_limit_bytes.map(number::bytes);
        report
            .facts
            .extend(limit.map(|it| ("server memory limit".to_owned(), it)));
        let syncs = match self.skips_syncs {
            Some(true) => "on",
            Some(false) => "off",
            None => UNTOLD,
        };
        report
            .facts
            .push(("--unsafe-no-fsync".to_owned(), syncs.to_owned()));
        if !self.settings.is_empty() {
            let rows = self
                .settings
                .iter()
                .map(|(name, it)| [name.clone(), it.clone()]);
            let table = report::Table::new("", ["setting", "value"], rows);
            report.parts.extend([
                Part::Heading("The server's settings".to_owned()),
                Part::Table(table),
            ]);
        }
        if self.skips_syncs == Some(true) {
            let warning = "A member runs with --unsafe-no-fsync, so it does not wait for its disk, \
                           and a power cut can lose its data. Measure again without that flag.";
            report.parts.insert(0, Part::Warning(warning.to_owned()));
            let caveat = "The server skipped its syncs (--unsafe-no-fsync), so this does not hold \
                          for one that keeps its data.";
            report.qualify(Tone::Fair, caveat);
        }
        report.json["server"] = serde_json::json!(self);
        report
    }
}
