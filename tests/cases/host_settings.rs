//! Tests `tuning/host/check`, which compares a host with Stoa's recommended settings, on fake
//! /proc, /sys and /etc trees.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

fn directory() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    root.join("tuning/host")
}

fn text(name: &str) -> String {
    std::fs::read_to_string(directory().join(name)).unwrap()
}

/// An untuned host: eight CPUs, of which 0 and 4 share the first core, and one network card.
struct Host {
    root: tempfile::TempDir,
}

impl Host {
    fn new() -> Host {
        let host = Host {
            root: tempfile::tempdir().unwrap(),
        };
        for (name, value) in [
            ("kernel/io_uring_disabled", "2"),
            ("vm/swappiness", "60"),
            ("vm/dirty_background_bytes", "0"),
            ("vm/dirty_bytes", "0"),
            ("kernel/numa_balancing", "1"),
            ("net/core/somaxconn", "128"),
            ("net/ipv4/tcp_max_syn_backlog", "4096"),
            ("net/ipv4/tcp_slow_start_after_idle", "1"),
        ] {
            host.put(&format!("proc/sys/{name}"), value);
        }
        host.put(
            "sys/kernel/mm/transparent_hugepage/enabled",
            "[always] madvise never",
        );
        host.processors(8);
        let cpu0 = "sys/devices/system/cpu/cpu0/topology/thread_siblings_list";
        host.put(cpu0, "0,4");
        for (irq, processors) in [(30, "5"), (31, "0"), (32, "0-7")] {
            host.put(&format!("sys/class/net/eth0/device/msi_irqs/{irq}"), "msix");
            host.put(&format!("proc/irq/{irq}/smp_affinity_list"), processors);
        }
        // An interrupt of a disk, which must not be moved.
        host.put("proc/irq/40/smp_affinity_list", "3");
        host
    }

    fn processors(&self, count: usize) {
        let all = "sys/devices/system/cpu";
        self.put(&format!("{all}/online"), &format!("0-{}", count - 1));
        let _ = std::fs::remove_dir_all(self.path(&format!("{all}/cpu{count}")));
        for cpu in 0..count {
            self.put(
                &format!("{all}/cpu{cpu}/cpufreq/scaling_governor"),
                "powersave",
            );
            self.put(
                &format!("{all}/cpu{cpu}/power/pm_qos_resume_latency_us"),
                "0",
            );
        }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn put(&self, path: &str, text: &str) {
        let path = self.path(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("{text}\n")).unwrap();
    }

    fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path))
            .unwrap()
            .trim()
            .to_owned()
    }

    /// Every file and what is in it.
    fn everything(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut all = BTreeMap::new();
        let mut directories = vec![self.root.path().to_owned()];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    directories.push(path);
                } else {
                    all.insert(path.clone(), std::fs::read(path).unwrap());
                }
            }
        }
        all
    }

    /// Exit code and output, with `answer` on standard input.
    fn check(&self, options: &[&str], answer: &str) -> (i32, String) {
        let mut child = Command::new(directory().join("check"))
            .arg("--root")
            .arg(self.root.path())
            .args(options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The script may exit without reading stdin.
        let _ = child.stdin.take().unwrap().write_all(answer.as_bytes());
        let output = child.wait_with_output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        (
            output.status.code().unwrap(),
            String::from_utf8(said).unwrap(),
        )
    }
}

#[test]
#[ignore = "tests/run system"]
fn check_reports_differences_without_changes() {
    let host = Host::new();
    let before = host.everything();
    let (code, said) = host.check(&[], "y\n");
    assert_eq!(code, 1, "{said}");
    for line in [
        "differs  kernel.io_uring_disabled is 2, wanted 0",
        "differs  vm.swappiness is 60, wanted 1",
        "differs  net.core.somaxconn is 128, wanted 1024",
        "differs  /sys/devices/system/cpu/cpu*/cpufreq/scaling_governor is powersave, \
         wanted performance (8 times)",
        "differs  /sys/kernel/mm/transparent_hugepage/enabled is always, wanted madvise",
        "differs  interrupt 30 of eth0 is 5, wanted 0,4",
        "differs  interrupt 32 of eth0 is 0-7, wanted 0,4",
        "missing  /etc/sysctl.d/90-stoa.conf",
        "missing  /etc/systemd/system/stoa.service.d/cpus.conf",
    ] {
        assert!(said.lines().any(|said| said == line), "{line} in\n{said}");
    }
    // A value above the minimum and a correctly placed interrupt are not reported.
    assert!(
        !said.contains("tcp_max_syn_backlog") && !said.contains("interrupt 31"),
        "{said}"
    );
    assert_eq!(host.everything(), before);
}

#[test]
#[ignore = "tests/run system"]
fn apply_changes_settings_idempotently() {
    let host = Host::new();
    let (code, said) = host.check(&["--apply", "--yes"], "");
    assert_eq!(code, 0, "{said}");
    assert_eq!(host.read("proc/sys/vm/swappiness"), "1");
    assert_eq!(host.read("proc/sys/net/ipv4/tcp_max_syn_backlog"), "4096");
    for cpu in 0..8 {
        let governor = format!("sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor");
        assert_eq!(host.read(&governor), "performance");
    }
    let affinity = |irq: u32| host.read(&format!("proc/irq/{irq}/smp_affinity_list"));
    assert_eq!([30, 31, 32, 40].map(affinity), ["0,4", "0", "0,4", "3"]);
    assert_eq!(
        host.read("etc/systemd/system/stoa.service"),
        text("stoa.service").trim()
    );
    let pinned = host.read("etc/systemd/system/stoa.service.d/cpus.conf");
    assert!(
        pinned.ends_with("[Service]\nCPUAffinity=1-3,5-7"),
        "{pinned}"
    );
    // Minimums are not persisted, since that could lower a higher value at boot.
    let sysctl = host.read("etc/sysctl.d/90-stoa.conf");
    assert!(sysctl.contains("\nvm.swappiness = 1\n") && !sysctl.contains("net.core.somaxconn ="));
    assert_eq!(host.read("proc/sys/net/core/somaxconn"), "1024");
    // The script reapplies the settings at every boot.
    let again = host.read("etc/systemd/system/stoa-host.service");
    let line = format!(
        "ExecStart={}/check --live --apply --yes",
        directory().display()
    );
    assert!(again.contains(&line), "{again}");
    let changed = host.everything();
    assert_eq!(host.check(&[], ""), (0, "Nothing differs.\n".to_owned()));
    assert_eq!(host.check(&["--live", "--apply", "--yes"], "").0, 0);
    assert_eq!(host.everything(), changed);
}

#[test]
#[ignore = "tests/run system"]
fn apply_prompts_and_defaults_to_no() {
    let host = Host::new();
    let before = host.everything();
    for answer in ["n\n", "", "\n", "what?\n"] {
        let (code, said) = host.check(&["--apply"], answer);
        assert!(
            code == 1 && said.ends_with("Nothing was changed.\n"),
            "{code} {said}"
        );
        assert_eq!(host.everything(), before);
    }
    assert_eq!(host.check(&["--apply"], "y\n").0, 0);
    assert_eq!(host.read("proc/sys/vm/swappiness"), "1");
}

#[test]
#[ignore = "tests/run system"]
fn live_mode_writes_no_config_files() {
    let host = Host::new();
    let (code, said) = host.check(&["--live", "--apply", "--yes"], "");
    assert_eq!(code, 0, "{said}");
    assert_eq!(host.read("proc/sys/vm/swappiness"), "1");
    assert!(!host.path("etc").exists());
}

#[test]
#[ignore = "tests/run system"]
fn small_host_reserves_no_cpus_for_interrupts() {
    let host = Host::new();
    std::fs::remove_dir_all(host.path("sys/devices/system/cpu")).unwrap();
    host.processors(4);
    let (_, said) = host.check(&[], "");
    assert!(
        !said.contains("interrupt") && !said.contains("cpus.conf"),
        "{said}"
    );
    // Interrupts are still moved on explicit request.
    let (code, said) = host.check(&["--irq-cpus", "3", "--apply", "--yes"], "");
    assert_eq!(code, 0, "{said}");
    assert_eq!(host.read("proc/irq/30/smp_affinity_list"), "3");
    let pinned = host.read("etc/systemd/system/stoa.service.d/cpus.conf");
    assert!(pinned.ends_with("CPUAffinity=0-2"), "{pinned}");
}

#[test]
#[ignore = "tests/run system"]
fn absent_settings_are_skipped() {
    let host = Host::new();
    std::fs::remove_dir_all(host.path("proc/sys")).unwrap();
    std::fs::remove_dir_all(host.path("sys/kernel")).unwrap();
    let (_, said) = host.check(&[], "");
    assert!(
        !said.contains("vm.") && !said.contains("hugepage"),
        "{said}"
    );
    let (_, said) = host.check(&["--all"], "");
    assert!(said.contains("absent   vm.swappiness"), "{said}");
}

#[test]
#[ignore = "tests/run system"]
fn packaged_unit_is_not_hidden() {
    for prefix in ["usr", "usr/local"] {
        let host = Host::new();
        host.put(&format!("{prefix}/lib/systemd/system/stoa.service"), "");
        assert_eq!(host.check(&["--apply", "--yes"], "").0, 0);
        assert!(!host.path("etc/systemd/system/stoa.service").exists());
    }
}

#[test]
#[ignore = "tests/run system"]
fn foreign_file_is_not_overwritten() {
    let host = Host::new();
    assert_eq!(host.check(&["--apply", "--yes"], "").0, 0);
    let unit = "etc/systemd/system/stoa.service";
    host.put(unit, "[Service]\nExecStart=/opt/stoa");
    for options in [&[][..], &["--apply", "--yes"]] {
        let (code, said) = host.check(options, "");
        assert_eq!(code, 1, "{said}");
        let line = "other    /etc/systemd/system/stoa.service is there with other content";
        assert!(said.contains(line), "{said}");
        assert_eq!(host.read(unit), "[Service]\nExecStart=/opt/stoa");
    }
}

#[test]
#[ignore = "tests/run system"]
fn failed_change_is_reported_and_others_continue() {
    let host = Host::new();
    // The kernel refuses to move some interrupts; simulate that with a read-only /proc file.
    let refusing = host.path("proc/irq/30/smp_affinity_list");
    std::fs::remove_file(&refusing).unwrap();
    symlink("/proc/sys/kernel/ostype", &refusing).unwrap();
    let (code, said) = host.check(&["--apply", "--yes"], "");
    assert_eq!(code, 1, "{said}");
    assert!(said.contains("failed   interrupt 30 of eth0"), "{said}");
    assert_eq!(host.read("proc/irq/32/smp_affinity_list"), "0,4");
    assert!(host.path("etc/systemd/system/stoa.service").exists());
}

#[test]
#[ignore = "tests/run system"]
fn running_irqbalance_is_reported() {
    let host = Host::new();
    assert!(!host.check(&[], "").1.contains("irqbalance"));
    host.put("proc/1234/comm", "irqbalance");
    assert!(host.check(&[], "").1.contains("irqbalance runs"));
}

#[test]
#[ignore = "tests/run system"]
fn bad_arguments_give_one_line_error() {
    let host = Host::new();
    let before = host.everything();
    for (options, what) in [
        (&["--aply"][..], "unknown option --aply"),
        (&["--irq-cpus"], "--irq-cpus needs a value"),
        (
            &["--irq-cpus", "first", "--apply", "--yes"],
            "invalid CPU list: first",
        ),
        (
            &["--irq-cpus", "0-7", "--apply", "--yes"],
            "leaves no processor for Stoa",
        ),
        (
            &["--root", "/nowhere"],
            "there is no /proc and /sys below /nowhere",
        ),
    ] {
        let (code, said) = host.check(options, "");
        assert_eq!((code, said.lines().count()), (2, 1), "{options:?}: {said}");
        assert!(said.contains(what), "{said}");
    }
    assert_eq!(host.everything(), before);
}

#[test]
#[ignore = "tests/run system"]
fn every_setting_has_an_explanation() {
    for name in ["sysctl.conf", "sysfs.conf", "cpus.conf"] {
        let text = text(name);
        for block in text.split("\n\n").filter(|block| block.contains(" = ")) {
            let comment = block.lines().filter(|line| line.starts_with("# "));
            let words = comment
                .map(|line| line.split_whitespace().count())
                .sum::<usize>();
            assert!(words > 15, "{name}: {block}");
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn unit_restart_codes_match_docs() {
    let root = directory().join("../..");
    let documents = std::fs::read_to_string(root.join("docs/reference/exit-codes.md")).unwrap();
    let (_, rest) = documents.split_once("`RestartPreventExitStatus=").unwrap();
    let (codes, _) = rest.split_once('`').unwrap();
    let line = format!("\nRestartPreventExitStatus={codes}\n");
    assert!(text("stoa.service").contains(&line), "{line}");
}

#[test]
#[ignore = "tests/run release"]
fn units_pass_systemd_analyze() {
    let analyze = |arguments: &[&str]| {
        let output = Command::new("systemd-analyze").args(arguments).output();
        output.ok().map(|output| {
            let said = [&output.stdout[..], &output.stderr].concat();
            (output.status.success(), String::from_utf8(said).unwrap())
        })
    };
    analyze(&["--version"]).expect("systemd-analyze not found: install systemd");
    let dir = tempfile::tempdir().unwrap();
    // The units' programs are not installed here and are not under test.
    let units = [
        ("stoa.service", "/usr/local/bin/stoa"),
        ("stoa-host.service", "@HERE@/check"),
    ];
    for (name, program) in units {
        let unit = text(name);
        assert!(unit.contains(program), "{name}");
        let path = dir.path().join(name);
        std::fs::write(&path, unit.replace(program, "/bin/true")).unwrap();
        let verdict = analyze(&["verify", path.to_str().unwrap()]).unwrap();
        assert_eq!(verdict, (true, String::new()), "{name}");
    }
    let (_, allowed) = analyze(&["syscall-filter", "@aio"]).unwrap();
    for call in ["io_uring_setup", "io_uring_enter", "io_uring_register"] {
        assert!(
            allowed.contains(call) && text("stoa.service").contains(call),
            "{call}"
        );
    }
}
