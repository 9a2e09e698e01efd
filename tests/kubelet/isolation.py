"""Keeps the nodes from changing this machine, and observes whether they have."""

import os
import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path

from hosts import check, system

# The kernel kills everything in a PID namespace when its first process ends.
UNSHARE = ["setpriv", "--pdeathsig=KILL", "unshare", "--kill-child", "--mount-proc"]
UNSHARE += ["--net", "--mount", "--pid", "--uts", "--ipc"]
# All that the nodes share, and the only part of this machine's disk that they can write.
SHARED = Path("/run/shared")

# Where kubeadm, the kubelet, containerd and the manual's commands write.
PLACES = ["etc", "opt", "run", "usr/libexec", "var/lib", "var/log"]
THEIR_NAMES = re.compile(
    "kube|k8s|containerd|cni|runc|pods|^etcd|^stoa(-backup|-image)?$|[0-9a-f]{64}"
)
# The kernel changes these by itself, or does work when they are read.
NO_SETTINGS = {"ns_last_pid", "perf_event_max_sample_rate", "stat_refresh"}


def confine(work: Path, logs: Path, shown: dict[str, Path]) -> None:
    """Sets up the namespaces around the nodes: SHARED, read-only mounts, and a bridge."""
    check(os.getpid() == 1, "this process is the first of new namespaces")
    system(f"mount -t tmpfs -o mode=755 run /run; mkdir {SHARED}")
    for name, source in {".": work, "logs": logs, **shown}.items():
        if source.is_dir():
            (SHARED / name).mkdir(exist_ok=True)
        else:
            (SHARED / name).touch()
        mode = "ro" if name in shown else "rw"
        system(f"mount --bind -o {mode} {shlex.quote(str(source))} {SHARED / name}")
    # With `bind`, this changes only this namespace's mounts, and not their file systems.
    system("for it in / $(findmnt -Rlno TARGET /sys); do mount -o remount,bind,ro $it; done")
    system("ip link add switch type bridge; ip link set switch up")


def host_state() -> set[str]:
    """Returns facts about this machine that an unconfined node would change."""
    facts = set()
    for command in ["hostname", "findmnt -rn", "ip -br address", "ip -br route"]:
        facts |= set(subprocess.check_output(command.split(), text=True).splitlines())
    for group in ["kernel", "vm", "net/core", "net/ipv4/conf/all"]:
        for file in Path("/proc/sys", group).rglob("*"):
            if file.stat().st_mode & 0o200 and file.name not in NO_SETTINGS:
                with suppress(OSError):
                    facts.add(f"{file} = {file.read_text()}")
    paths = [Path(cgroup) for cgroup, _, _ in os.walk("/sys/fs/cgroup")]
    paths += [path for place in PLACES for path in Path("/", place).glob("*")]
    return facts | {f"{it} {it.lstat().st_mtime}" for it in paths if THEIR_NAMES.search(it.name)}
