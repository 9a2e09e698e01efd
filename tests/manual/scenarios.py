"""What an operator does with each page, and what they should find afterwards."""

import json
import shlex
import shutil
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from hosts import DEADLINE, PASSWORD, Host, check, ran, wait
from pages import Block

Pages = dict[str, list[Block]]
Scenario = Callable[[Pages], None]

# The README's value in a JSON response.
WORLD = '"value":"d29ybGQ="'

# Each scenario by name, with the sections all of whose blocks it has to run.
SCENARIOS: dict[str, tuple[Scenario, tuple[str, ...]]] = {}


def covers(*sections: str) -> Callable[[Scenario], Scenario]:
    def register(scenario: Scenario) -> Scenario:
        SCENARIOS[scenario.__name__] = (scenario, sections)
        return scenario

    return register


def on_all(hosts: list[Host], block: Block) -> None:
    """Runs a block on all hosts at once, since a start waits for a majority."""
    with ThreadPoolExecutor(len(hosts)) as threads:
        list(threads.map(lambda host: host.run(block), hosts))


def installed(pages: Pages, name: str) -> Host:
    host = Host(name)
    host.run(pages["install#install"][0])
    return host


def configured(pages: Pages, names: str) -> list[Host]:
    hosts = [installed(pages, name) for name in names]
    on_all(hosts, pages["clusters#form-a-cluster"][0])
    return hosts


def start(pages: Pages, hosts: list[Host]) -> None:
    """Forms the cluster, and writes the key that `check_cluster` looks for."""
    on_all(hosts, pages["clusters#form-a-cluster"][1])
    hosts[0].sh("etcdctl put kept value")
    check_cluster(hosts)


def member_ids(host: Host) -> dict[str, str]:
    rows = [line.split(", ") for line in host.sh("etcdctl member list").splitlines()]
    return {row[2]: row[0] for row in rows}


def status(host: Host) -> Any:
    return json.loads(host.sh("etcdctl endpoint status -w json"))[0]["Status"]


def check_cluster(hosts: list[Host]) -> None:
    """Checks that exactly these hosts are members, and that each has the data and takes writes."""
    names = {host.name for host in hosts}
    wait(f"the members are {names}", lambda: set(member_ids(hosts[0])) == names)
    for host in hosts:
        host.wait_until_ready()
        check(host.get("kept") == "value", f"{host.name} has the data")
        host.sh("etcdctl put written-on $NAME")
        check(hosts[0].get("written-on") == host.name, f"{host.name} writes to the same cluster")


def rejoin(pages: Pages, host: Host, cluster: list[Host]) -> None:
    """Follows the runbook for a lost member at the same address."""
    confirm, compare = pages["recovery#lost-member"]
    before = member_ids(cluster[0])
    host.run(confirm)
    check_cluster(cluster)
    check(member_ids(host) == before, "the member keeps its ID")
    check("existing" not in host.sh("cat /etc/default/stoa"), "the confirmation is used once")

    def hashes_agree() -> bool:
        hashes = [line.split(", ", 1)[1] for line in host.run(compare).splitlines() if ", " in line]
        return len(hashes) == len(cluster) and len(set(hashes)) == 1

    wait("all members have the same hash", hashes_agree)


def stop(server: subprocess.Popen[bytes]) -> None:
    server.terminate()
    server.wait(DEADLINE)


def issue(pages: Pages, authority: Host, hosts: list[Host]) -> None:
    _, for_member, for_client, *_ = pages["security#set-up-tls"]
    for host in hosts:
        authority.run(for_member, NAME=host.name, IP=host.ip)
    authority.run(for_client)


def distribute(pages: Pages, authority: Host, hosts: list[Host]) -> None:
    for host in hosts:
        for file in ["ca.pem", "client.pem", "client.key", f"{host.name}.pem", f"{host.name}.key"]:
            shutil.copy(authority.home / file, host.home)
        host.run(pages["security#set-up-tls"][3])


def tls_cluster(pages: Pages, names: str = "abc") -> tuple[Host, list[Host]]:
    """Returns the host with the CA, and the named hosts, of which the first three are members."""
    create_ca, _, _, _, settings, client_settings = pages["security#set-up-tls"]
    authority, hosts = Host("z"), configured(pages, names)
    authority.run(create_ca)
    issue(pages, authority, hosts)
    distribute(pages, authority, hosts)
    on_all(hosts, settings)
    on_all(hosts, client_settings)
    start(pages, hosts[:3])
    return authority, hosts


def has_alarm(host: Host) -> bool:
    return "NOSPACE" in host.sh("etcdctl alarm list")


def fill(host: Host, value_bytes: int) -> None:
    """Writes keys under `unneeded/` until NOSPACE is raised."""
    for number in range(1000):
        if not host.put(f"unneeded/more-{number}", b"x" * value_bytes) and has_alarm(host):
            return
    check(False, "NOSPACE is raised")


@covers("README#install-run-test", "README#three-local-members", "README#qualify-plan-stress")
def readme(pages: Pages) -> None:
    serve, use_json, use, test, install = pages["README#install-run-test"]
    compare_disks, plan, _ = pages["README#qualify-plan-stress"]
    host = Host("a")
    host.run(install)
    host.sh("stoa --version")
    server = host.serve(serve)
    host.wait_until_ready()
    check(WORLD in host.run(use_json), "the key is read back as JSON")
    check(host.run(use).split() == ["OK", "hello", "world"], "the key is read back")
    check((host.home / "default.stoa").is_dir(), "the data is in default.stoa")
    stop(server)
    host.run(test)
    three_local_members(pages, host)
    check("4 GiB of memory" in " ".join(host.run(plan).split()), "the plan needs no server")
    host.sh("mkdir ssd hdd")
    quick = compare_disks.text.replace("/mnt/", "").strip()
    code = host.serve(f"{quick} --duration 2s").wait(DEADLINE)
    ran.add(compare_disks)
    check(code == 3, f"directories in memory are judged unfit (exit code 3, not {code})")


def three_local_members(pages: Pages, host: Host) -> None:
    begin, use, end = pages["README#three-local-members"]
    # Only the shell that started the members can wait for them. The page sets --cores itself.
    host.sh("mkfifo used")
    script = f"unset ETCD_CORES\n{begin.text}cat used\n{end.text}"
    terminal = host.serve(f"bash -ec {shlex.quote(script)}")
    ran.update([begin, end])
    ready = "for n in 1 2 3; do curl -fsS 127.0.0.1:${n}2379/readyz; done"
    wait("the members are ready", lambda: host.sh(ready))
    check(WORLD in host.run(use), "the third member has the key")
    check("m3" in host.sh("curl -fsS http://127.0.0.1:12379/stoa/"), "the page shows the members")
    # Its verdict rests on the machine's speed, and its time on the page's size of a cluster.
    stress = pages["README#qualify-plan-stress"][-1]
    host.sh(stress.text.replace("--nodes 500", "--nodes 5 --duration 1s").strip() + " || true")
    ran.add(stress)
    check((host.home / "nodes.html").is_file(), "the play has written its report")
    host.sh("echo > used")
    check(terminal.wait(DEADLINE) == 0, "the members stop")
    check(not list(host.home.glob("m[123].*")), "their files are gone")


@covers(
    "clusters#form-a-cluster",
    "clusters#add-a-member",
    "clusters#remove-or-restart-a-member",
    "recovery#lost-member",
)
def lost_member(pages: Pages) -> None:
    _, (a, b, c, d) = tls_cluster(pages, "abcd")
    listed = a.run(pages["clusters#form-a-cluster"][2])
    check(listed.count(", started, ") == 3, f"three members have started: {listed}")
    c.crash()
    c.sh("rm -r /var/lib/stoa/*")
    a.sh("etcdctl put missed 1")
    rejoin(pages, c, [a, b, c])

    lost = member_ids(a)["b"]
    b.crash()
    a.run(pages["clusters#remove-or-restart-a-member"][0], ID=lost)
    d.run(pages["clusters#add-a-member"][0])
    check_cluster([a, c, d])


@covers("recovery#lost-quorum", "recovery#set-data-aside")
def lost_quorum(pages: Pages) -> None:
    inspect, force = pages["recovery#lost-quorum"]
    a, b, c = hosts = configured(pages, "abc")
    start(pages, hosts)
    revision = status(a)["header"]["revision"]
    b.crash()
    c.crash()
    wait("there is no leader", lambda: "has_leader 0" in a.page("/metrics"))
    check(a.run(inspect).split()[0] == str(revision), "the survivor's revision is printed")
    a.sh("stoa snapshot status survivor.db")
    a.run(force)
    check_cluster([a])
    for host in [b, c]:
        host.run(pages["recovery#set-data-aside"][0])
        host.run(pages["clusters#add-a-member"][0])
    a.sh("systemctl restart stoa")
    check_cluster(hosts)


@covers("recovery#back-up", "recovery#restore-from-a-snapshot")
def backup_and_restore(pages: Pages) -> None:
    restore, start_all = pages["recovery#restore-from-a-snapshot"]
    _, hosts = tls_cluster(pages)
    a = hosts[0]
    a.run(pages["recovery#back-up"][0])
    a.sh("etcdctl put kept overwritten")
    seen = status(a)["header"]["revision"]
    for host in hosts[1:]:
        shutil.copy(a.home / "saved.db", host.home)
    on_all(hosts, pages["recovery#set-data-aside"][0])
    on_all(hosts, restore)
    on_all(hosts, start_all)
    check(status(a)["header"]["revision"] > seen, "the revision is above any that clients saw")
    check_cluster(hosts)


@covers(
    "recovery#a-refused-put",
    "recovery#nospace",
    "monitoring#endpoints",
    "usage#read-the-report",
    "usage#look-closer",
    "usage#delete-a-key-with-odd-bytes",
)
def nospace(pages: Pages) -> None:
    hosts = configured(pages, "abc")
    for host in hosts:
        host.sh("echo ETCD_QUOTA_BACKEND_BYTES=1000000 >> /etc/default/stoa")
    start(pages, hosts)
    a = hosts[0]
    a.sh(r"etcdctl put odd kept; etcdctl put $'odd\n' unwanted")
    fill(a, 200_000)
    overview = a.run(pages["monitoring#endpoints"][0])
    check(all(host.ip in overview for host in hosts), f"all members are listed: {overview}")
    check("NOSPACE" in overview, f"the alarm is listed: {overview}")
    usage, limits = pages["recovery#a-refused-put"]
    for block in [usage, *pages["usage#read-the-report"], *pages["usage#look-closer"]]:
        check("unneeded/more-0" in a.run(block), "the report names what has filled the store")
    largest = "stoa usage odd -w json | jq -r '.largest_keys[0].name_base64'"
    a.run(pages["usage#delete-a-key-with-odd-bytes"][0], KEY_BASE64=a.sh(largest).strip())
    check(a.sh("etcdctl get --prefix odd").split() == ["odd", "kept"], "only that key is deleted")
    causes = a.run(limits)
    for line in ["stoa_disk_full 0", "stoa_memory_full 0", "size_in_use", "quota_backend_bytes"]:
        check(line in causes, f"{line} helps to find the cause: {causes}")
    a.run(pages["recovery#nospace"][0])
    wait("all have compacted", lambda: all(status(h)["dbSizeInUse"] < 500_000 for h in hosts))
    check_cluster(hosts)
    check(not has_alarm(a), "the alarm is gone")


@covers("install#install", "recovery#full-disk")
def full_disk(pages: Pages) -> None:
    free_space, disarm = pages["recovery#full-disk"]
    a = installed(pages, "a")
    a.run(pages["install#install"][1])
    a.sh("etcdctl put kept value")
    for number in range(24):
        a.sh(f"head -c 1000000 /dev/zero | etcdctl put unneeded/{number}")
    # The restart moves those values from the WAL, which never shrinks, to pages.
    a.sh("systemctl restart stoa")
    a.attempt("cat /dev/zero > /var/lib/stoa/other")
    fill(a, 1_000_000)
    wait("the disk is full", lambda: "stoa_disk_full 1" in a.page("/metrics"))
    a.run(free_space)
    a.run(disarm)
    a.sh("etcdctl put written again")
    check(a.get("kept") == "value", "the data is there")
    check(not has_alarm(a), "the alarm is gone")


def crc32c(data: bytes) -> bytes:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return (crc ^ 0xFFFFFFFF).to_bytes(4, "little")


def alter_page(host: Host, with_checksums: bool) -> None:
    """Restarts the member with other digits in the page that has them."""
    host.sh("etcdctl defrag; systemctl stop stoa")
    (file,) = [f for f in host.file("/var/lib/stoa").rglob("*.pages") if b"01234" in f.read_bytes()]
    data = bytearray(file.read_bytes().replace(b"01234", b"43210"))
    if with_checksums:
        at = data.rindex(b"STOAPAGE", 0, data.index(b"43210"))
        data[at + 36 : at + 40] = crc32c(bytes(data[at + 64 : at + data[at + 24] * 4096]))
        data[at + 60 : at + 64] = crc32c(bytes(data[at : at + 60]))
    file.write_bytes(data)
    host.sh("systemctl start stoa")


@covers("recovery#corruption")
def corruption(pages: Pages) -> None:
    count_damage, find_member, disarm = pages["recovery#corruption"]
    a, _, c = hosts = configured(pages, "abc")
    for host in hosts:
        host.sh("echo ETCD_CORRUPT_CHECK_TIME=1s >> /etc/default/stoa")
    start(pages, hosts)
    value = "0123456789" * 1000
    a.sh(f"etcdctl put damaged {value}")
    check(c.get("damaged") == value, "the member has the value")
    alter_page(c, with_checksums=False)
    wait("the page is repaired", lambda: c.run(count_damage).split()[1::2] == ["0", "1"])
    check(c.get("damaged") == value, "the repaired value is sound")

    alter_page(c, with_checksums=True)
    wait("the alarm is raised", lambda: "CORRUPT" in a.attempt("etcdctl alarm list").stdout)
    hashes = {line.split(", ")[1] for line in a.run(find_member).splitlines() if ", " in line}
    check(len(hashes) == 2, "one member has another hash")
    check(not a.put("refused", b"x"), "writes are refused")
    c.run(pages["recovery#set-data-aside"][0])
    c.run(pages["recovery#lost-member"][0])
    a.run(disarm)
    check_cluster(hosts)
    check(c.get("damaged") == value, "the value is sound again")


@covers("recovery#salvage")
def salvage(pages: Pages) -> None:
    (a,) = hosts = [installed(pages, "a")]
    a.sh("echo ETCD_NAME=a >> /etc/default/stoa")
    a.sh("echo ETCD_INITIAL_ADVERTISE_PEER_URLS=http://localhost:2380 >> /etc/default/stoa")
    a.sh("echo ETCD_INITIAL_CLUSTER=a=http://localhost:2380 >> /etc/default/stoa")
    a.run(pages["install#install"][1])
    a.sh("etcdctl put kept value; etcdctl defrag; systemctl stop stoa")
    a.sh("rm -r /var/lib/stoa/member/stoa/wal")
    report = a.run(pages["recovery#salvage"][0])
    check("whole at revision 2" in report, f"the checkpoint is whole: {report}")
    for block in pages["recovery#set-data-aside"] + pages["recovery#restore-from-a-snapshot"]:
        a.run(block)
    check_cluster(hosts)


@covers("security#set-up-tls", "security#rotate-certificates")
def certificate_rotation(pages: Pages) -> None:
    show, trust_both, trust_new = pages["security#rotate-certificates"]
    authority, hosts = tls_cluster(pages)

    def admits(host: Host, client: str, port: int = 2379) -> bool:
        files = f"--cacert /etc/stoa/ca.pem --cert {client}.pem --key {client}.key"
        return host.attempt(f"curl -fsS {files} https://$IP:{port}/version").returncode == 0

    def wait_until_served(host: Host) -> None:
        serial = host.sh("openssl x509 -noout -serial -in $NAME.pem")
        wait("the new certificate is served", lambda: serial in host.run(show))

    def renew() -> None:
        distribute(pages, authority, hosts)
        for host in hosts:
            wait_until_served(host)
        check_cluster(hosts)

    a = hosts[0]
    wait("a member's certificate opens the peer port", lambda: admits(a, "a", 2380))
    check(not admits(a, "client", 2380), "a client's certificate does not")
    issue(pages, authority, hosts)
    renew()

    a.sh("cp client.pem former.pem; cp client.key former.key")
    authority.run(trust_both)
    distribute(pages, authority, hosts)
    issue(pages, authority, hosts)
    new_client = str(authority.home / "client")
    wait("all trust the new CA", lambda: all(admits(host, new_client) for host in hosts))
    renew()
    wait("the old CA is still trusted", lambda: admits(a, "former"))
    authority.run(trust_new)
    distribute(pages, authority, hosts)
    wait("the old CA is refused", lambda: not admits(a, "former"))
    # Only new connections show that the members accept each other.
    hosts[2].sh("systemctl restart stoa")
    check_cluster(hosts)


@covers("security#users-and-roles")
def users_and_roles(pages: Pages) -> None:
    a = installed(pages, "a")
    a.run(pages["install#install"][1])
    a.sh("etcdctl put app/key readable")
    check("readable" in a.run(pages["security#users-and-roles"][0]), "ann reads her prefix")
    check(not a.put("app/key", b"anonymous"), "a write without a login is refused")
    denied = a.attempt(f"etcdctl --user ann:{PASSWORD} put app/key by-ann")
    check(denied.returncode != 0, "a write by ann is refused")
    a.sh(f"etcdctl --user root:{PASSWORD} put app/key by-root")


@covers("migrate#from-etcd", "migrate#undo-a-migration", "migrate#back-to-etcd")
def migration(pages: Pages) -> None:
    a = installed(pages, "a")
    a.sh("""printf '%s\\n' ETCD_NAME=default ETCD_INITIAL_CLUSTER=default=http://localhost:2380 \\
        ETCD_INITIAL_ADVERTISE_PEER_URLS=http://localhost:2380 > /etc/default/stoa""")

    def serve(program: str, directory: str) -> subprocess.Popen[bytes]:
        server = a.serve(f"{program} --data-dir {directory}")
        a.wait_until_ready()
        return server

    server = serve("etcd", "/var/lib/etcd")
    a.sh("etcdctl put owner etcd")
    a.run(pages["migrate#from-etcd"][0])
    stop(server)

    server = serve("stoa", "/var/lib/etcd")
    check(a.get("owner") == "etcd", "etcd's data is imported")
    a.sh("etcdctl put owner stoa")
    a.run(pages["recovery#back-up"][0])
    stop(server)

    a.run(pages["migrate#back-to-etcd"][0])
    server = serve("etcd", "/var/lib/etcd-new")
    check(a.get("owner") == "stoa", "etcd serves Stoa's writes")
    stop(server)

    for _ in range(2):
        a.run(pages["migrate#undo-a-migration"][0], DATA_DIR="/var/lib/etcd")
    a.sh("test -e /var/lib/etcd/member.~1~/stoa/SUPERBLOCK")
    serve("etcd", "/var/lib/etcd")
    check(a.get("owner") == "etcd", "etcd serves its data from before the migration")
