"""Upgrades a cluster of the previous release, whose program STOA_OLD names, and takes it back."""

import json
import os

from hosts import Host, check, wait
from scenarios import Pages, check_cluster, configured, covers, start
from stand_ins import BUILT, LOG_FILE


def install(host: Host, program: str) -> None:
    host.sh('install -m 755 "$PROGRAM" /usr/local/bin/stoa', PROGRAM=program)


def may_go_back(host: Host) -> bool:
    return "the previous release can open the data directory" in (host.home / LOG_FILE).read_text()


@covers("upgrade#upgrade-a-cluster", "upgrade#go-back")
def upgrade_and_go_back(pages: Pages) -> None:
    prepare, restart = pages["upgrade#upgrade-a-cluster"]
    old, new = os.environ["STOA_OLD"], str(BUILT / "stoa")
    hosts = configured(pages, "abc")
    for host in hosts:
        install(host, old)
    start(pages, hosts)

    def roll_out(program: str) -> None:
        for host in hosts:
            install(host, program)
            version = json.loads(host.run(restart).splitlines()[-1])["stoa"]
            installed = host.sh("stoa --version")
            check(f"Stoa Version: {version}\n" in installed, f"{version} is that of {program}")
            check_cluster(hosts)

    a = hosts[0]
    a.run(prepare)
    roll_out(new)
    level = "curl -fsSi http://$IP:2380/version"
    wait("the new format is in use", lambda: "X-Stoa-Level: 9" in a.sh(level))
    a.run(pages["upgrade#go-back"][0])
    wait("all have the old format", lambda: all(map(may_go_back, hosts)))
    roll_out(old)
