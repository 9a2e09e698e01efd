"""Runs the manual's commands for kubeadm with the packaged image, under real kubelets."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import images
import isolation
import pages
from cluster import Cluster, versions
from hosts import Failure, check, ran
from nodes import PAUSE
from parts import PARTS

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
KUBERNETES = TARGET / "peer/kubernetes/bin"
LOGS = TARGET / "kubelet/logs"
# Programs, and Debian's packages of them.
NEEDS = {it: it for it in ["containerd", "runc", "curl", "openssl"]}
NEEDS |= {"ip": "iproute2", "pgrep": "procps"}


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/kubelet/run", description=__doc__)
    about = f"{', '.join(PARTS)} (default: all)"
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS), help=about)
    about = "take what tuning/package/build has put there, instead of running it"
    parser.add_argument("--packages", type=Path, metavar="DIR", help=about)
    parser.add_argument("--isolated", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_intermixed_args()
    parts: list[str] = arguments.parts
    if unknown := set(parts) - set(PARTS):
        parser.error(f"unknown part {', '.join(unknown)}")
    if arguments.isolated:
        return run_isolated(parts[0], arguments.isolated)

    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.geteuid() != 0:
        raise Failure("this test needs root, to create namespaces")
    if missing := [package for program, package in NEEDS.items() if not shutil.which(program)]:
        raise Failure(f"first run: apt-get install {' '.join(missing)}")
    LOGS.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=LOGS.parent) as work:
        gather(Path(work), arguments.packages)
        if failed := [part for part in parts if not passes(part, Path(work))]:
            raise Failure(f"failed: {', '.join(failed)}; see {LOGS}")
    if set(parts) == set(PARTS):
        done = {place for part in PARTS for place in (LOGS / part / "blocks").read_text().split()}
        sections = pages.sections(REPOSITORY).items()
        due = {b.place for name, blocks in sections if pages.needs_kubelet(name) for b in blocks}
        check(due <= done, f"a part runs the blocks at {sorted(due - done)}")


def gather(work: Path, packages: Path | None) -> None:
    """Puts Stoa's image and those of Kubernetes in a directory."""
    if packages is None:
        packages = work / "packages"
        subprocess.check_call([REPOSITORY / "tuning/package/build", "--out", packages])
    if len(found := list(packages.glob("*.oci.tar"))) != 1:
        raise Failure(f"{packages} must hold one *.oci.tar, and has {len(found)}")
    shutil.copy(found[0], work / "stoa.tar")
    subprocess.check_call([REPOSITORY / "tests/peer/fetch", "kubernetes"])
    if not (etcd := os.environ.get("STOA_PEER_ETCD")):
        subprocess.check_call([REPOSITORY / "tests/peer/build", "3.7"])
    programs = [
        KUBERNETES / f"kube-{it}" for it in ["apiserver", "controller-manager", "scheduler"]
    ]
    programs.append(Path(etcd or TARGET / "peer/etcd"))
    names = {PAUSE}
    for version in versions(KUBERNETES):
        ask = [f"{KUBERNETES}/kubeadm", "config", "images", "list", "--kubernetes-version", version]
        names |= set(subprocess.check_output(ask, text=True).split())
    images.make(work / "kubernetes.tar", sorted(names), programs)


def passes(part: str, work: Path) -> bool:
    print(f"== {part}", flush=True)
    shutil.rmtree(LOGS / part, ignore_errors=True)
    (LOGS / part).mkdir()
    began, before = time.monotonic(), isolation.host_state()
    with tempfile.TemporaryDirectory(dir=work) as own:
        again = [sys.executable, "-B", sys.argv[0], part, "--isolated", own]
        status = subprocess.call([*isolation.UNSHARE, *again])
    changed = sorted(before ^ isolation.host_state())
    check(not changed, f"the host is unchanged, but these differ: {changed}")
    verdict = "failed after" if status else "passed in"
    print(
        f"== {part} {verdict} {time.monotonic() - began:.0f} s; the host is unchanged", flush=True
    )
    return status == 0


def run_isolated(part: str, own: Path) -> None:
    shown = {name: own.parent / name for name in ["stoa.tar", "kubernetes.tar"]}
    isolation.confine(own, LOGS / part, shown | {"scripts": HERE, "kubernetes": KUBERNETES})
    steps, names = PARTS[part]
    steps(Cluster(pages.sections(REPOSITORY), names))
    (isolation.SHARED / "logs/blocks").write_text("\n".join(block.place for block in ran))


if __name__ == "__main__":
    try:
        main()
    except (Failure, subprocess.CalledProcessError) as failure:
        sys.exit(f"tests/kubelet/run: {failure}")
