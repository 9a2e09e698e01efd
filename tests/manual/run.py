"""Runs the commands of the README and of docs/operate, as written, against real members.

    python3 -B tests/manual/run.py SCENARIO STOA STOA_LOADGEN ETCD_DIRECTORY

SCENARIO is a function in scenarios.py, and ETCD_DIRECTORY holds etcd, etcdctl and etcdutl. Needs
root and Python 3.15. The scenario runs in namespaces of its own and keeps its files in memory, so
its processes, addresses and data end with it. stand_ins.py lists what is not real.

Every scenario fails if a page has a command block that none of them runs, except for the pages of
tests/kubelet. Each block starts in a new shell, with only the variables that it asks a reader for.
"""

import argparse
import os
import re
import resource
import sys
import traceback
from pathlib import Path

import backups  # noqa: F401 (registers its scenario)
import hosts
import kubeadm  # noqa: F401 (registers its scenarios and those of packages.py)
import live_migration  # noqa: F401 (registers its scenarios)
import pages
import upgrades  # noqa: F401 (registers its scenario)
from scenarios import SCENARIOS
from stand_ins import LOG_FILE, ROOT

# The kernel kills everything in a PID namespace when its first process ends. That one ends with
# `unshare`, and `unshare` with the caller.
ISOLATED = "setpriv --pdeathsig KILL unshare --net --mount --pid --kill-child --mount-proc"


def run(name: str, binaries: dict[str, Path], etcd_directory: Path) -> None:
    repository = Path(__file__).resolve().parents[2]
    sections = pages.sections(repository)
    covered = {section for _, names in SCENARIOS.values() for section in names}
    differing = sorted(covered ^ {it for it in sections if not pages.needs_kubelet(it)})
    hosts.check(not differing, f"both commands and a scenario for {differing}")
    loose = {b.place: b.unguarded() for it in sections.values() for b in it if b.unguarded()}
    hosts.check(not loose, f"no command runs with an unset variable: {loose}")
    tests = "".join(file.read_text() for file in repository.glob("tests/cases/*.rs"))
    untested = sorted(set(SCENARIOS) - set(re.findall(r'run(?:_with)?\("(\w+)"', tests)))
    hosts.check(not untested, f"a test in tests/cases for {untested}")

    tools = {tool: etcd_directory / tool for tool in ["etcd", "etcdctl", "etcdutl"]}
    hosts.prepare(repository, binaries, tools)
    scenario, names = SCENARIOS[name]
    scenario(sections)
    skipped = [b.place for section in names for b in sections[section] if b not in hosts.ran]
    hosts.check(not skipped, f"{name} runs the blocks at {skipped}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", choices=SCENARIOS)
    for name in ["stoa", "stoa_loadgen", "etcd_directory"]:
        parser.add_argument(name, type=Path)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if not given.isolated:
        if os.geteuid() != 0:
            sys.exit("this test needs root, to create namespaces")
        os.execvp("setpriv", [*ISOLATED.split(), sys.executable, "-B", *sys.argv, "--isolated"])
    if os.getpid() != 1:
        sys.exit("--isolated is only for the first process of the new namespaces")

    os.umask(0o022)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    _, lockable = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (lockable, lockable))
    binaries = {"stoa": given.stoa, "stoa-loadgen": given.stoa_loadgen}
    try:
        run(given.scenario, binaries, given.etcd_directory)
    except hosts.Failure, OSError:
        for log in sorted(ROOT.glob(f"hosts/*/{LOG_FILE}")):
            print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-30:], sep="\n")
        sys.exit(traceback.format_exc())


if __name__ == "__main__":
    main()
