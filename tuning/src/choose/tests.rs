//! Tests of profile selection.
#![allow(clippy::unwrap_used)]

use crate::device::{Device, Kind};
use crate::{Durable, Profile};

fn even(p50_us: u64, p99_us: u64) -> Durable {
    Durable {
        p50_us,
        mean_us: p50_us,
        p99_us,
    }
}

fn device(kind: Kind, rotational: bool, cache: &str) -> Device {
    Device {
        kind,
        is_virtual: kind == Kind::Virtio,
        is_remote: kind == Kind::Network,
        rotational: Some(rotational),
        write_cache: Some(format!("write {cache}")),
        ..Device::default()
    }
}

#[test]
fn local_drive_gets_the_profile_of_its_kind() {
    for (kind, rotational, cache, us, expected) in [
        (Kind::Scsi, true, "back", 8500, ("spinning", 1000)),
        (Kind::Scsi, true, "back", 173, ("spinning", 0)),
        (Kind::Scsi, false, "through", 50, ("sata-ssd", 0)),
        (Kind::Scsi, false, "back", 8500, ("sata-ssd", 500)),
        (Kind::Nvme, false, "through", 700, ("nvme-plp", 0)),
        (Kind::Nvme, false, "back", 20, ("nvme-plp", 0)),
        (Kind::Nvme, false, "back", 173, ("nvme-consumer", 0)),
        (Kind::Nvme, false, "back", 700, ("nvme-consumer", 0)),
        (Kind::Nvme, false, "through", 6600, ("sata-ssd", 500)),
    ] {
        let profile = Profile::choose(even(us, us), &device(kind, rotational, cache)).profile;
        let found = (&*profile.name, profile.wal.group_commit_delay_us);
        assert_eq!(found, expected, "{kind:?} at {us} us");
    }
}

#[test]
fn latency_decides_where_the_medium_is_unknown() {
    for (kind, p50, p99, name) in [
        (Kind::Virtio, 20, 60, "virtio"),
        (Kind::Virtio, 550, 1200, "virtio"),
        (Kind::Virtio, 700, 9000, "virtio"),
        (Kind::Virtio, 700, 1500, "cloud-volume"),
        (Kind::Virtio, 8500, 30_000, "spinning"),
        (Kind::Network, 300, 9000, "cloud-volume"),
        (Kind::Other, 0, 0, "nvme-plp"),
        (Kind::Other, 70, 100, "nvme-consumer"),
        (Kind::Other, 700, 1500, "cloud-volume"),
        (Kind::Other, 3000, 5000, "sata-ssd"),
        (Kind::Other, u64::MAX, u64::MAX, "spinning"),
    ] {
        let choice = Profile::choose(even(p50, p99), &device(kind, true, "back"));
        assert_eq!(choice.profile.name, name, "{kind:?}: {}", choice.reason);
        assert!(choice.reason.contains(&p50.to_string()) && !choice.reason.contains('\n'));
    }
}

#[test]
fn iops_throttling_is_detected_despite_bursts() {
    let durable = Durable {
        p50_us: 90,
        mean_us: 6_600,
        p99_us: 98_000,
    };
    let virtio = device(Kind::Virtio, false, "back");
    let choice = Profile::choose(durable, &virtio);
    assert_eq!(choice.profile.name, "spinning");
    assert!(choice.reason.contains("6600 us"), "{}", choice.reason);
    let few = Durable {
        mean_us: 360,
        ..durable
    };
    assert_eq!(Profile::choose(few, &virtio).profile.name, "virtio");
}
