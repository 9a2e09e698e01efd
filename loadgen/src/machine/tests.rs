//! Tests against fake `/proc`, `/sys` and `/etc` trees.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use super::Machine;

fn put(root: &Path, path: &str, text: &str) {
    let path = root.join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

const CPU: &str = "processor\t: 0\nmodel name\t: Fast CPU 9000\nphysical id\t: 0\n\
core id\t\t: 0\nflags\t\t: fpu vme\n\nprocessor\t: 1\nmodel name\t: Fast CPU 9000\n\
physical id\t: 0\ncore id\t\t: 0\nflags\t\t: fpu vme\n\nprocessor\t: 2\n\
physical id\t: 1\ncore id\t\t: 0\n";

/// The fields beside `MemTotal` without which `procfs` refuses the file.
const MEMINFO_FIELDS: &str = "MemFree Buffers Cached SwapCached Active Inactive SwapTotal \
SwapFree Dirty Writeback Mapped Slab Committed_AS VmallocTotal VmallocUsed VmallocChunk";

#[test]
fn bare_metal_machine_is_described() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    put(root, "proc/cpuinfo", CPU);
    let others = MEMINFO_FIELDS.replace(' ', ": 1 kB\n") + ": 1 kB\n";
    put(
        root,
        "proc/meminfo",
        &format!("MemTotal: 16384 kB\n{others}"),
    );
    let stat = "cpu 1 2 3 4\nctxt 5\nbtime 1700000000\nprocesses 6\n";
    put(root, "proc/stat", stat);
    put(
        root,
        "etc/os-release",
        "NAME=x\nPRETTY_NAME=\"Some Linux 1\"\n",
    );
    put(root, "sys/class/dmi/id/sys_vendor", "Maker\n");
    put(root, "sys/class/dmi/id/product_name", "Model 7\n");
    for (cpu, governor) in [("cpu0", "powersave\n"), ("cpu1", "performance\n")] {
        let path = format!("sys/devices/system/cpu/{cpu}/cpufreq/scaling_governor");
        put(root, &path, governor);
    }
    let machine = Machine::read_below(root);
    assert_eq!(machine.cpu_model.as_deref(), Some("Fast CPU 9000"));
    assert_eq!((machine.cpus_online, machine.cores), (Some(3), Some(2)));
    assert_eq!(machine.memory_bytes, Some(16 << 20));
    assert_eq!(machine.system.as_deref(), Some("Some Linux 1"));
    assert_eq!(machine.is_virtual, Some(false));
    assert_eq!(machine.product.as_deref(), Some("Maker Model 7"));
    assert_eq!(
        machine.cpu_governor.as_deref(),
        Some("performance, powersave")
    );
    assert_eq!(machine.booted.as_deref(), Some("2023-11-14T22:13:20Z"));
}

#[test]
fn vm_is_detected_by_cpu_flag_or_dmi() {
    let root = tempfile::tempdir().unwrap();
    put(
        root.path(),
        "proc/cpuinfo",
        "processor : 0\nflags : fpu hypervisor\n",
    );
    assert_eq!(Machine::read_below(root.path()).is_virtual, Some(true));
    let root = tempfile::tempdir().unwrap();
    put(
        root.path(),
        "sys/class/dmi/id/product_name",
        "Standard PC (QEMU)\n",
    );
    assert_eq!(Machine::read_below(root.path()).is_virtual, Some(true));
}

#[test]
fn unavailable_facts_are_omitted() {
    let root = tempfile::tempdir().unwrap();
    let machine = Machine::read_below(root.path());
    assert_eq!(machine.is_virtual, None);
    assert_eq!(machine.memory_bytes, None);
    assert!(machine.cpus > 0 && !machine.kernel.is_empty());
    let names: Vec<_> = machine.facts().iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["Kernel", "Processors used"]);
}

#[test]
fn hostname_is_opt_in() {
    let named = |machine: &Machine| serde_json::to_value(machine).unwrap().get("host").is_some();
    assert!(!named(&Machine::read()));
    assert!(named(&Machine::read().with_host()));
}
