"""kubeadm's static pod with the manual's patches, under a kubelet that manages cgroups v2."""

import shutil
import subprocess
from pathlib import Path

import images
import pages
from checks import expect, say
from guest import Guest, Machine
from member import ETCDCTL

REPOSITORY = Path(__file__).resolve().parents[2]
MIB = 1 << 20
LIMIT_MIB = 128
# Values of 1 MiB. Sized by the whole guest, Stoa would cache them all.
VALUES = 140
PAUSE = "localhost/pause:1"

# Without an API server, the kubelet runs only static pods.
START_NODE = f"""
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{SystemdCgroup = true}}
END
ip address add 10.0.0.1/32 dev lo
systemctl start containerd
ctr -n k8s.io images import /mnt/pause.tar
ln -s /mnt/stoa.oci.tar ~/stoa-built.oci.tar
"""
START_POD = """
cat >>cluster.yaml <<END
    # Encryption is very slow under emulation.
    extraArgs: [{name: listen-client-urls, value: "http://127.0.0.1:2379"}]
kubernetesVersion: $(/mnt/kubeadm version -o short)
encryptionAlgorithm: ECDSA-P256
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.0.0.1}
patches: {directory: /etc/kubernetes/patches}
END
/mnt/kubeadm init phase certs all --config cluster.yaml
/mnt/kubeadm init phase etcd local --config cluster.yaml
systemd-run --unit kubelet /mnt/kubelet --pod-manifest-path /etc/kubernetes/manifests \
    --cgroup-driver systemd --node-ip 10.0.0.1 --enable-server=false --housekeeping-interval 1h
"""
# Every revision stays.
FILL = f"""
head -c {MIB} /dev/urandom >/run/value
for _ in $(seq {VALUES}); do {ETCDCTL} put key </run/value; done
"""


def gather(files: Path, target: Path) -> None:
    subprocess.check_call([REPOSITORY / "tests/peer/fetch", "kubernetes"])
    for program in ["kubeadm", "kubelet"]:
        shutil.copy(target / "peer/kubernetes/bin" / program, files)
    images.make(files / "pause.tar", [PAUSE], [])


def memory_limit(machine: Machine, archive: Path) -> None:
    sections = pages.sections(REPOSITORY)
    steps = ["load-the-image", "create-a-cluster", "tools-on-the-node", "memory-and-io_uring"]
    commands = "".join(sections[f"kubernetes#{step}"][0].text for step in steps)
    with machine.boot("systemd") as guest:
        guest.expect("stat -fc %T /sys/fs/cgroup", "cgroup2fs")
        guest.run(START_NODE)
        guest.run(
            f"cd; IMAGE={images.name_in(archive)} MEMORY={LIMIT_MIB}Mi\n{commands}{START_POD}"
        )
        pid = guest.run("until pgrep -x etcd; do systemctl -q is-active kubelet; sleep 10; done")
        # The pod runs on without the kubelet, whose polling takes most of an emulated CPU.
        guest.run("systemctl stop kubelet")
        guest.run(f"until curl -fs 127.0.0.1:2381/readyz; do kill -0 {pid}; sleep 5; done")
        cgroup = guest.run(f"sed 's|^0::|/sys/fs/cgroup|' /proc/{pid}/cgroup")
        guest.expect(f"cat {cgroup}/memory.max", str(LIMIT_MIB * MIB))
        expect("Stoa's limit", metric(guest, "stoa_memory_limit_bytes"), LIMIT_MIB * MIB)
        say("Stoa sizes itself by the pod's limit")

        guest.run(FILL)
        stored = metric(guest, "etcd_mvcc_db_total_size_in_use_in_bytes")
        expect(f"{stored} bytes exceed the limit", stored > LIMIT_MIB * MIB, True)
        # As with `kubectl exec`, these share the member's cgroup.
        container = cgroup.rpartition("-")[2].removesuffix(".scope")
        for job in [f"{ETCDCTL} snapshot save saved.db", "etcdutl snapshot status saved.db"]:
            guest.run(f"ctr -n k8s.io tasks exec --exec-id job {container} {job}")
        guest.expect(f"grep -w oom_kill {cgroup}/memory.events", "oom_kill 0")
        guest.expect("pgrep -x etcd", pid)
        say(f"in {LIMIT_MIB} MiB, it stores {stored // MIB} MiB, which a job in its pod backs up")


def metric(guest: Guest, name: str) -> int:
    return int(float(guest.run(f"curl -fsS 127.0.0.1:2381/metrics | sed -n 's/^{name} //p'")))
