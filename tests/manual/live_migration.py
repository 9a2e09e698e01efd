"""Migrates from a running etcd under kube-apiserver (in STOA_KUBERNETES) and under Patroni (in the
environment of the interpreter STOA_PYTHON). etcd and its client run on host d."""

import json
import os
import shlex
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from hosts import DEADLINE, Host, check, wait
from scenarios import (
    Pages,
    check_cluster,
    configured,
    covers,
    installed,
    on_all,
    status,
    stop,
)
from stand_ins import LOG_FILE

ETCD = (
    "etcd --data-dir /var/lib/etcd --log-level error"
    " --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$IP:2379"
)

APISERVER = (
    "kube-apiserver --etcd-servers http://$IP:2379 --advertise-address $IP --cert-dir certs"
    " --token-auth-file tokens --service-cluster-ip-range 10.96.0.0/24"
    " --service-account-key-file sa.key --service-account-signing-key-file sa.key"
    " --service-account-issuer https://localhost --etcd-compaction-interval 30s"
)
CURL = "curl -fksSN --oauth2-bearer admin"
MAPS = "https://127.0.0.1:6443/api/v1/namespaces/default/configmaps"


class Move:
    def __init__(self, pages: Pages) -> None:
        self.pages = pages
        self.members = configured(pages, "abc")
        self.old = installed(pages, "d")
        self.server = self.old.serve(ETCD)
        self.old.wait_until_ready()

    def run(self, make_progress: Callable[[], None]) -> None:
        """Follows the manual, and lets the client work between the steps."""
        old, pages = self.old, self.pages
        begin, restore = pages["migrate-live#start-the-standby"]
        cut, forward = pages["migrate-live#cut-over"]
        make_progress()
        check("passed" in old.run(pages["migrate-live#rehearse"][0]), "the rehearsal passes")
        follower = old.serve(begin)
        wait("the snapshot is saved", (old.home / "seed.db").exists)
        make_progress()
        for member in self.members:
            shutil.copy(old.home / "seed.db", member.home)
        on_all(self.members, restore)
        wait("Stoa follows", lambda: b"following etcd" in (old.home / LOG_FILE).read_bytes())
        make_progress()
        old.run(cut)
        stop(self.server)
        self.server = old.serve(forward)
        check(follower.wait(DEADLINE) == 0, "`start` ends by itself")
        make_progress()


def lines(host: Host, name: str) -> list[str]:
    """Returns the complete lines of a file that is still being written."""
    file = host.home / name
    return file.read_text().split("\n")[:-1] if file.exists() else []


@covers("migrate-live#rehearse", "migrate-live#start-the-standby", "migrate-live#cut-over")
def migration_under_kube_apiserver(pages: Pages) -> None:
    move = Move(pages)
    host = move.old
    host.variables["PATH"] += f":{os.environ['STOA_KUBERNETES']}"
    host.sh("command -v kube-apiserver; openssl genrsa -out sa.key")
    host.sh("echo admin,admin,1,system:masters > tokens")
    host.serve(APISERVER)
    wait("the apiserver is ready", lambda: host.sh(f"{CURL} https://127.0.0.1:6443/readyz {MAPS}"))
    since = json.loads(host.sh(f"{CURL} {MAPS}"))["metadata"]["resourceVersion"]
    watch = host.serve(f"{CURL} '{MAPS}?watch=1&resourceVersion={since}' > events")
    create = f"""{CURL} --json '{{"metadata":{{"generateName":"m"}}}}' '{MAPS}?pretty=false'"""
    loop = f"until [ -e enough ]; do {create}; sleep 0.1; done"
    writer = host.serve(f"sh -c {shlex.quote(loop)} > created")

    def make_progress() -> None:
        before = len(lines(host, "created"))
        wait("objects are created", lambda: len(lines(host, "created")) > before + 10)

    def versions(objects: list[Any]) -> list[tuple[int, str]]:
        return [(int(it["metadata"]["resourceVersion"]), it["metadata"]["name"]) for it in objects]

    move.run(make_progress)
    host.sh("touch enough")
    writer.wait(DEADLINE)
    created = versions([json.loads(line) for line in lines(host, "created")])
    prefix = "/registry/configmaps/default/"
    found = move.members[0].sh(
        f"etcdctl get --prefix {prefix} -w json | jq '[.kvs[] | [.mod_revision, (.key | @base64d)]]'"
    )
    stored = sorted((revision, key.removeprefix(prefix)) for revision, key in json.loads(found))
    check(set(created) <= set(stored), "Stoa has every acknowledged object at its version")
    wait(
        "the events", lambda: watch.poll() is not None or len(lines(host, "events")) >= len(stored)
    )
    seen = versions([json.loads(line)["object"] for line in lines(host, "events")])
    check(seen == stored, f"one watch sees all {len(stored)} objects in order, not {len(seen)}")


@covers("migrate-live#the-way-back")
def migration_under_patroni(pages: Pages) -> None:
    move = Move(pages)
    host = move.old
    programs = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    check(programs, "PostgreSQL is installed")
    user = {"username": "postgres", "password": "secret"}
    settings = {
        "scope": "shop",
        "name": "one",
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": f"{host.ip}:8008"},
        "etcd3": {"hosts": f"{host.ip}:2379"},
        "bootstrap": {"dcs": {"ttl": 400, "loop_wait": 1, "retry_timeout": 90}},
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": "127.0.0.1:5432",
            "connect_address": f"{host.ip}:5432",
            "data_dir": "/var/lib/shop",
            "bin_dir": str(programs[-1].parent),
            "authentication": {"superuser": user, "replication": user | {"username": "copier"}},
            "parameters": {"unix_socket_directories": ""},
        },
    }
    (host.home / "patroni.yml").write_text(json.dumps(settings))
    host.sh("mount -t tmpfs shm /dev/shm")
    # PostgreSQL does not run as root.
    python = f"unshare --map-user=nobody --map-group=65534 {shlex.quote(os.environ['STOA_PYTHON'])}"
    host.serve(f"{python} -B -m patroni patroni.yml")

    def ask(path: str, flags: str = "") -> Any:
        return json.loads(host.sh(f"curl -fsS {flags} 127.0.0.1:8008/{path}"))

    def leadership(server: Host) -> Any:
        state = ask("primary")
        key = json.loads(server.sh("etcdctl get /service/shop/leader -w json")).get("kvs")
        return key and (key, state["timeline"], state["postmaster_start_time"])

    changes: list[str] = []

    def make_progress() -> None:
        """Patroni writes a setting, learns of it by its watch, and applies it to PostgreSQL."""
        # Of two threads that wait for its cache, Patroni wakes one and lets the other time out.
        now = time.time()
        wait("Patroni reaches the store", lambda: ask("primary")["dcs_last_seen"] > now)
        size = f"{11 + len(changes)}MB"
        changes.append(size)
        patch = json.dumps({size: 1, "postgresql": {"parameters": {"work_mem": size}}})
        wait("the change is accepted", lambda: ask("config", f"-X PATCH -d '{patch}'"))
        show = f"{programs[-1].parent}/psql -h 127.0.0.1 -U postgres -Atc 'show work_mem'"
        wait("the change is applied", lambda: size in host.sh(show))

    wait("Patroni leads", lambda: leadership(host))
    before = leadership(host)
    move.run(make_progress)
    check(leadership(move.members[0]) == before, "the leader key, its lease and the primary stay")
    stored = json.loads(move.members[0].get("/service/shop/config"))
    check(set(changes) <= set(stored), "Stoa has every acknowledged change")

    for member in move.members:
        member.crash()
    stop(move.server)
    host.serve(ETCD)
    wait("etcd is back", lambda: host.get("/service/shop/config"))
    check(not host.put("back", b"1"), "etcd refuses writes after a restart too")
    host.run(pages["migrate-live#the-way-back"][0])
    host.sh("etcdctl put back 1")


@covers("migrate-live#if-etcd-is-lost")
def migration_that_loses_etcd(pages: Pages) -> None:
    """etcd dies before the standby runs, from where the manual leads through the later phases."""
    move = Move(pages)
    old, members = move.old, move.members
    begin, restore = pages["migrate-live#start-the-standby"]

    def wait_for_line(line: str) -> None:
        wait(line, lambda: line in (old.home / LOG_FILE).read_text())

    old.run(pages["migrate-live#rehearse"][0])
    follower = old.serve(begin)
    wait_for_line("saved seed.db")
    old.sh("etcdctl put kept value")
    wait_for_line("keeping changes up to revision 2")
    move.server.kill()

    for member in members:
        shutil.copy(old.home / "seed.db", member.home)
    on_all(members, restore)
    wait_for_line("copied the kept changes")
    said = old.attempt(". migration.env; stoa migrate status").stdout
    check("Stoa: revision 2, refuses writes" in said, f"Stoa's state without etcd, not {said}")
    stop(follower)

    members[0].run(pages["migrate-live#if-etcd-is-lost"][0])
    for member in members[1:]:
        shutil.copy(members[0].home / "saved.db", member.home)
    for block in pages["recovery#set-data-aside"] + pages["recovery#restore-from-a-snapshot"]:
        on_all(members, block)
    check(status(members[0])["header"]["revision"] > 2, "no revision of etcd's is used again")
    check_cluster(members)
