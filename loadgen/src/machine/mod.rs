//! Describes the host (kernel, CPUs, memory, versions) so that results can be reproduced and
//! compared.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use procfs::{CpuInfo, FromRead as _, FromReadSI as _, KernelStats, Meminfo, current_system_info};
use serde::Serialize;

use crate::report::number;

/// The machine this process runs on. Unknown properties are `None`.
#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    /// The host name, set only with `--with-hostname`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The distribution, such as `Debian GNU/Linux 12 (bookworm)`.
    pub system: Option<String>,
    pub kernel: String,
    pub architecture: String,
    pub cpu_model: Option<String>,
    pub cpus: usize,
    pub cpus_online: Option<usize>,
    /// Number of physical cores.
    pub cores: Option<usize>,
    pub memory_bytes: Option<u64>,
    pub is_virtual: Option<bool>,
    /// The firmware's product name, such as `KVM` or `PowerEdge R640`.
    pub product: Option<String>,
    /// The cpufreq governor, or a comma-separated list if the CPUs differ.
    pub cpu_governor: Option<String>,
    /// Boot time in RFC 3339 format.
    pub booted: Option<String>,
}

/// Substrings of firmware product names that identify a virtual machine.
const VIRTUAL_PRODUCTS: [&str; 9] = [
    "kvm",
    "qemu",
    "vmware",
    "virtualbox",
    "bochs",
    "xen",
    "virtual machine",
    "google compute engine",
    "openstack",
];

impl Machine {
    pub fn read() -> Machine {
        Machine::read_below(Path::new("/"))
    }

    /// Reads `/proc`, `/sys` and `/etc` under `root`. Other values come from system calls.
    fn read_below(root: &Path) -> Machine {
        let text = |path: &str| std::fs::read_to_string(root.join(path)).ok();
        let uname = rustix::system::uname();
        let cpus = CpuInfo::from_file(root.join("proc/cpuinfo")).ok();
        let of_first = |name| cpus.as_ref()?.get_field(0, name);
        let memory = Meminfo::from_file(root.join("proc/meminfo"));
        let product = product(text);
        Machine {
            host: None,
            system: text("etc/os-release").as_deref().and_then(pretty_name),
            kernel: uname.release().to_string_lossy().into(),
            architecture: uname.machine().to_string_lossy().into(),
            cpu_model: of_first("model name").map(str::to_owned),
            cpus: std::thread::available_parallelism().map_or(1, |n| n.get()),
            cpus_online: cpus.as_ref().map(CpuInfo::num_cores),
            cores: cpus.as_ref().and_then(cores),
            memory_bytes: memory.ok().map(|it| it.mem_total),
            is_virtual: is_virtual(of_first("flags"), product.as_deref()),
            product,
            cpu_governor: governors(&root.join("sys/devices/system/cpu")),
            booted: booted(&root.join("proc/stat")),
        }
    }

    pub fn with_host(mut self) -> Machine {
        let uname = rustix::system::uname();
        self.host = Some(uname.nodename().to_string_lossy().into());
        self
    }

    /// The known properties as human-readable name and value pairs.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let memory = self.memory_bytes.map(number::bytes);
        let kind = match (self.is_virtual, &self.product) {
            (Some(true), Some(product)) => Some(format!("virtual ({product})")),
            (Some(true), None) => Some("virtual".to_owned()),
            (Some(false), Some(product)) => Some(format!("not virtual ({product})")),
            (Some(false), None) => Some("not virtual".to_owned()),
            (None, product) => product.clone(),
        };
        let usable = self.cpus_online.map_or(self.cpus.to_string(), |online| {
            format!("{} of {online}", self.cpus)
        });
        let facts = [
            ("Host", self.host.clone()),
            ("System", self.system.clone()),
            (
                "Kernel",
                Some(format!("{} {}", self.kernel, self.architecture)),
            ),
            ("Processor", self.cpu_model.clone()),
            ("Processors used", Some(usable)),
            ("Cores", self.cores.map(|cores| cores.to_string())),
            ("Memory", memory),
            ("Machine", kind),
            ("CPU governor", self.cpu_governor.clone()),
            ("Booted", self.booted.clone()),
        ];
        let known = |(name, value): (_, Option<String>)| value.map(|value| (name, value));
        facts.into_iter().filter_map(known).collect()
    }
}

fn pretty_name(os_release: &str) -> Option<String> {
    let line = os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(line.trim_matches(['"', '\'']).to_owned())
}

/// Counts distinct (package, core ID) pairs.
fn cores(cpus: &CpuInfo) -> Option<usize> {
    let pair = |cpu| cpus.physical_id(cpu).zip(cpus.get_field(cpu, "core id"));
    let cores: BTreeSet<_> = (0..cpus.num_cores()).filter_map(pair).collect();
    Some(cores.len()).filter(|&n| n > 0)
}

fn booted(stat: &Path) -> Option<String> {
    let stat = KernelStats::from_file(stat, current_system_info()).ok()?;
    let since = Duration::from_secs(stat.btime);
    // An unset clock can give a date too large to format.
    let at = UNIX_EPOCH
        .checked_add(since)
        .filter(|_| since.as_secs() < 1 << 36)?;
    Some(humantime::format_rfc3339_seconds(at).to_string())
}

/// The DMI vendor and product, or the device tree model.
fn product(text: impl Fn(&str) -> Option<String>) -> Option<String> {
    let dmi = |name: &str| text(&format!("sys/class/dmi/id/{name}"));
    let parts = [dmi("sys_vendor"), dmi("product_name")];
    let parts: Vec<String> = parts
        .into_iter()
        .flatten()
        .map(|p| p.trim().to_owned())
        .collect();
    let named = parts.join(" ");
    if !named.trim().is_empty() {
        return Some(named.trim().to_owned());
    }
    let model = text("proc/device-tree/model")?;
    Some(model.trim_end_matches('\0').trim().to_owned())
}

/// Checks the firmware product name, then the x86 `hypervisor` flag. `None` if neither is
/// conclusive.
fn is_virtual(flags: Option<&str>, product: Option<&str>) -> Option<bool> {
    let product = product.map(str::to_lowercase);
    if product.is_some_and(|p| VIRTUAL_PRODUCTS.iter().any(|word| p.contains(word))) {
        return Some(true);
    }
    Some(flags?.split_whitespace().any(|flag| flag == "hypervisor"))
}

fn governors(cpus: &Path) -> Option<String> {
    let entries = std::fs::read_dir(cpus).ok()?.flatten();
    let of = |dir: &Path| std::fs::read_to_string(dir.join("cpufreq/scaling_governor")).ok();
    let all = entries.filter_map(|entry| of(&entry.path()));
    let all: BTreeSet<String> = all.map(|text| text.trim().to_owned()).collect();
    let all = all.into_iter().collect::<Vec<_>>().join(", ");
    Some(all).filter(|all| !all.is_empty())
}
