"""A kubeadm cluster, and the manual's procedures on it."""

import json
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from hosts import check, ran, wait
from isolation import SHARED
from nodes import DATA_DIR, DEADLINE, Node
from pages import Block

# Follows the head of a ClusterConfiguration. The add-ons get no pods, since their programs are
# missing, and the kubelet may touch no cgroup.
SETTINGS = """\
kubernetesVersion: $OLD
controlPlaneEndpoint: 10.0.0.1:6443
encryptionAlgorithm: ECDSA-P256
controllerManager:
  extraArgs:
  - {name: controllers, value: "*,bootstrapsigner,-deployment"}
  - {name: flex-volume-plugin-dir, value: /opt/volumes}
proxy: {disabled: true}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: [none]
evictionHard: {nodefs.available: 0%}
failSwapOn: false
fileCheckFrequency: 2s
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
volumePluginDir: /opt/volumes
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
"""
HEAD = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\netcd:\n  local:\n"
RECOVERY, MIGRATE = "kubeadm-recovery#", "kubeadm-migrate#"


def versions(programs: Path) -> tuple[str, str]:
    """Returns the versions of Kubernetes to upgrade from and to. Both are the same programs."""
    new = subprocess.check_output([programs / "kubeadm", "version", "-oshort"], text=True).strip()
    return f"{new.rpartition('.')[0]}.0", new


def say(text: str) -> None:
    print(f"   {time.strftime('%T')} {text}", flush=True)


class Cluster:
    """The first node is the control plane's endpoint."""

    def __init__(self, pages: dict[str, list[Block]], names: str) -> None:
        self.pages = pages
        self.nodes: list[Node] = []
        self.written = 0
        for name in names:
            self.add(name)
        self.first = self.nodes[0]

    def add(self, name: str) -> Node:
        node = Node(name)
        node.variables["OLD"], node.variables["NEW"] = versions(SHARED / "kubernetes")
        self.follow("kubernetes#load-the-image", "kubernetes#tools-on-the-node", on=node)
        self.nodes.append(node)
        return node

    def run(self, block: Block, on: Node | None = None) -> None:
        """Runs a block on one node, or on all at once."""
        for node in self.nodes:
            node.variables["CLUSTER"] = ",".join(
                f"{n.name}=https://{n.ip}:2380" for n in self.nodes
            )
            node.variables["ENDPOINTS"] = ",".join(f"https://{n.ip}:2379" for n in self.nodes)
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda node: node.run(block), [on] if on else self.nodes))

    def follow(self, *sections: str, on: Node | None = None) -> None:
        for section in sections:
            for block in self.pages[section]:
                self.run(block, on)

    def hand_out(self, file: str) -> None:
        for node in self.nodes[1:]:
            shutil.copy(self.first.home / file, node.home)

    def create(self, names_stoa: bool, init_settings: str = "") -> None:
        configure, init = self.pages["kubernetes#create-a-cluster"]
        complete = (
            f"cat >> cluster.yaml <<EOF\n    dataDir: {DATA_DIR}\n{SETTINGS}{init_settings}\nEOF"
        )
        if names_stoa:
            self.first.run(configure)
            self.first.sh(complete)
            self.first.run(init)
        else:
            (self.first.home / "cluster.yaml").write_text(HEAD)
            self.first.sh(complete)
            self.first.sh("kubeadm init --config cluster.yaml")
        for node in self.nodes[1:]:
            self.join(node)
        self.wait_until_ready()
        self.first.kubectl("create namespace kept")

    def join(self, node: Node) -> None:
        self.wait_for_pods(self.first)
        keys = "pki/{ca,sa,front-proxy-ca,etcd/ca}.*"
        self.first.sh(f"tar -cf {node.home}/keys.tar /etc/kubernetes/{keys}")
        command = self.first.sh("kubeadm token create --print-join-command")
        node.sh(f"tar -xf keys.tar -C /; {command} --control-plane")

    def wait_for_pods(self, node: Node) -> None:
        pods = "pod/{etcd,kube-apiserver}-$NAME"
        ready = f"-n kube-system wait --for condition=Ready node/$NAME {pods}"
        wait(
            f"{node.name} is ready",
            lambda: node.kubectl("get --raw /readyz") and node.kubectl(ready),
        )

    def wait_until_ready(self) -> None:
        for node in self.nodes:
            self.wait_for_pods(node)

    def write(self) -> str:
        """Adds objects through every node, and returns all so far."""
        for node in self.nodes:
            self.written += 1
            node.sh("head -c 50000 /dev/urandom > value")
            node.kubectl(f"-n kept create secret generic s{self.written} --from-file value")
        return self.objects(self.first)

    def objects(self, node: Node) -> str:
        """Returns a hash of objects that nothing changes, with their UIDs and revisions."""
        return node.kubectl("-n kept get secrets,clusterrolebindings -o json | sha256sum")

    def expect(self, objects: str, after: str, is_stoa: bool = True) -> str:
        """Checks every node's store and objects. Then writes, and returns the new objects."""
        self.wait_until_ready()
        for node in self.nodes:
            check(node.runs_stoa() == is_stoa, f"{node.name} runs the right store after {after}")
            check(self.objects(node) == objects, f"{node.name} has the objects after {after}")
        members = json.loads(self.first.sh("etcdctl member list -w json"))["members"]
        found = sorted([it["name"], *it["peerURLs"], *it["clientURLs"]] for it in members)
        wanted = [[n.name, f"https://{n.ip}:2380", f"https://{n.ip}:2379"] for n in self.nodes]
        check(found == wanted, f"the members are the nodes after {after}: {found}")
        say(f"{'Stoa' if is_stoa else 'etcd'} has the same objects after {after}")
        return self.write()

    def upgrade(self, options: str = "") -> None:
        """Upgrades Kubernetes, which has to renew the certificates."""
        # Otherwise kubeadm tries a pod, for which there is no network.
        self.first.kubectl("cordon -l kubernetes.io/os")
        for node in self.nodes:
            before = node.certificates()
            how = "apply --yes $NEW" if node is self.first else "node"
            node.sh(f"kubeadm upgrade {how} {options}")
            self.wait_for_pods(node)
            expect_renewal(node, before)

    def import_etcd(self) -> None:
        """Follows the replacement with a stop, from after its first step until before the API's."""
        quiesce, change_image = self.pages[MIGRATE + "with-a-stop"]
        # Like an event's lease that is no longer new, and like kube-apiserver's own.
        grant = "etcdctl lease grant {} | cut -d' ' -f2"
        long, short = (self.first.sh(grant.format(seconds)) for seconds in [3600, 15])
        granted = time.monotonic()
        self.first.sh(f"etcdctl put short-lived value --lease {short}")
        self.first.run(quiesce)
        age = time.monotonic() - granted
        left = json.loads(self.first.sh(f"etcdctl lease timetolive {long} -w json"))["ttl"]
        check(left > 3600 - age, "the long lease is renewed")
        check(short not in self.first.sh("etcdctl lease list"), "the short lease has ended")
        for node in self.nodes:
            self.follow(RECOVERY + "stop-the-member", on=node)
            if node is self.first and len(self.nodes) > 2:
                # The stopped member misses this.
                wait("the others write", lambda: self.nodes[1].sh("etcdctl put late value"))
        self.run(change_image)
        self.follow(RECOVERY + "start-the-member")
        check(all(node.runs_stoa() for node in self.nodes), "Stoa runs after the import")

    def stop_api(self) -> None:
        self.follow(RECOVERY + "stop-the-api")
        for node in self.nodes:
            check("kube-apiserver" not in node.sh("ps -eo comm"), "kube-apiserver has exited")

    def resume_on_stoa(self) -> None:
        self.follow(RECOVERY + "start-the-api")
        self.follow("kubernetes#record-the-image", on=self.first)

    def migrate_live(self) -> None:
        start, standby, cut, forward, move = self.pages[MIGRATE + "while-the-api-serves"]
        ran.add(start)
        logged = Block(start.place, f"exec &> /var/log/migrate.log\n{start.text}")
        migration = self.first.start(logged)
        wait("the seed is saved", (self.first.home / "seed.db").exists)
        self.hand_out("seed.db")
        self.run(standby)
        wait("Stoa follows", lambda: self.first.sh("grep 'following etcd' /var/log/migrate.log"))
        objects = self.write()
        began = time.monotonic()
        self.first.run(cut)
        self.follow(RECOVERY + "stop-the-member")
        self.run(forward)
        wait("the API writes", lambda: self.first.kubectl("label namespace kept cut=done"))
        say(f"the API took a write {time.monotonic() - began:.0f} s after the cut began")
        check(migration.wait(DEADLINE) == 0, "the migration ends")
        for node in self.nodes:
            self.run(move, on=node)
            self.follow(RECOVERY + "start-the-member", on=node)
        self.wait_until_ready()
        self.follow("kubernetes#record-the-image", on=self.first)
        self.expect(objects, "a live migration")

    def go_back_to_etcd(self) -> None:
        forget, save, restore, start = self.pages[MIGRATE + "back-to-etcd"]
        self.first.run(forget)
        self.stop_api()
        self.first.run(save)
        self.follow(RECOVERY + "stop-the-member", RECOVERY + "set-the-data-aside")
        self.hand_out("saved.db")
        self.hand_out("cluster.yaml")
        self.run(restore)
        self.run(start)
        self.follow(RECOVERY + "start-the-api")

    def restore(self) -> None:
        """Restores the first node's saved.db."""
        self.stop_api()
        self.follow(RECOVERY + "stop-the-member", RECOVERY + "set-the-data-aside")
        self.hand_out("saved.db")
        self.follow(RECOVERY + "restore-from-a-snapshot", RECOVERY + "start-the-member")
        self.follow(RECOVERY + "start-the-api")

    def lose(self, node: Node) -> None:
        node.power_off()
        self.nodes.remove(node)


def expect_renewal(node: Node, before: set[str]) -> None:
    wait(f"{node.name} presents new certificates", lambda: not node.certificates() & before)
    say(f"{node.name} presents new certificates")
