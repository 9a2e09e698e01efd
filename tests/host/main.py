"""Tests Stoa on an emulated Debian host: under systemd, Podman and a kubelet, and in power cuts."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import controls
import image
import package
import pod
import power
from checks import Failure
from guest import Machine

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
HOME = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / "host"
PARTS = ["install", "upgrade", "image", "pod", "controls", "power", "aarch64"]
# Debian's packages.
GUEST_NEEDS = ["qemu-system-x86", "debootstrap", "eatmydata", "e2fsprogs"]
AARCH64_NEEDS = ["qemu-user", "gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross", "iproute2"]


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/host/run", description=__doc__)
    about = f"{', '.join(PARTS)} (default: all); or shell, for a root shell with packages in /mnt"
    parser.add_argument("parts", nargs="*", metavar="PART", default=PARTS, help=about)
    about = "take what tuning/package/build has put there, instead of running it"
    parser.add_argument("--packages", type=Path, metavar="DIR", help=about)
    arguments = parser.parse_intermixed_args()
    parts: list[str] = arguments.parts
    if unknown := set(parts) - {*PARTS, "shell"}:
        parser.error(f"unknown part {', '.join(unknown)}")
    needs_guest = set(parts) != {"aarch64"}
    require((GUEST_NEEDS if needs_guest else []) + (AARCH64_NEEDS if "aarch64" in parts else []))
    HOME.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=HOME) as work:
        files = Path(work, "files")
        if needs_guest:
            gather(files, arguments.packages, parts)
            subprocess.check_call([HERE / "make-guest", HOME / "guest"])
        failed = [part for part in parts if not passes(part, files)]
    if failed:
        raise Failure(f"failed: {', '.join(failed)}; see {HOME}/logs")


def require(packages: list[str]) -> None:
    listed = ["dpkg-query", "-Wf", r"${Package} ${db:Status-Status}\n"]
    known = subprocess.check_output(listed, text=True).splitlines()
    if missing := [name for name in packages if f"{name} installed" not in known]:
        raise Failure(f"first run: apt-get install {' '.join(missing)}")


def gather(files: Path, packages: Path | None, parts: list[str]) -> None:
    """Fills a directory with what the guest finds in /mnt, and makes an image of it."""
    if packages is None:
        packages = HOME / "packages"
        shutil.rmtree(packages, ignore_errors=True)
        subprocess.check_call([REPOSITORY / "tuning/package/build", "--out", packages])
    files.mkdir()
    shutil.copy(HERE / "init", files)
    shutil.copy(only(packages, "*_amd64.deb"), files / "stoa.deb")
    shutil.copy(only(packages, "*-amd64.oci.tar"), files / "stoa.oci.tar")
    tarball = only(packages, "*-amd64.tar.gz")
    subprocess.check_call(["tar", "-xf", tarball, "-C", files, "--strip-components=1"])
    if "pod" in parts:
        pod.gather(files, HOME.parent)
    if "upgrade" in parts:
        subprocess.check_call([REPOSITORY / "tests/peer/released", "--packages"])
        shutil.copy(only(HOME / "released", "*.deb"), files / "released.deb")
    subprocess.check_output(["/sbin/mkfs.ext4", "-q", "-d", files, f"{files}.img", "1G"])


def only(directory: Path, pattern: str) -> Path:
    found = list(directory.glob(pattern))
    if len(found) != 1:
        raise Failure(f"{directory} must hold one {pattern}, and has {len(found)}")
    return found[0]


def passes(part: str, files: Path) -> bool:
    machine = Machine(HOME / "guest", files.with_suffix(".img"), HOME / "logs" / part)
    shutil.rmtree(machine.logs, ignore_errors=True)
    machine.logs.mkdir(parents=True)
    steps: dict[str, Callable[[Machine], object]] = {
        "install": package.install,
        "upgrade": package.upgrade,
        "image": image.containers,
        "pod": lambda it: pod.memory_limit(it, files / "stoa.oci.tar"),
        "controls": lambda it: controls.controls(it, files / "bin/stoa-loadgen"),
        "power": power.cuts,
        "aarch64": lambda _: subprocess.check_call(HERE / "aarch64"),
        "shell": Machine.shell,
    }
    print(f"== {part}", flush=True)
    began, used = time.monotonic(), sum(os.times()[:4])
    try:
        steps[part](machine)
    except Failure, OSError, subprocess.CalledProcessError:
        traceback.print_exc()
        return False
    seconds, used = time.monotonic() - began, sum(os.times()[:4]) - used
    print(f"== {part} passed in {seconds:.0f} s, with {used:.0f} s of CPU", flush=True)
    return True


if __name__ == "__main__":
    try:
        main()
    except (Failure, subprocess.CalledProcessError) as failure:
        sys.exit(f"tests/host/run: {failure}")
