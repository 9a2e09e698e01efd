"""The tier's parts. Each takes a cluster of its own through the manual's procedures."""

from collections.abc import Callable

from cluster import MIGRATE, RECOVERY, Cluster, expect_renewal, say
from hosts import check, wait
from nodes import DATA_DIR

PATCHES = "/etc/kubernetes/patches"


def swap(cluster: Cluster) -> None:
    node = cluster.first
    cluster.create(names_stoa=False)
    check(not node.runs_stoa(), "etcd runs at first")
    objects = cluster.write()
    cluster.stop_api()
    cluster.import_etcd()
    cluster.follow(RECOVERY + "stop-the-member")
    # The page has its reader source /opt/stoa/env first, which `sh` does for a plain script.
    node.sh(cluster.pages["migrate#undo-a-migration"][0].text)
    cluster.follow(MIGRATE + "undo", RECOVERY + "start-the-member")
    check(not node.runs_stoa(), "etcd runs after the undo")
    cluster.import_etcd()
    cluster.resume_on_stoa()
    objects = cluster.expect(objects, "a swap, its undo and another swap")

    cluster.upgrade()
    objects = cluster.expect(objects, "a plain upgrade")

    cluster.follow(RECOVERY + "save-a-snapshot")
    node.kubectl("-n kept delete secret s1")
    check(cluster.write() != objects, "the objects differ from the snapshot's")
    cluster.restore()
    cluster.expect(objects, "a backup by kubectl exec and a restore")

    before = node.certificates()
    node.sh("kubeadm certs renew all")
    expect_renewal(node, before)


def new(cluster: Cluster) -> None:
    a, b, c = cluster.nodes
    cluster.create(names_stoa=True)
    objects = cluster.expect(cluster.write(), "a plain init and two joins")
    cluster.upgrade()
    objects = cluster.expect(objects, "a plain upgrade")

    # The kubelet starts the member again, without data, before anyone intervenes.
    b.sh("kill -STOP $(pgrep -x etcd); rm -r $DATA_DIR/member; kill -KILL $(pgrep -x etcd)")
    wait("the member refuses", lambda: b.sh("grep -r 'exit code 14' /var/log/pods/*_etcd-*"))
    for step in ["stop-the-member", "set-the-data-aside", "lost-member", "start-the-member"]:
        cluster.follow(RECOVERY + step, on=b)
    objects = cluster.expect(objects, "the loss of a member's data")

    c.sh("kubeadm reset --force")
    check(c.sh(f"ls -A {DATA_DIR}") == "", "a reset deletes the data")
    check(c.ip not in a.sh("etcdctl member list"), "a reset removes the member")
    a.kubectl("delete node c")
    cluster.join(c)
    cluster.expect(objects, "a reset and another join")


def recovery(cluster: Cluster) -> None:
    a, b, c = cluster.nodes
    cluster.create(names_stoa=True)
    objects = cluster.write()
    (start,) = cluster.pages[RECOVERY + "back-up-continuously"]
    cluster.run(start, on=a)
    wait("the backup has begun", lambda: a.sh("stoa backup list /var/lib/stoa-backup"))
    a.sh("curl -fs --compressed 127.0.0.1:2382/metrics | grep ^stoa_backup_")
    a.sh("kubeadm certs check-expiration | grep ^etcd-server")
    a.variables["MOMENT"] = a.sh("date -u +%FT%T.%3NZ")
    cluster.write()
    (make_snapshot, _) = cluster.pages["backup#restore-a-revision-or-moment"]
    wait("the backup has reached the moment", lambda: a.sh(make_snapshot.text))
    cluster.restore()
    objects = cluster.expect(objects, "a restore from the continuous backup")

    cluster.lose(c)
    a.variables["LOST"] = c.name
    wait("the others have a leader", lambda: a.sh("etcdctl endpoint health; etcdctl put lost c"))
    cluster.follow(RECOVERY + "lost-node", on=a)
    objects = cluster.expect(objects, "the loss of a node")

    cluster.lose(b)
    cluster.follow(RECOVERY + "lost-quorum")
    cluster.restore()
    a.kubectl("delete node b")
    cluster.join(cluster.add("d"))
    cluster.expect(objects, "the loss of the quorum, and a join")


def live(cluster: Cluster) -> None:
    cluster.create(names_stoa=False)
    cluster.write()
    servers = [node.sh("pgrep -x kube-apiserver") for node in cluster.nodes]
    cluster.migrate_live()
    later = [node.sh("pgrep -x kube-apiserver") for node in cluster.nodes]
    check(later == servers, "no kube-apiserver has restarted")

    objects = cluster.write()
    cluster.go_back_to_etcd()
    objects = cluster.expect(objects, "the way back", is_stoa=False)

    # As after an upgrade, each manifest now names only its own member.
    cluster.stop_api()
    cluster.import_etcd()
    cluster.resume_on_stoa()
    cluster.expect(objects, "a swap of three members, of which one was behind")
    check("value" in cluster.first.sh("etcdctl get late"), "the first member has caught up")


def patches(cluster: Cluster) -> None:
    node = cluster.first
    install, apply = cluster.pages["kubernetes#memory-and-io_uring"]
    node.variables["MEMORY"] = "512Mi"
    node.run(install)
    node.sh(f'echo "spec: {{containers: [{{name: etcd, image: $IMAGE}}]}}" > {PATCHES}/etcd.yaml')
    cluster.create(names_stoa=False, init_settings=f"patches: {{directory: {PATCHES}}}")
    objects, patched = cluster.write(), node.container()
    cluster.upgrade(f"--patches {PATCHES}")
    check(node.container() == patched, "an upgrade with the patches keeps them")
    objects = cluster.expect(objects, "an upgrade with a patch that sets the image")

    cluster.follow("kubernetes#record-the-image", "kubernetes#if-a-patch-sets-the-image")
    cluster.upgrade()
    check("limits" not in node.container()["resources"], "a plain upgrade drops the patches")
    objects = cluster.expect(objects, "recording the image, and a plain upgrade")

    node.run(apply)
    node.sh("ctr -n k8s.io images tag $IMAGE localhost/stoa:99.0.0")
    node.variables["IMAGE"] = "localhost/stoa:99.0.0"
    cluster.follow("kubernetes#load-the-image", "kubernetes#tools-on-the-node")
    cluster.follow("kubernetes#upgrades", "kubernetes#record-the-image")
    cluster.expect(objects, "patching the pod and changing its image")
    image = node.sh("echo $REPOSITORY/etcd:$TAG")
    check(node.container() == patched | {"image": image}, "the pod is patched again")
    check("io_uring" in node.sh("ls -l /proc/$(pgrep -x etcd)/fd || true"), "Stoa uses io_uring")
    cluster.follow(RECOVERY + "save-a-snapshot")
    say("io_uring, etcdctl and etcdutl work under Stoa's seccomp profile")


# Each part, and the names of its nodes.
PARTS: dict[str, tuple[Callable[[Cluster], None], str]] = {
    "swap": (swap, "a"),
    "patches": (patches, "a"),
    "new": (new, "abc"),
    "recovery": (recovery, "abc"),
    "live": (live, "abc"),
}
