"""Control plane nodes with a real kubelet and containerd, each in namespaces of its own."""

import json
import re
import subprocess
import time
from typing import Any

import images
from hosts import Failure, check, ran, system, wait
from isolation import SHARED, UNSHARE
from pages import Block, in_ordinary_shell

# Seconds for one command. An upgrade restarts four pods in turn.
DEADLINE = 900
PKI = "/etc/kubernetes/pki/etcd"
PAUSE = "localhost/pause:1"
# Not kubeadm's default.
DATA_DIR = "/var/lib/store"
# A block gets only those of these variables that it asks its reader for.
INPUTS = {"NAME", "IP", "IMAGE", "CLUSTER", "ENDPOINTS", "LOST", "MEMORY", "MOMENT"}


class Node:
    """A node with a root shell: `a` at 10.0.0.1, `b` at 10.0.0.2 and so on."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.ip = f"10.0.0.{ord(name) - ord('a') + 1}"
        self.home = SHARED / name
        self.home.mkdir()
        (self.home / "stoa-built.oci.tar").symlink_to(SHARED / "stoa.tar")
        self.variables = {
            "PATH": f"{SHARED}/scripts:{SHARED}/kubernetes:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(self.home),
            "NAME": name,
            "IP": self.ip,
            "IMAGE": images.name_in(SHARED / "stoa.tar"),
            "KUBECONFIG": "/etc/kubernetes/admin.conf",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
        }
        # A process that ignores SIGCHLD leaves no zombies.
        self.holder = subprocess.Popen([*UNSHARE, "env", "--ignore-signal=CHLD", "sleep", "inf"])
        find = f"pgrep -x -P {self.holder.pid} sleep"
        wait("the node has its namespaces", lambda: subprocess.getoutput(find))
        self.pid = subprocess.getoutput(find)
        system(
            f"ip link add to-{name} type veth peer name eth0 netns {self.pid};"
            f"ip link set to-{name} master switch up"
        )
        self.sh(f"cd {SHARED}; PAUSE={PAUSE} boot")
        writable = "find / /usr /proc/sys/*/* /sys/fs/cgroup/{.,*} -maxdepth 0 -writable"
        check(self.sh(writable) == "", "the machine's files, sysctls and cgroups are read-only")
        wait("containerd runs", lambda: self.sh("ctr version"))
        self.sh(f"ctr -n k8s.io images import {SHARED}/kubernetes.tar")

    def start(self, script: str | Block) -> subprocess.Popen[str]:
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--uts", "--ipc"]
        if isinstance(script, Block):
            unasked = " ".join(INPUTS - script.inputs())
            shell = in_ordinary_shell(f"cd; unset {unasked}\n{script.text}")
        else:
            tools = "[ ! -e /opt/stoa/env ] || . /opt/stoa/env 2> /dev/null || true"
            shell = ["bash", "-euo", "pipefail", "-c", f"cd; {tools}\n{script}"]
        return subprocess.Popen(
            [*enter, *shell],
            env=self.variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
        )

    def sh(self, script: str | Block) -> str:
        """Runs a script that has to succeed, and returns its output."""
        process = self.start(script)
        try:
            output, errors = process.communicate(timeout=DEADLINE)
        except subprocess.TimeoutExpired:
            raise Failure(f"on {self.name}, no end after {DEADLINE} s:\n{script}") from None
        with (SHARED / "logs/commands").open("a") as log:
            log.write(f"{time.strftime('%T')} {self.name}# {script}\n{output[-9000:]}{errors}\n")
        if code := process.returncode:
            raise Failure(f"on {self.name}, exit code {code}:\n{script}\n{output}{errors}")
        return output.strip()

    def run(self, block: Block) -> str:
        """Runs a page's commands in a new shell."""
        ran.add(block)
        return self.sh(block)

    def power_off(self) -> None:
        self.holder.kill()
        self.holder.wait()

    def container(self) -> Any:
        """Returns the member's container, as its manifest describes it."""
        read = "kubectl patch --local -f /etc/kubernetes/manifests/etcd.yaml -p {} -o json"
        return json.loads(self.sh(read))["spec"]["containers"][0]

    def runs_stoa(self) -> bool:
        return "stoa_build_info" in self.sh("curl -fsS 127.0.0.1:2381/metrics | grep _info")

    def certificates(self) -> set[str]:
        """Returns the serial numbers that the member presents to clients and peers."""
        login = f"-cert {PKI}/peer.crt -key {PKI}/peer.key"
        ask = f"openssl s_client {login} -connect $IP:$port | openssl x509 -noout -serial"
        serials = set(
            re.findall(r"serial=(\w+)", self.sh(f"for port in 2379 2380; do {ask}; done"))
        )
        check(len(serials) == 2, "each port has a certificate")
        return serials

    def kubectl(self, arguments: str) -> str:
        """Asks this node's own kube-apiserver, and so its own member."""
        return self.sh(f"kubectl --server https://$IP:6443 {arguments}")
