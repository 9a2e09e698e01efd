"""Runs the image under kubeadm's own phases, with the programs in STOA_KUBERNETES.

There is no kubelet: `Node` runs a manifest's command, probes it and publishes its mirror pod.
tests/kubelet has real ones, and takes too long for CI.
"""

import json
import os
import shlex
import subprocess
from typing import Any

from hosts import DEADLINE, Host, check, wait
from packages import Image, share
from scenarios import Pages, covers, member_ids
from stand_ins import ROOT

PROGRAMS = ROOT / "kubernetes"
MANIFESTS = "/etc/kubernetes/manifests"
REPOSITORY, TAG = "localhost/stoa", "3.7.5-stoa"

# With the version given, kubeadm does not look for the latest.
CONFIGURATION = """\
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $IP}
nodeRegistration: {name: $NAME}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
controlPlaneEndpoint: 10.0.0.1:6443
encryptionAlgorithm: ECDSA-P256
etcd: {local: {imageRepository: $REPOSITORY, imageTag: $TAG}}
"""


class Node(Host):
    """A control plane node. The first is `a`."""

    def __init__(self, name: str, image: Image) -> None:
        super().__init__(name)
        self.image = image
        self.variables["PATH"] = f"{PROGRAMS}:{self.variables['PATH']}"
        self.variables["KUBECONFIG"] = "/etc/kubernetes/super-admin.conf"
        # kubeadm wants a default route. This one ends at the bridge.
        self.sh("""
            ip route add default dev eth0
            rm -rf /etc/kubernetes /etc/resolv.conf; echo nameserver 127.0.0.1 > /etc/resolv.conf
            mkdir -p /etc/kubernetes /var/lib/etcd
            mount -t tmpfs -o size=512m,mode=700 data /var/lib/etcd
        """)
        self.sh(f"cat > kubeadm.yaml <<EOF\n{CONFIGURATION}EOF", REPOSITORY=REPOSITORY, TAG=TAG)

    def init(self, *phases: str) -> None:
        for phase in phases:
            self.sh(f"kubeadm init phase {phase} --config kubeadm.yaml")

    def set_up_etcdctl(self) -> None:
        pki = "/etc/kubernetes/pki/etcd"
        self.variables |= {
            "ETCDCTL_CACERT": f"{pki}/ca.crt",
            "ETCDCTL_CERT": f"{pki}/healthcheck-client.crt",
            "ETCDCTL_KEY": f"{pki}/healthcheck-client.key",
        }

    def pod(self, name: str) -> Any:
        file = f"{MANIFESTS}/{name}.yaml"
        wait(f"{file} is written", lambda: self.sh(f"cat {file}"))
        return json.loads(self.sh(f"kubectl patch --local -f {file} -p {{}} -o json"))

    def start_pod(self, name: str) -> subprocess.Popen[bytes]:
        """Runs Stoa from its image, and any other program from the host."""
        spec = self.pod(name)["spec"]
        (container,) = spec["containers"]
        if container["image"] == f"{REPOSITORY}/etcd:{TAG}":
            paths = {volume["name"]: volume["hostPath"]["path"] for volume in spec["volumes"]}
            volumes = {paths[it["name"]]: it["mountPath"] for it in container["volumeMounts"]}
            process = self.image.start(self, container["command"], volumes)
        else:
            process = self.serve(shlex.join(container["command"]))
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        probes = [container[f"{it}Probe"]["httpGet"] for it in ["startup", "liveness", "readiness"]]
        urls = [f"{it['scheme']}://{it['host']}:{ports[it['port']]}{it['path']}" for it in probes]
        wait(f"{name} is ready", lambda: all(self.sh(f"curl -fksS '{url}'") for url in urls))
        return process

    def publish_etcd_pod(self) -> None:
        """`kubeadm join` finds the members by their pods."""
        pod = self.pod("etcd")
        pod["metadata"]["name"] += f"-{self.name}"
        pod["metadata"]["annotations"]["kubernetes.io/config.mirror"] = self.name
        pod["spec"]["nodeName"] = self.name
        self.sh('kubectl create -f - <<<"$POD"', POD=json.dumps(pod))

    def join(self, first: Node) -> None:
        shared = "admin.conf super-admin.conf pki/{ca,sa,front-proxy-ca,etcd/ca}.*"
        first.sh(f"cd /etc/kubernetes; tar -cf {self.home}/shared.tar {shared}")
        self.sh("tar -xf shared.tar -C /etc/kubernetes")
        self.init("certs all")
        joining = self.serve(
            "kubeadm join phase etcd-join --control-plane"
            " --node-name $NAME --apiserver-advertise-address $IP"
        )
        self.start_pod("etcd")
        check(joining.wait(DEADLINE) == 0, f"kubeadm joins {self.name}")
        self.publish_etcd_pod()

    def runs_stoa(self) -> bool:
        return "stoa_core_shards" in self.sh("curl -fsS 127.0.0.1:2381/metrics")


def nodes(names: str) -> list[Node]:
    programs = os.environ["STOA_KUBERNETES"]
    check(os.path.isdir(programs), "tests/peer/fetch kubernetes has been run")
    share(programs, PROGRAMS)
    image = Image()
    created = [Node(name, image) for name in names]
    created[0].init("certs all", "kubeconfig super-admin", "control-plane apiserver")
    return created


@covers()
def kubeadm_grows_a_cluster(_: Pages) -> None:
    a, b, c = cluster = nodes("abc")
    for node in cluster:
        node.set_up_etcdctl()
    a.init("kubeconfig admin", "etcd local")
    first = a.start_pod("etcd")
    a.start_pod("kube-apiserver")
    a.init("upload-config all")
    a.publish_etcd_pod()
    b.join(a)
    c.join(a)

    check(set(member_ids(c)) == set("abc"), "there are three members")
    check(all(node.runs_stoa() for node in cluster), "all run Stoa")
    check("io_uring" in a.sh(f"ls -l /proc/{first.pid}/fd || true"), "Stoa uses io_uring")
    a.sh("kubectl create configmap grown --from-literal members=three")
    first.kill()
    first.wait()
    c.sh("etcdctl put without a")
    check("three" in b.get("/registry/configmaps/default/grown"), "the others serve the object")
    a.start_pod("etcd")
    wait("the apiserver is back", lambda: "three" in a.sh("kubectl get configmap grown -o yaml"))
