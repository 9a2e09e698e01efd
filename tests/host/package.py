"""The Debian package under systemd: installed anew, and as an upgrade of the released one."""

from checks import expect, say
from guest import Guest, Machine
from member import ETCDCTL, expect_keys, put, put_uses_io_uring, status

CHECK = "/usr/share/stoa/host/check"
# With fewer, the host settings leave Stoa all CPUs.
CPUS = 8
INSTALL = "dpkg --force-confold -i /mnt/stoa.deb"
START_BACKUP = """
(umask 077; echo STOA_BACKUP_LISTEN_METRICS=127.0.0.1:2382 >/etc/default/stoa-backup)
systemctl enable --now stoa-backup
"""
RESTORE = """
stoa backup verify /var/lib/stoa-backup
stoa backup restore /var/lib/stoa-backup --data-dir /srv/restored
systemd-run --unit restored --service-type notify stoa --data-dir /srv/restored --cores 1 \
    --listen-client-urls http://127.0.0.1:3379 --advertise-client-urls http://127.0.0.1:3379 \
    --listen-peer-urls http://127.0.0.1:3380
"""


def install(machine: Machine) -> None:
    with machine.boot("systemd", CPUS) as guest:
        guest.run(INSTALL)
        guest.expect("systemctl show -P ActiveState stoa", "inactive")
        guest.run("systemctl enable --now stoa")
        expect("io_uring in use", put_uses_io_uring(guest, pid(guest), "first"), True)
        guest.run(START_BACKUP)
        wait_for_backup(guest)
        expect_sandboxes(guest)
        say("the server and the backup run in their sandboxes, the server with io_uring")

        for runtime in "glommio", "epoll":
            guest.run(f"systemctl set-environment ETCD_RUNTIME={runtime}; systemctl restart stoa")
            uses_ring = put_uses_io_uring(guest, pid(guest), runtime)
            expect(f"io_uring in use by {runtime}", uses_ring, runtime != "epoll")
        guest.run(f"kill -KILL {pid(guest)}")
        guest.wait_for("[ $(systemctl show -P NRestarts stoa) = 1 ] && systemctl is-active stoa")
        say("the other runtimes work there too, and a killed server is restarted")

        expect("the check of an untuned host", guest.attempt(CHECK)[0], 1)
        guest.run(f"{CHECK} --irq-cpus 4-7 --apply --yes")
        reboot(guest, cpus="0-3")
        expect_everywhere(guest, "first", "glommio", "epoll", "rebooted")

        guest.run("dpkg --purge stoa; test -d /var/lib/stoa/member")
        expect("processes after a purge", guest.attempt("pgrep -u stoa"), (1, ""))
        say("a purge stops both units and keeps the data")


def upgrade(machine: Machine) -> None:
    with machine.boot("systemd", CPUS) as guest:
        guest.run("dpkg -i /mnt/released.deb; echo ETCD_NAME=edited >>/etc/default/stoa")
        guest.run(f"{CHECK} --irq-cpus 2-7 --apply --yes")
        guest.run("systemctl daemon-reload; systemctl enable --now stoa-host stoa")
        guest.run(START_BACKUP)
        put(guest, "old")
        wait_for_backup(guest)

        version = "dpkg-query -Wf '${Version}' stoa"
        old, running = guest.run(version), pid(guest)
        guest.run(INSTALL)
        new = guest.run(version)
        guest.run(f"dpkg --compare-versions {old} lt {new}")
        expect("the server's process after the upgrade", pid(guest), running)
        put(guest, "unpacked")
        guest.run("systemctl restart stoa stoa-backup")
        guest.run(f"test /proc/{pid(guest)}/exe -ef /usr/bin/stoa")
        guest.run(f"grep -zx ETCD_NAME=edited /proc/{pid(guest)}/environ")
        put(guest, "new")
        say(f"{old} serves until its restart, and then {new} with the same settings")

        guest.run(f"{CHECK} --apply --yes")
        reboot(guest, cpus="0-1")
        expect_everywhere(guest, "old", "unpacked", "new", "rebooted")


def pid(guest: Guest, unit: str = "stoa") -> str:
    return guest.run(f"systemctl show -P MainPID {unit}")


def expect_sandboxes(guest: Guest) -> None:
    for unit, other in ("stoa", "stoa-backup"), ("stoa-backup", "stoa"):
        process = pid(guest, unit)
        found = status(guest, process)
        for name, wanted in {"Seccomp": "2", "NoNewPrivs": "1", "CapBnd": "0" * 16}.items():
            expect(f"{name} of {unit}", found[name], wanted)
        guest.expect(f"ps -o user= {process}", "stoa")
        root = f"/proc/{process}/root"
        guest.run(f"test -w {root}/var/lib/{unit}; test ! -w {root}/etc; test ! -w {root}/usr")
        guest.run(f"test ! -e {root}/dev/nvme0n1")
        guest.expect(f"ls {root}/var/lib/{other}", "")


def reboot(guest: Guest, cpus: str) -> None:
    guest.reboot()
    guest.expect("systemctl is-active stoa-host stoa stoa-backup", "active\nactive\nactive")
    guest.expect("systemctl show -P NRestarts stoa", "0")
    guest.run(CHECK)
    guest.expect("sysctl -n vm.swappiness", "1")
    guest.expect("cat /sys/kernel/mm/transparent_hugepage/enabled", "always [madvise] never")
    expect("the server's CPUs", status(guest, pid(guest))["Cpus_allowed_list"], cpus)
    expect("io_uring in use", put_uses_io_uring(guest, pid(guest), "rebooted"), True)
    expect_sandboxes(guest)
    say("after a reboot all units run, and the host settings are in force")


def wait_for_backup(guest: Guest) -> None:
    revision = guest.run(f"{ETCDCTL} get any -w fields | grep '^.Revision'").split()[-1]
    metric = f"stoa_backup_archived_revision {revision}"
    guest.wait_for(f"curl -s http://127.0.0.1:2382/metrics | grep -x '{metric}'")


def expect_everywhere(guest: Guest, *keys: str) -> None:
    expect_keys(guest, *keys)
    wait_for_backup(guest)
    guest.run(RESTORE)
    expect_keys(guest, *keys, port=3379)
    guest.run("systemctl stop restored")
    say("the server has every key, and so has a restore of the unit's backup")
