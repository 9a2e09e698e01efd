"""Shows that the power cuts lose what they should, and that a loss is noticed."""

import socket
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

from checks import Failure, expect, say, wait_for
from clients import Loss
from disk import Disk
from guest import Guest, Machine
from power import Settings, Store

EXIT_LOST = 4
RECORDS = 100
LOADGEN = "/mnt/bin/stoa-loadgen disk {} --dir /srv --observer 127.0.0.1:7000"

# On XFS, a direct overwrite with O_DSYNC is one write with FUA.
FOUR_WRITES = """
put() { echo "$1" | dd of=/srv/file bs=4096 conv=sync,notrunc status=none "${@:2}"; }
head -c 16384 /dev/zero >/srv/file
sync
put flushed seek=0 oflag=direct conv=fsync
put before seek=1 oflag=direct
put forced seek=2 oflag=direct,dsync
put after seek=3 oflag=direct
"""


def controls(machine: Machine, loadgen: Path) -> None:
    only_durable_writes_last(machine)
    ignored_flushes_are_noticed(machine)
    command = [str(loadgen), "disk", "power-cut-observer", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as observer:
        try:
            assert observer.stdout
            port = int(observer.stdout.readline().split(";")[0].rpartition(":")[2])
            for is_honest in True, False:
                loadgen_judges(machine, port, is_honest)
        finally:
            observer.kill()


def only_durable_writes_last(machine: Machine) -> None:
    disk = Disk("xfs")
    with disk.boot(machine) as guest:
        # The file system must not flush by itself meanwhile.
        guest.run("sysctl fs.xfs.xfssyncd_centisecs=720000; umount /srv; mount /dev/nbd0 /srv")
        guest.run(FOUR_WRITES)
    disk.lose_cache()
    with disk.boot(machine) as guest:
        guest.expect(r"tr -d '\0' </srv/file", "flushed\nforced")
    say("a flushed write and one with FUA last; those just before and after the latter do not")


def ignored_flushes_are_noticed(machine: Machine) -> None:
    store = Store(machine, "ext4")
    store.write_until_cut(Settings(), "at any request", is_honest=False)
    store.disk.lose_cache()
    try:
        store.verify()
    except Loss as loss:
        say(f"flushes ignored: {loss}")
    else:
        raise Failure("no loss was noticed although flushes were ignored")


def loadgen_judges(machine: Machine, observer_port: int, is_honest: bool) -> None:
    disk = Disk("ext4")
    with disk.boot(machine) as guest:
        messages = relay(guest, observer_port)
        guest.run(LOADGEN.format("power-cut --size 8MiB") + " &>/dev/console &")
        wait_for("the first records", lambda: len(messages) > RECORDS)
        disk.is_honest = is_honest
        goal = len(messages) + RECORDS
        wait_for("more records", lambda: len(messages) > goal)
    disk.lose_cache()
    with disk.boot(machine) as guest:
        relay(guest, observer_port)
        status, verdict = guest.attempt(LOADGEN.format("power-cut-verify"))
    expect(f"the status of {verdict!r}", status, 0 if is_honest else EXIT_LOST)
    say(f"flushes {'honoured' if is_honest else 'ignored'}: power-cut-verify: {verdict}")


def relay(guest: Guest, observer_port: int) -> list[bytes]:
    """Lets the guest reach the observer. Returns the growing list of the answered messages."""
    inside = guest.connect("TCP-LISTEN:7000,nodelay").makefile("rwb", buffering=0)
    guest.wait_for("ss -ltn | grep :7000")
    messages: list[bytes] = []

    def copy() -> None:
        observer = socket.create_connection(("127.0.0.1", observer_port))
        with inside, observer, observer.makefile("rb") as answers, suppress(ConnectionError):
            for message in inside:
                observer.sendall(message)
                inside.write(answers.readline())
                messages.append(message)

    threading.Thread(target=copy, daemon=True).start()
    return messages
