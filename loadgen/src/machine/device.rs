//! Identifies the block device and file system behind a directory from `/sys` and
//! `/proc/self/mountinfo`, for `disk`. The kernel's data is often wrong for virtual disks.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Serialize;

/// How many file systems are followed downwards. In a container, a path that the kernel reports may
/// lead back to the same one.
const FILE_SYSTEMS_MAX: usize = 4;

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
    /// The cloud volume type, inferred from the model.
    pub cloud: Option<&'static str>,
    pub model: Option<String>,
    /// Whether the kernel reports a spinning disk.
    pub rotational: Option<bool>,
    /// `write back` (a flush is needed) or `write through`.
    pub write_cache: Option<String>,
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

/// A line of `mountinfo`.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    device: (u32, u32),
    point: PathBuf,
    options: String,
    file_system: String,
    source: String,
}

impl Mount {
    /// The directory that an overlay writes to.
    fn upper_dir(&self) -> Option<PathBuf> {
        let mut options = self.options.split(',');
        let dir = options.find_map(|option| option.strip_prefix("upperdir="))?;
        Some(PathBuf::from(unescaped(dir))).filter(|dir| dir.is_absolute())
    }
}

impl Kind {
    /// Whether a hypervisor provides the device, so that its properties may not reflect the real
    /// medium.
    pub fn is_virtual(self) -> bool {
        matches!(self, Kind::Virtio | Kind::Xen | Kind::VirtualScsi)
    }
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
        Ok(Device::look(root, &path, number, depth))
    }

    /// Like [`Device::behind`], with `/proc` and `/sys` under `root`. Follows overlays and loop
    /// devices down through at most `depth` further file systems.
    fn look(root: &Path, dir: &Path, number: (u32, u32), depth: usize) -> Device {
        let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).unwrap_or_default();
        let mount = mount_of(&mounts, dir, number);
        let below = |path: &Path| Device::of_path(root, path, depth.checked_sub(1)?).ok();
        let mut device = Device {
            file_system: mount.as_ref().map(|mount| mount.file_system.clone()),
            source: mount.as_ref().map(|mount| mount.source.clone()),
            mount_options: mount.as_ref().map(|mount| mount.options.clone()),
            ..Device::default()
        };
        let upper = mount.as_ref().and_then(Mount::upper_dir);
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
        for disk in &stack {
            // The file itself may have been deleted.
            let file = fs::read_to_string(disk.join("loop/backing_file")).unwrap_or_default();
            let holder = Path::new(file.trim_end()).parent().and_then(below);
            let options = holder.iter().flat_map(Device::all_mount_options);
            device.mount_options_below.extend(options.cloned());
            let kind = holder.map_or_else(|| kind_of(disk, "", ""), |holder| holder.kind);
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
        let word = |path: &str| {
            let text = fs::read_to_string(place.join(path)).ok()?;
            Some(text.trim().to_owned()).filter(|text| !text.is_empty())
        };
        let number = |path: &str| word(path)?.parse::<u64>().ok();
        let flag = |path: &str| number(path).map(|value| value != 0);
        self.made_of = stack[1..].iter().map(|disk| name_of(disk)).collect();
        // Kind and model come from the first device at the bottom, queue settings from the top.
        let is_lowest = |disk: &&PathBuf| names_in(&disk.join("slaves")).is_empty();
        let lowest = stack.iter().find(is_lowest).unwrap_or(place);
        let of_lowest = |path: &str| fs::read_to_string(lowest.join(path)).ok();
        let trimmed = |text: String| text.trim().to_owned();
        self.model = of_lowest("device/model")
            .map(trimmed)
            .filter(|model| !model.is_empty());
        let vendor = of_lowest("device/vendor").map(trimmed).unwrap_or_default();
        self.kind = kind_of(lowest, &vendor, self.model.as_deref().unwrap_or_default());
        self.cloud = cloud_of(&vendor, self.model.as_deref().unwrap_or_default());
        self.name = Some(name_of(place));
        self.rotational = flag("queue/rotational");
        self.write_cache = word("queue/write_cache");
        self.fua = flag("queue/fua");
        self.scheduler = word("queue/scheduler").map(|text| chosen(&text));
        self.logical_block_bytes = number("queue/logical_block_size");
        self.physical_block_bytes = number("queue/physical_block_size");
        self.queue_requests = number("queue/nr_requests");
        self.size_bytes = number("size").and_then(|sectors| sectors.checked_mul(512));
        self.say_unknown();
    }

    fn say_unknown(&mut self) {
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
        if self.kind.is_virtual() {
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
            Kind::Other => "unknown attachment",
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
fn mount_of(mounts: &str, dir: &Path, number: (u32, u32)) -> Option<Mount> {
    let above: Vec<Mount> = mounts
        .lines()
        .filter_map(parse_mount)
        .filter(|mount| dir.starts_with(&mount.point))
        .collect();
    // `max_by_key` picks the last on a tie, which is right: a later mount hides an earlier one.
    let same = |mount: &Mount| mount.device == number;
    let depth = |mount: &Mount| mount.point.components().count();
    above
        .into_iter()
        .max_by_key(|mount| (same(mount), depth(mount)))
}

fn parse_mount(line: &str) -> Option<Mount> {
    let (left, right) = line.split_once(" - ")?;
    let left: Vec<&str> = left.split(' ').collect();
    let right: Vec<&str> = right.split(' ').collect();
    let (major, minor) = left.get(2)?.split_once(':')?;
    Some(Mount {
        device: (major.parse().ok()?, minor.parse().ok()?),
        point: PathBuf::from(unescaped(left.get(4)?)),
        options: format!("{},{}", left.get(5)?, right.get(2)?),
        file_system: (*right.first()?).to_owned(),
        source: unescaped(right.get(1)?),
    })
}

/// Decodes the octal escapes that `mountinfo` uses for spaces and other special characters.
fn unescaped(text: &str) -> String {
    let mut out = Vec::new();
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let digits = tail
            .get(..3)
            .and_then(|digits| std::str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) if *first == b'\\' => {
                out.push(byte);
                rest = &tail[3..];
            }
            _ => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// The directory of the whole disk in `/sys`.
fn place_of(root: &Path, number: (u32, u32), mount: Option<&Mount>) -> Option<PathBuf> {
    let (major, minor) = number;
    let by_number = root.join(format!("sys/dev/block/{major}:{minor}"));
    if by_number.exists() {
        return whole_disk(root, &by_number);
    }
    let source = Path::new(&mount?.source).strip_prefix("/dev").ok()?;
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

fn kind_of(place: &Path, vendor: &str, model: &str) -> Kind {
    let part_starts = |with: &str| {
        let mut parts = place.components();
        parts.any(|part| part.as_os_str().to_string_lossy().starts_with(with))
    };
    let name = name_of(place);
    let is_made_up = ["QEMU", "Msft", "VMware", "Google", "VBOX"]
        .iter()
        .any(|maker| vendor.starts_with(maker) || model.starts_with(maker));
    match name.as_str() {
        name if name.starts_with("nvme") => Kind::Nvme,
        name if name.starts_with("xvd") => Kind::Xen,
        name if name.starts_with("mmcblk") => Kind::Mmc,
        name if name.starts_with("loop") => Kind::Loop,
        name if name.starts_with("zram") || name.starts_with("ram") => Kind::Memory,
        _ if part_starts("virtio") => Kind::Virtio,
        name if name.starts_with("sd") && is_made_up => Kind::VirtualScsi,
        name if name.starts_with("sd") => Kind::Scsi,
        _ => Kind::Other,
    }
}

fn cloud_of(vendor: &str, model: &str) -> Option<&'static str> {
    let known = [
        ("Amazon Elastic Block Store", "an Amazon EBS volume"),
        (
            "Amazon EC2 NVMe Instance Storage",
            "an Amazon instance store",
        ),
        ("nvme_card-pd", "a Google persistent disk"),
        ("PersistentDisk", "a Google persistent disk"),
        ("nvme_card", "a Google local SSD"),
        ("MSFT NVMe Accelerator", "an Azure managed disk"),
        ("Microsoft NVMe Direct Disk", "an Azure local disk"),
    ];
    let found = known.iter().find(|(start, _)| model.starts_with(start));
    match found {
        Some((_, cloud)) => Some(cloud),
        None if vendor == "Msft" => Some("a Hyper-V or Azure disk"),
        None => None,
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
