//! Identifies the block device and file system behind a directory from `/sys` and
//! `/proc/self/mountinfo`, for the server's first start and for `stoa-loadgen disk`. The kernel's
//! data is often wrong for virtual disks.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Serialize;

use crate::mounts::{self, MountInfo};

/// How many file systems are followed downwards. In a container, a path that the kernel reports may
/// lead back to the same one.
const FILE_SYSTEMS_MAX: usize = 4;

/// How the vendor or model of an emulated SCSI, SATA or NVMe disk begins.
const EMULATORS: [&str; 8] = [
    "QEMU",
    "Msft",
    "VMware",
    "Google",
    "VBOX",
    "ORCL-VBOX",
    "BHYVE",
    "NUTANIX",
];

/// How the model of a cloud's disk begins, what it is, and whether it is a network volume.
const CLOUD_MODELS: [(&str, &str, bool); 7] = [
    ("Amazon Elastic Block Store", "an Amazon EBS volume", true),
    ("Amazon EC2 NVMe", "an Amazon instance store", false),
    ("nvme_card-pd", "a Google persistent disk", true),
    ("PersistentDisk", "a Google persistent disk", true),
    ("nvme_card", "a Google local SSD", false),
    ("MSFT NVMe Accelerator", "an Azure managed disk", true),
    ("Microsoft NVMe Direct Disk", "an Azure local disk", false),
];

/// The transport.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Nvme,
    /// SATA or SAS, through the SCSI layer.
    Scsi,
    Virtio,
    Xen,
    /// An emulated SCSI disk, such as Hyper-V's, VMware's or QEMU's.
    VirtualScsi,
    Mmc,
    /// A file-backed loop device.
    Loop,
    /// Memory: tmpfs, ramfs, zram, brd.
    Memory,
    Network,
    #[default]
    Other,
}

/// The storage behind a directory. Properties that could not be determined are `None`; see
/// `unknown`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Device {
    /// The file system's type, such as `ext4`.
    pub file_system: Option<String>,
    /// The mount source, such as `/dev/sda1`.
    pub source: Option<String>,
    pub mount_options: Option<String>,
    /// The options of the file systems that hold an overlay's upper directory or a loop device's
    /// file.
    pub mount_options_below: Vec<String>,
    /// The kernel's name of the device, such as `nvme0n1`.
    pub name: Option<String>,
    /// The disks below a stacked device, at any depth.
    pub made_of: Vec<String>,
    pub kind: Kind,
    /// Whether a hypervisor provides the device, so that its properties may not be the medium's.
    pub is_virtual: bool,
    /// Whether writes cross a network: a cloud volume, a SAN or a network file system.
    pub is_remote: bool,
    /// The cloud volume type, inferred from the model.
    pub cloud: Option<&'static str>,
    pub model: Option<String>,
    /// Whether the kernel reports a spinning disk.
    pub rotational: Option<bool>,
    /// `write back` (a flush is needed) or `write through`.
    pub write_cache: Option<String>,
    /// A device of the stack to which the kernel sends no flushes, though it or one below it has a
    /// write-back cache. Overriding `queue/write_cache` has that effect.
    pub flushes_dropped_by: Option<String>,
    /// Whether the device supports Force Unit Access writes.
    pub fua: Option<bool>,
    pub scheduler: Option<String>,
    /// The smallest addressable write.
    pub logical_block_bytes: Option<u64>,
    /// The smallest write that needs no read-modify-write.
    pub physical_block_bytes: Option<u64>,
    pub queue_requests: Option<u64>,
    pub size_bytes: Option<u64>,
    /// One description per property that could not be determined.
    pub unknown: Vec<String>,
}

impl Device {
    /// Inspects the device that holds `dir`.
    ///
    /// # Errors
    /// `dir` cannot be accessed.
    pub fn behind(dir: &Path) -> io::Result<Device> {
        Device::of_path(Path::new("/"), dir, FILE_SYSTEMS_MAX)
    }

    fn of_path(root: &Path, path: &Path, depth: usize) -> io::Result<Device> {
        let path = fs::canonicalize(path)?;
        let device = fs::metadata(&path)?.dev();
        let number = (rustix::fs::major(device), rustix::fs::minor(device));
        Ok(Device::inspect(root, &path, number, depth))
    }

    /// Like [`Device::behind`], with `/proc` and `/sys` under `root`. Follows overlays and loop
    /// devices down through at most `depth` further file systems.
    fn inspect(root: &Path, dir: &Path, number: (u32, u32), depth: usize) -> Device {
        let mount = mount_of(root, dir, number);
        let below = |path: &Path| Device::of_path(root, path, depth.checked_sub(1)?).ok();
        let mut device = Device {
            file_system: mount.as_ref().map(|mount| mount.fs_type.clone()),
            source: mount.as_ref().map(source_of),
            mount_options: mount.as_ref().map(options_of),
            ..Device::default()
        };
        let upper = mount.as_ref().and_then(upper_dir);
        if let Some(upper) = upper.and_then(|upper| below(&upper)) {
            return Device {
                mount_options_below: upper.all_mount_options().cloned().collect(),
                file_system: device.file_system,
                source: device.source,
                mount_options: device.mount_options,
                ..upper
            };
        }
        let Some(place) = place_of(root, number, mount.as_ref()) else {
            device.without_device();
            return device;
        };
        let stack = stack_of(root, place);
        device.read(&stack);
        let dropping = stack.iter().find(|disk| drops_flushes(root, disk));
        device.flushes_dropped_by = dropping.map(|disk| name_of(disk));
        for disk in &stack {
            // The file itself may have been deleted.
            let file = attribute(disk, "loop/backing_file").unwrap_or_default();
            let mut kind = kind_of(disk, false);
            if let Some(holder) = Path::new(&file).parent().and_then(below) {
                let options = holder.all_mount_options().cloned();
                device.mount_options_below.extend(options);
                device.is_virtual |= holder.is_virtual;
                device.is_remote |= holder.is_remote;
                device.flushes_dropped_by = device.flushes_dropped_by.or(holder.flushes_dropped_by);
                kind = holder.kind;
            }
            if kind == Kind::Memory {
                device.kind = Kind::Memory;
                let text = format!("{} is kept in memory: there is no device", name_of(disk));
                device.unknown.push(text);
            }
        }
        device
    }

    /// The options of the directory's own mount, then of those below it.
    pub fn all_mount_options(&self) -> impl Iterator<Item = &String> {
        self.mount_options.iter().chain(&self.mount_options_below)
    }

    fn without_device(&mut self) {
        let file_system = self.file_system.as_deref().unwrap_or("unknown");
        self.kind = match file_system {
            "tmpfs" | "ramfs" | "devtmpfs" => Kind::Memory,
            "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "ceph" | "fuse.glusterfs" => Kind::Network,
            _ => Kind::Other,
        };
        self.is_remote = self.kind == Kind::Network;
        self.is_virtual = matches!(file_system, "9p" | "virtiofs");
        self.unknown.push(match self.kind {
            Kind::Memory => format!("{file_system} is kept in memory: there is no device"),
            Kind::Network => {
                format!("{file_system} is on another host, whose disk cannot be inspected")
            }
            _ => format!("the device behind {file_system}: not listed in /sys"),
        });
    }

    fn read(&mut self, stack: &[PathBuf]) {
        let place = &stack[0];
        let word = |path: &str| attribute(place, path);
        let number = |path: &str| word(path)?.parse::<u64>().ok();
        let flag = |path: &str| number(path).map(|value| value != 0);
        self.made_of = stack[1..].iter().map(|disk| name_of(disk)).collect();
        // Kind and model come from the first device at the bottom, queue settings from the top.
        let is_lowest = |disk: &&PathBuf| names_in(&disk.join("slaves")).is_empty();
        let lowest = stack.iter().find(is_lowest).unwrap_or(place);
        self.model = attribute(lowest, "device/model");
        let model = self.model.as_deref().unwrap_or_default();
        let vendor = attribute(lowest, "device/vendor").unwrap_or_default();
        let is_from = |maker: &&str| vendor.starts_with(maker) || model.starts_with(maker);
        let is_emulated = EMULATORS.iter().any(is_from);
        self.kind = kind_of(lowest, is_emulated);
        self.is_virtual = is_emulated || matches!(self.kind, Kind::Virtio | Kind::Xen);
        let cloud = CLOUD_MODELS
            .iter()
            .find(|(start, ..)| model.starts_with(start));
        let hyper_v = (vendor == "Msft").then_some("a Hyper-V or Azure disk");
        self.cloud = cloud.map(|(_, name, _)| *name).or(hyper_v);
        self.is_remote = cloud.is_some_and(|(.., is_remote)| *is_remote)
            || stack.iter().any(|disk| is_networked(disk));
        self.name = Some(name_of(place));
        self.rotational = flag("queue/rotational");
        self.write_cache = word("queue/write_cache");
        self.fua = flag("queue/fua");
        self.scheduler = word("queue/scheduler").map(|text| chosen(&text));
        self.logical_block_bytes = number("queue/logical_block_size");
        self.physical_block_bytes = number("queue/physical_block_size");
        self.queue_requests = number("queue/nr_requests");
        self.size_bytes = number("size").and_then(|sectors| sectors.checked_mul(512));
        self.list_unknown();
    }

    fn list_unknown(&mut self) {
        let missing = [
            (self.rotational.is_none(), "whether it is rotational"),
            (self.write_cache.is_none(), "whether its write cache is on"),
            (self.fua.is_none(), "whether it supports FUA"),
            (self.scheduler.is_none(), "its scheduler"),
            (self.logical_block_bytes.is_none(), "its sector size"),
            (self.model.is_none(), "its model"),
            (self.mount_options.is_none(), "the mount and its options"),
        ];
        let missing = missing.iter().filter(|(is_missing, _)| *is_missing);
        self.unknown
            .extend(missing.map(|(_, what)| (*what).to_owned()));
        if self.is_virtual {
            let what =
                "the medium behind the hypervisor; the kernel only repeats what the host reports";
            self.unknown.push(what.to_owned());
        }
        self.unknown
            .push("whether its cache survives a power cut (`disk power-cut` tests it)".into());
    }

    /// Whether the device has a write-back cache and no FUA.
    pub fn needs_flushes(&self) -> bool {
        self.write_cache.as_deref() == Some("write back") && self.fua == Some(false)
    }

    /// Whether the drive itself reports that it has no volatile cache.
    pub fn is_write_through(&self) -> bool {
        self.write_cache.as_deref() == Some("write through") && self.flushes_dropped_by.is_none()
    }

    /// The transport of a physical drive in this host. Only then is `rotational` reliable.
    pub fn local_drive(&self) -> Option<Kind> {
        let is_drive = matches!(self.kind, Kind::Nvme | Kind::Scsi | Kind::Mmc);
        (is_drive && !self.is_virtual && !self.is_remote).then_some(self.kind)
    }

    pub fn summary(&self) -> String {
        let kind = match self.kind {
            Kind::Nvme => "NVMe",
            Kind::Scsi => "SATA or SAS",
            Kind::Virtio => "virtio",
            Kind::Xen => "Xen",
            Kind::VirtualScsi => "virtual SCSI",
            Kind::Mmc => "SD card or eMMC",
            Kind::Loop => "loop device",
            Kind::Memory => "memory",
            Kind::Network => "network file system",
            Kind::Other => "unknown transport",
        };
        let mut parts = vec![kind.to_owned()];
        parts.extend(self.name.clone());
        parts.extend(self.model.clone());
        parts.extend(self.cloud.map(str::to_owned));
        parts.extend(self.file_system.as_ref().map(|fs| format!("with {fs}")));
        parts.join(", ")
    }
}

/// Finds the deepest mount that contains `dir`, preferring those with its device number. On btrfs
/// and overlays the numbers do not match.
fn mount_of(root: &Path, dir: &Path, (major, minor): (u32, u32)) -> Option<MountInfo> {
    let number = format!("{major}:{minor}");
    let all = mounts::read(root).into_iter();
    // `max_by_key` picks the last on a tie, which is right: a later mount hides an earlier one.
    all.filter(|it| dir.starts_with(&it.mount_point))
        .max_by_key(|it| (it.majmin == number, it.mount_point.components().count()))
}

fn source_of(mount: &MountInfo) -> String {
    mount.mount_source.as_deref().unwrap_or("none").to_owned()
}

/// The options of a mount and of its file system, sorted and separated by commas.
fn options_of(mount: &MountInfo) -> String {
    let all = mount.mount_options.iter().chain(&mount.super_options);
    let all = all.map(|(name, value)| match value {
        Some(value) => format!("{name}={value}"),
        None => name.clone(),
    });
    Vec::from_iter(BTreeSet::from_iter(all)).join(",")
}

/// The directory that an overlay writes to.
fn upper_dir(mount: &MountInfo) -> Option<PathBuf> {
    let dir = mount.super_options.get("upperdir")?.as_ref()?;
    Some(PathBuf::from(dir)).filter(|dir| dir.is_absolute())
}

/// The directory of the whole disk in `/sys`.
fn place_of(root: &Path, number: (u32, u32), mount: Option<&MountInfo>) -> Option<PathBuf> {
    let (major, minor) = number;
    let by_number = root.join(format!("sys/dev/block/{major}:{minor}"));
    if by_number.exists() {
        return whole_disk(root, &by_number);
    }
    let source = Path::new(mount?.mount_source.as_ref()?)
        .strip_prefix("/dev")
        .ok()?;
    let real = fs::canonicalize(root.join("dev").join(source)).ok()?;
    whole_disk(root, &root.join("sys/class/block").join(real.file_name()?))
}

/// Resolves a partition to its parent disk, which has the queue attributes.
fn whole_disk(root: &Path, place: &Path) -> Option<PathBuf> {
    let real = fs::canonicalize(place).ok()?;
    let is_part = real.join("partition").exists();
    let disk = if is_part { real.parent()? } else { &real };
    disk.starts_with(fs::canonicalize(root).ok()?)
        .then(|| disk.to_path_buf())
}

/// The disk at `top`, then all disks below it, level by level.
fn stack_of(root: &Path, top: PathBuf) -> Vec<PathBuf> {
    let (mut stack, mut next) = (vec![top], 0);
    while let Some(disk) = stack.get(next) {
        for name in names_in(&disk.join("slaves")) {
            let below = whole_disk(root, &root.join("sys/class/block").join(name));
            stack.extend(below.filter(|below| !stack.contains(below)));
        }
        next += 1;
    }
    stack
}

fn name_of(place: &Path) -> String {
    let name = place.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort_unstable();
    names
}

/// The trimmed text of a file below `place`, unless it is empty.
fn attribute(place: &Path, path: &str) -> Option<String> {
    let bytes = fs::read(place.join(path)).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned()).filter(|text| !text.is_empty())
}

fn drops_flushes(root: &Path, disk: &Path) -> bool {
    let is_write_back = |disk: &PathBuf| {
        // virtio and SCSI show the drive's own mode, which an override does not change.
        let mut paths = vec!["queue/write_cache".to_owned(), "cache_type".to_owned()];
        let units = names_in(&disk.join("device/scsi_disk")).into_iter();
        paths.extend(units.map(|unit| format!("device/scsi_disk/{unit}/cache_type")));
        let mut modes = paths.iter().filter_map(|path| attribute(disk, path));
        // A loop device's cache is the page cache of its file.
        modes.any(|mode| mode.starts_with("write back")) || disk.join("loop").exists()
    };
    attribute(disk, "queue/write_cache").as_deref() == Some("write through")
        && stack_of(root, disk.to_owned()).iter().any(is_write_back)
}

fn has_component(place: &Path, prefix: &str) -> bool {
    place
        .iter()
        .any(|part| part.to_string_lossy().starts_with(prefix))
}

/// Recognizes iSCSI, Fibre Channel, Ceph, NBD, DRBD and NVMe over fabrics.
fn is_networked(disk: &Path) -> bool {
    let prefixes = ["session", "rport-", "rbd", "nbd", "drbd"];
    // With NVMe multipath, `device` is the subsystem, and the controllers are its entries.
    let device = disk.join("device");
    let mut controllers = names_in(&device).into_iter().chain([String::new()]);
    let is_fabric = |name| {
        let transport = attribute(&device.join(name), "transport");
        matches!(transport.as_deref(), Some("tcp" | "rdma" | "fc"))
    };
    prefixes.iter().any(|prefix| has_component(disk, prefix)) || controllers.any(is_fabric)
}

fn kind_of(place: &Path, is_emulated: bool) -> Kind {
    match name_of(place).as_str() {
        name if name.starts_with("nvme") => Kind::Nvme,
        name if name.starts_with("xvd") => Kind::Xen,
        name if name.starts_with("mmcblk") => Kind::Mmc,
        name if name.starts_with("loop") => Kind::Loop,
        name if name.starts_with("zram") || name.starts_with("ram") => Kind::Memory,
        _ if has_component(place, "virtio") => Kind::Virtio,
        name if name.starts_with("sd") && is_emulated => Kind::VirtualScsi,
        name if name.starts_with("sd") => Kind::Scsi,
        _ => Kind::Other,
    }
}

/// The active scheduler: the one in brackets, or the only one listed.
fn chosen(schedulers: &str) -> String {
    let inside = schedulers
        .split_once('[')
        .and_then(|(_, rest)| rest.split_once(']'));
    inside.map_or(schedulers, |(name, _)| name).to_owned()
}

#[cfg(test)]
mod tests;
