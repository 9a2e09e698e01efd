"""What an operator does with the page on backups."""

import subprocess
import time

from hosts import Host, check, ran, wait
from scenarios import Pages, configured, covers, on_all, start
from stand_ins import REPOSITORY, assignments


def enable_service(host: Host) -> subprocess.Popen[bytes]:
    """Does what `systemctl enable --now stoa-backup` would, without the sandbox."""
    unit = assignments(REPOSITORY / "tuning/host/stoa-backup.service")
    user, settings = unit["User"], unit["EnvironmentFile"].lstrip("-")
    host.sh(f"install -d -o {user} /var/lib/{unit['StateDirectory']}")
    as_user = f"setpriv --reuid {user} --regid {user} --clear-groups"
    return host.serve(f"env $(cat {settings}) {as_user} {unit['ExecStart']}")


def catch_up(host: Host) -> None:
    name, now = "stoa_backup_archived_timestamp_seconds", time.time()
    read = f"curl -fsS http://127.0.0.1:2382/metrics | grep ^{name}"
    wait("the backup has caught up", lambda: float(host.sh(read).split()[1]) > now)


def lose_and_fetch(pages: Pages, host: Host, service: subprocess.Popen[bytes]) -> None:
    """Copies the running backup off-site, loses it, and fetches it again."""
    create, copy = pages["backup#copy-it-off-site"]
    (fetch,) = pages["backup#lost-site"]
    host.sh("mkdir -p /etc/cron.hourly")
    host.run(create, OFF_SITE=f"{host.home}/off-site")
    for _ in range(2):
        host.run(copy)
    copies = host.sh(". /etc/default/stoa-restic; restic snapshots --json | jq length")
    check(copies == "2\n", "no copy displaces a recent one")
    check(host.attempt("grep -r STOACHNG off-site").returncode == 1, "the copy is not readable")
    service.terminate()
    service.wait()
    restore = next(it for it in fetch.commands() if "restic restore" in it)
    restore = f". /etc/default/stoa-restic; {restore}"
    check(host.attempt(restore).returncode != 0, "surviving files are not overwritten")
    host.sh("rm -r /var/lib/stoa-backup/* .cache/restic")
    check(host.attempt("/etc/cron.hourly/stoa-restic").returncode != 0, "an empty backup fails")
    check("are intact" in host.run(fetch), "the fetched backup verifies")


@covers(
    "backup#run-the-backup",
    "backup#check-it",
    "backup#copy-it-off-site",
    "backup#lost-site",
    "backup#restore-a-revision-or-moment",
    "backup#save-a-single-snapshot",
)
def continuous_backup(pages: Pages) -> None:
    hosts = configured(pages, "abc")
    start(pages, hosts)
    a = hosts[0]
    (set_up,) = pages["backup#run-the-backup"]
    *configure, enable = set_up.commands()
    check(enable == "systemctl enable --now stoa-backup\n", "the page starts the service")
    a.sh("".join(configure))
    service = enable_service(a)
    ran.add(set_up)
    catch_up(a)
    a.sh("etcdctl put later value")
    lease = a.sh("etcdctl lease grant 9000").split()[1]
    a.sh(f"etcdctl put leased value --lease {lease}")
    catch_up(a)
    moment = a.sh("date -Ins").strip()
    catch_up(a)
    a.sh("etcdctl del --prefix ''")
    report = a.run(pages["backup#check-it"][0])
    check("timeline 1: revisions" in report and "are intact" in report, report)

    (running,), (stopped,) = pages["recovery#back-up"], pages["backup#save-a-single-snapshot"]
    revision = "stoa snapshot status saved.db | cut -d, -f2; rm saved.db"
    a.run(running)
    saved = a.sh(revision)
    for host in hosts:
        host.crash()
    a.sh("mount --bind -o ro /var/lib/stoa /var/lib/stoa")
    a.run(stopped)
    a.sh("umount /var/lib/stoa")
    check(a.sh(revision) == saved, "both snapshots have the last revision")

    lose_and_fetch(pages, a, service)
    save, look = pages["backup#restore-a-revision-or-moment"]
    a.run(save, MOMENT=moment)
    failed = [a.attempt(command, MOMENT=moment).returncode != 0 for command in save.commands()]
    check(all(failed), "the data of an earlier restore is not saved again")
    a.serve(look)
    end_lease = f"etcdctl --endpoints 127.0.0.1:12379 lease revoke {lease}"
    wait("the old data is served", lambda: a.attempt(end_lease).returncode == 0)
    for host in hosts[1:]:
        host.sh(f"cp {a.home}/saved.db .")
    for block in [pages["recovery#set-data-aside"][0], *pages["recovery#restore-from-a-snapshot"]]:
        on_all(hosts, block)
    check(a.get("kept") == a.get("later") == "value", "the deleted keys are back")
    check(a.get("leased") == "value", "the look at the old data has not changed it")
    enable_service(a)
    catch_up(a)
    check("timeline 2" in a.run(pages["backup#check-it"][0]), "the backup goes on")
