//! Tests `tuning/host/check`, which compares a host with Stoa's recommended settings, on fake
//! /proc, /sys and /etc trees.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const DROP_IN: &str = "etc/systemd/system/stoa.service.d/cpus.conf";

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
        host.put(&cpu0.replace("cpu0", "cpu4"), "0,4");
        for (irq, processors) in [(30, "5"), (31, "4"), (32, "0-7")] {
            host.put(&format!("sys/class/net/eth0/device/msi_irqs/{irq}"), "msix");
            host.put(&format!("proc/irq/{irq}/smp_affinity_list"), processors);
        }
        // An interrupt of a disk, which must not be moved.
        host.put("proc/irq/40/smp_affinity_list", "3");
        host
    }

    /// 64 CPUs, and a card with 32 queues on the second of two NUMA nodes.
    fn large(has_smt: bool) -> Host {
        let host = Host::new();
        host.put("sys/devices/system/cpu/online", "0-63");
        for cpu in 0..64 {
            let siblings = match has_smt {
                true => format!("{},{}", cpu % 32, cpu % 32 + 32),
                false => cpu.to_string(),
            };
            let file = format!("sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
            host.put(&file, &siblings);
        }
        host.put("sys/devices/system/node/node1/cpulist", "16-31,48-63");
        host.put("sys/class/net/eth0/device/numa_node", "1");
        host.reset_queues();
        host
    }

    fn reset_queues(&self) {
        for irq in 30..62 {
            self.put(&format!("sys/class/net/eth0/device/msi_irqs/{irq}"), "msix");
            self.put(&format!("proc/irq/{irq}/smp_affinity_list"), "0-63");
        }
    }

    /// The CPUs of each of a large host's queues.
    fn queues(&self) -> Vec<String> {
        (30..62)
            .map(|irq| self.read(&format!("proc/irq/{irq}/smp_affinity_list")))
            .collect()
    }

    fn assert_queues_spread_over(&self, cpus: std::ops::Range<u32>) {
        let wanted: Vec<_> = cpus.cycle().take(32).map(|cpu| cpu.to_string()).collect();
        assert_eq!(self.queues(), wanted);
    }

    fn apply(&self, options: &[&str]) {
        let (code, said) = self.check(&[options, &["--apply", "--yes"]].concat(), "");
        assert_eq!(code, 0, "{said}");
    }

    /// Loses the interrupt settings, and runs the boot unit's command.
    fn reboot(&self) {
        self.reset_queues();
        self.apply(&["--live"]);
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
        "differs  interrupt 30 of eth0 is 5, wanted 0",
        "differs  interrupt 32 of eth0 is 0-7, wanted 0",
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
    assert_eq!([30, 31, 32, 40].map(affinity), ["0", "4", "0", "3"]);
    assert_eq!(
        host.read("etc/systemd/system/stoa.service"),
        text("stoa.service").trim()
    );
    let pinned = host.read("etc/systemd/system/stoa.service.d/cpus.conf");
    assert!(
        pinned.contains("[Service]\nCPUAffinity=1-3,5-7\n"),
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
fn interrupts_spread_over_the_cards_node_and_stoa_is_pinned_elsewhere() {
    for (has_smt, cpus, left) in [(true, 48..64, "0-47"), (false, 16..24, "0-15,24-63")] {
        let host = Host::large(has_smt);
        host.apply(&[]);
        host.assert_queues_spread_over(cpus.clone());
        let wanted = format!("CPUAffinity={left}\nEnvironment=ETCD_PIN_CORES=always");
        assert!(
            host.read(DROP_IN).ends_with(&wanted),
            "{}",
            host.read(DROP_IN)
        );
        // A card in another slot must not interrupt the executors.
        host.put("sys/class/net/eth0/device/local_cpulist", "0-15,32-47");
        host.reboot();
        host.assert_queues_spread_over(cpus);
    }
}

#[test]
#[ignore = "tests/run system"]
fn virtio_interrupts_are_found() {
    let host = Host::new();
    let device = host.path("sys/class/net/eth0/device");
    std::fs::rename(&device, host.path("sys/devices/pci")).unwrap();
    host.put("sys/devices/pci/virtio0/status", "0xf");
    symlink(host.path("sys/devices/pci/virtio0"), device).unwrap();
    host.apply(&[]);
    assert_eq!(host.read("proc/irq/30/smp_affinity_list"), "0");
}

#[test]
#[ignore = "tests/run release"]
fn chosen_interrupt_cpus_survive_a_reboot_and_can_change() {
    let host = Host::large(true);
    for (choice, cpus, left) in [("8-15", 8..16, "=0-7,16-63"), ("auto", 48..64, "=0-47")] {
        host.apply(&["--irq-cpus", choice]);
        host.reboot();
        host.assert_queues_spread_over(cpus);
        assert!(host.read(DROP_IN).contains(left));
        assert_eq!(host.check(&[], "").0, 0);
    }
    host.apply(&["--irq-cpus", "none"]);
    host.reboot();
    assert_eq!(host.queues(), ["0-63"; 32]);
    assert!(!host.path(DROP_IN).exists());
    // Saved by another system's editor, and with CPUs that have since been removed.
    host.put("etc/default/stoa-host", "\u{feff}IRQ_CPUS=\"62-70\" \r");
    host.reboot();
    host.assert_queues_spread_over(62..64);
}

#[test]
#[ignore = "tests/run system"]
fn files_of_the_previous_release_are_updated_and_keep_their_choice() {
    for (taken, left, cpus) in [("8-15", "0-7,16-63", 8..16), ("0,32", "1-31,33-63", 48..64)] {
        let host = Host::large(true);
        let header = format!("# Made by tuning/host/check: interrupts are on {taken}.");
        host.put(DROP_IN, &format!("{header}\n[Service]\nCPUAffinity={left}"));
        host.put(
            "etc/systemd/system/stoa-host.service",
            "[Unit]\nDescription=Settings of the host for Stoa\n\
             After=systemd-sysctl.service tuned.service cpupower.service\nBefore=stoa.service\n\
             [Service]\nType=oneshot\nRemainAfterExit=yes\n\
             ExecStart=/usr/share/stoa/host/check --live --apply --yes\n\
             [Install]\nWantedBy=multi-user.target",
        );
        host.apply(&[]);
        host.reboot();
        host.assert_queues_spread_over(cpus);
        assert_eq!(host.check(&[], ""), (0, "Nothing differs.\n".to_owned()));
    }
}

#[test]
#[ignore = "tests/run system"]
fn boot_unit_is_enabled_and_waits_for_the_network() {
    let host = Host::new();
    host.apply(&[]);
    let unit = host.read("etc/systemd/system/multi-user.target.wants/stoa-host.service");
    assert!(unit.contains("\nWants=network-online.target\nAfter=network-online.target\n"));
}

#[test]
#[ignore = "tests/run system"]
fn ineffective_io_weight_is_reported() {
    let host = Host::new();
    host.put("sys/block/nvme0n1/dev", "259:0");
    for (scheduler, iocost, is_reported) in [
        ("[none] bfq", "259:0 enable=0\n8:0 enable=1", true),
        ("[none] bfq", "259:0 enable=1 ctrl=auto", false),
        ("none [bfq]", "", false),
    ] {
        host.put("sys/block/nvme0n1/queue/scheduler", scheduler);
        host.put("sys/fs/cgroup/io.cost.qos", iocost);
        let (_, said) = host.check(&[], "");
        assert_eq!(
            said.contains("IOWeight= has no effect on nvme0n1"),
            is_reported,
            "{said}"
        );
    }
}

#[test]
#[ignore = "tests/run system"]
fn backup_unit_gives_up_only_on_a_newer_format() {
    let unit = text("stoa-backup.service");
    for wanted in [
        "Restart=always",
        "RestartPreventExitStatus=13",
        "StartLimitIntervalSec=0",
    ] {
        assert!(unit.lines().any(|line| line == wanted), "{wanted}");
    }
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
    assert!(pinned.contains("CPUAffinity=0-2\n"), "{pinned}");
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
    assert_eq!(host.read("proc/irq/32/smp_affinity_list"), "0");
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
        (&["--irq-cpus", "5-2"], "invalid CPU list: 5-2"),
        (&["--irq-cpus", "6-9"], "only CPUs 0-7 are online"),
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
fn unit_restart_codes_match_the_manual() {
    let root = directory().join("../..");
    let documents = std::fs::read_to_string(root.join("docs/reference/exit-codes.md")).unwrap();
    let (_, rest) = documents.split_once("`RestartPreventExitStatus=").unwrap();
    let (codes, _) = rest.split_once('`').unwrap();
    let line = format!("\nRestartPreventExitStatus={codes}\n");
    assert!(text("stoa.service").contains(&line), "{line}");
}

#[test]
#[ignore = "tests/run release, with its programs"]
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
        ("stoa-backup.service", "/usr/local/bin/stoa"),
        ("stoa-host.service", "@HERE@/check"),
    ];
    for (name, program) in units {
        let unit = text(name);
        assert!(unit.contains(program), "{name}");
        let path = dir.path().join(name);
        std::fs::write(&path, unit.replace(program, "/bin/true")).unwrap();
        let verdict = analyze(&["verify", "--man=no", path.to_str().unwrap()]).unwrap();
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
