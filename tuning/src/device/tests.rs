//! Tests against fake `/sys` trees.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use super::*;

const VIRTIO: &str = "sys/devices/pci0000:00/virtio1/block/vda";

fn put(root: &Path, path: &str, text: &str) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Creates the sysfs entries of a disk at `place` with device number `number`.
fn disk(root: &Path, place: &str, number: &str, queue: &[(&str, &str)]) {
    for (name, value) in queue {
        put(root, &format!("{place}/queue/{name}"), value);
    }
    fs::create_dir_all(root.join("sys/dev/block")).unwrap();
    fs::create_dir_all(root.join("sys/class/block")).unwrap();
    let target = root.join(place);
    std::os::unix::fs::symlink(&target, root.join("sys/dev/block").join(number)).unwrap();
    let class = root
        .join("sys/class/block")
        .join(target.file_name().unwrap());
    std::os::unix::fs::symlink(&target, class).unwrap();
}

#[test]
fn partition_uses_parent_disk_and_deepest_mount() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let queue = [
        ("rotational", "1\n"),
        ("write_cache", "write back\n"),
        ("fua", "0\n"),
        ("scheduler", "none [mq-deadline] kyber\n"),
        ("logical_block_size", "512\n"),
    ];
    disk(root, VIRTIO, "254:0", &queue);
    put(root, &format!("{VIRTIO}/vda1/partition"), "1\n");
    let part = root.join(VIRTIO).join("vda1");
    std::os::unix::fs::symlink(part, root.join("sys/dev/block/254:1")).unwrap();
    let mounts = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
        30 27 254:1 / /var/lib/my\\040etcd rw,noatime shared:1 - xfs /dev/vda1 rw,nobarrier\n";
    put(root, "proc/self/mountinfo", mounts);
    let device = Device::inspect(root, Path::new("/var/lib/my etcd/data"), (254, 1), 0);
    assert_eq!(device.name.as_deref(), Some("vda"));
    assert_eq!(device.kind, Kind::Virtio);
    assert_eq!(device.file_system.as_deref(), Some("xfs"));
    assert_eq!(
        device.mount_options.as_deref(),
        Some("noatime,nobarrier,rw")
    );
    assert_eq!(device.rotational, Some(true));
    assert_eq!(device.scheduler.as_deref(), Some("mq-deadline"));
    assert!(device.needs_flushes());
    let unknown = device.unknown.join("; ");
    assert!(unknown.contains("its model"), "{unknown}");
    assert!(unknown.contains("behind the hypervisor"), "{unknown}");
    assert!(!unknown.contains("scheduler"), "{unknown}");
}

#[test]
fn mapped_device_inherits_backing_device_kind() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let nvme = "sys/devices/pci0000:00/nvme/nvme0/nvme0n1";
    disk(root, nvme, "259:0", &[]);
    put(
        root,
        &format!("{nvme}/device/model"),
        "Amazon Elastic Block Store   \n",
    );
    let mapped = "sys/devices/virtual/block/dm-0";
    disk(
        root,
        mapped,
        "253:0",
        &[("fua", "1\n"), ("write_cache", "write through\n")],
    );
    put(root, &format!("{mapped}/slaves/nvme0n1"), "");
    put(
        root,
        "proc/self/mountinfo",
        "30 27 253:0 / /d rw - ext4 /dev/mapper/a rw\n",
    );
    let device = Device::inspect(root, Path::new("/d"), (253, 0), 0);
    assert_eq!(device.kind, Kind::Nvme);
    assert_eq!(device.cloud, Some("an Amazon EBS volume"));
    assert_eq!((device.fua, device.needs_flushes()), (Some(true), false));
    assert_eq!(device.made_of, ["nvme0n1"]);
}

#[test]
fn stacked_devices_resolve_to_backing_devices() {
    for (bottoms, kind) in [
        (["nvme0n1", "nvme1n1"], Kind::Nvme),
        (["nvme0n1", "zram0"], Kind::Memory),
    ] {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let names = ["dm-1", "dm-0", "md0", bottoms[0], bottoms[1]];
        let place = |name: &str| format!("sys/devices/virtual/block/{name}");
        for (minor, name) in names.iter().enumerate() {
            disk(root, &place(name), &format!("253:{minor}"), &[("fua", "1")]);
        }
        for (above, below) in [(0, 1), (1, 2), (2, 3), (2, 4)] {
            let link = format!("{}/slaves/{}", place(names[above]), names[below]);
            put(root, &link, "");
        }
        let device = Device::inspect(root, Path::new("/d"), (253, 0), 0);
        assert_eq!(device.kind, kind);
        assert_eq!(device.made_of, names[1..]);
    }
}

#[test]
fn tmpfs_is_detected_as_memory() {
    let root = tempfile::tempdir().unwrap();
    put(
        root.path(),
        "proc/self/mountinfo",
        "25 24 0:23 / /dev/shm rw - tmpfs tmpfs rw\n",
    );
    let device = Device::inspect(root.path(), Path::new("/dev/shm/x"), (0, 23), 0);
    assert_eq!(device.kind, Kind::Memory);
    assert!(
        device.unknown[0].contains("there is no device"),
        "{:?}",
        device.unknown
    );
}

/// A mapped device with the cache `mode`, on a disk at `place` that has one attribute.
fn mapped(mode: &str, place: &str, (file, text): (&str, &str)) -> Device {
    let root = tempfile::tempdir().unwrap();
    let (root, place) = (root.path(), format!("sys/devices/{place}"));
    disk(root, &place, "8:0", &[("write_cache", "write through")]);
    put(root, &format!("{place}/{file}"), text);
    disk(root, "sys/dm-0", "253:0", &[("write_cache", mode)]);
    let name = name_of(Path::new(&place));
    put(root, &format!("sys/dm-0/slaves/{name}"), "");
    Device::inspect(root, Path::new("/d"), (253, 0), 0)
}

#[test]
fn emulated_and_remote_disks_are_not_local_drives() {
    for (place, file, expected) in [
        ("ata1/sda", ("device/model", "ST4000"), (false, false)),
        ("ata1/sda", ("device/model", "QEMU HARDDISK"), (true, false)),
        ("nvme0n1", ("device/model", "QEMU NVMe Ctrl"), (true, false)),
        ("nvme0n1", ("device/model", "nvme_card-pd"), (false, true)),
        ("nvme0n1", ("device/transport", "pcie"), (false, false)),
        ("nvme0n1", ("device/nvme0/transport", "tcp"), (false, true)),
        ("session1/sda", ("device/model", "LUN"), (false, true)),
    ] {
        let device = mapped("write through", place, file);
        assert_eq!((device.is_virtual, device.is_remote), expected, "{file:?}");
        assert_eq!(device.local_drive().is_some(), expected == (false, false));
    }
}

#[test]
fn dropped_flushes_are_found_at_any_layer() {
    let (back, through) = ("write back", "write through");
    let scsi = "device/scsi_disk/0:0:0:0/cache_type";
    for (mode, file, expected) in [
        (back, (scsi, back), Some("sda")),
        (back, ("cache_type", back), Some("sda")),
        (through, ("queue/write_cache", back), Some("dm-0")),
        (through, (scsi, through), None),
        (back, ("queue/write_cache", back), None),
    ] {
        let device = mapped(mode, "sda", file);
        assert_eq!(device.flushes_dropped_by.as_deref(), expected, "{file:?}");
    }
}
