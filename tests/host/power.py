"""Power cuts under load. Each boot verifies the last cut, and writes until the next."""

import json
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from itertools import product

from checks import Failure, expect, say, wait_for
from clients import Gateway, Writer
from disk import MKFS, Disk
from guest import Guest, Machine

# The first bytes of the write at which the power fails, and how many requests may still follow.
# Only a checkpoint writes an index or a manifest, and it cannot end while that write is unanswered.
MOMENTS = {
    "at any request": (b"", 100),
    "in a checkpoint's index": (b"STOAINDX", 0),
    "in a checkpoint's manifest": (b"STOAMNFT", 0),
    "soon after a manifest": (b"STOAMNFT", 30),
    "soon after a page": (b"STOAPAGE", 10),
}
# Transactions that each boot acknowledges before it awaits its moment.
WRITES = 200

START = """
cat >/run/profile.toml <<END
name = "power-cuts"
description = "Frequent checkpoints"
[wal]
lanes = "{lanes}"
durable_writes = "{durable_writes}"
group_commit_delay_us = 0
segment_bytes = 33554432
segment_count = 2
checkpoint_bytes = 262144
[runtime]
spin_before_park_us = 0
END
# The election timeout also bounds a request's time.
/mnt/bin/stoa --data-dir /srv/stoa --runtime {runtime} --cores 2 --shards 3 \
    --tuning-profile /run/profile.toml --election-timeout 50000 \
    --log-outputs /run/log,stderr &>/dev/console &
until grep -qs 'ready to serve' /run/log; do kill -0 $!; sleep 0.5; done
grep '"starting"' /run/log
"""


@dataclass
class Settings:
    runtime: str = "uring"
    durable_writes: str = "dsync"
    lanes: str = "device"


class Store:
    """A member's disk and its clients, over many boots."""

    def __init__(self, machine: Machine, file_system: str) -> None:
        self.machine = machine
        self.disk = Disk(file_system)
        self.writers = [Writer(name) for name in "abcd"]

    def acknowledged(self) -> int:
        return sum(writer.acknowledged for writer in self.writers)

    def recover(self, guest: Guest, settings: Settings) -> Gateway:
        started = json.loads(guest.run(START.format_map(vars(settings))))
        expect("the runtime", started["runtime"], settings.runtime)
        expect("the durable writes", started["durable-writes"], settings.durable_writes)
        gateway = Gateway(guest)
        for writer in self.writers:
            writer.verify(gateway)
        return gateway

    def verify(self) -> None:
        with self.disk.boot(self.machine) as guest:
            self.writers[0].write(self.recover(guest, Settings()))

    def write_until_cut(self, settings: Settings, moment: str, is_honest: bool = True) -> None:
        goal = self.acknowledged() + WRITES
        with (
            ThreadPoolExecutor(len(self.writers) + 1) as pool,
            self.disk.boot(self.machine) as guest,
        ):
            gateway = self.recover(guest, settings)
            self.disk.is_honest = is_honest
            gateways = [Gateway(guest) for _ in self.writers]
            jobs = [pool.submit(write, *both) for both in zip(self.writers, gateways)]

            def has_ended() -> bool:
                return self.disk.has_failed or any(job.done() for job in jobs)

            wait_for("the writes", lambda: self.acknowledged() >= goal or has_ended())
            gateway.call("kv/compaction", revision=max(it.revision for it in self.writers))
            self.disk.fails_at = trigger(*MOMENTS[moment])
            # This checkpoint rewrites pages and whole indexes, while the others append.
            extra = [pool.submit(defragment, gateway)] if random.random() < 0.5 else []
            wait_for(f"the moment {moment}", has_ended)
            # Whatever is acknowledged without a disk counts too.
            guest.run("sleep 0.2")
        for job in jobs + extra:
            job.result()
        if not self.disk.has_failed:
            raise Failure("a client was disconnected before the cut")


def write(writer: Writer, gateway: Gateway) -> None:
    with suppress(OSError, HTTPException):
        while True:
            writer.write(gateway)


def defragment(gateway: Gateway) -> None:
    with suppress(OSError, HTTPException):
        gateway.call("maintenance/defragment")


def trigger(magic: bytes, later_max: int) -> Callable[[bytes], bool]:
    is_seen, left = False, random.randint(0, later_max)

    def fails_at(data: bytes) -> bool:
        nonlocal is_seen, left
        is_seen = is_seen or data.startswith(magic)
        left -= is_seen
        return left < 0

    return fails_at


def cuts(machine: Machine) -> None:
    """Every runtime and way of writing meets every moment, and both file systems."""
    plan = list(product(["uring", "glommio", "epoll"], ["dsync", "write_sync"], MOMENTS))
    for first, file_system in enumerate(MKFS):
        store = Store(machine, file_system)
        try:
            for number, (runtime, durable_writes, moment) in enumerate(plan[first :: len(MKFS)]):
                lanes, before = random.choice(["core", "device"]), store.acknowledged()
                store.write_until_cut(Settings(runtime, durable_writes, lanes), moment)
                # Every third cut tears and reorders the cached writes.
                lost = store.disk.lose_cache(0.5 if number % 3 == 2 else 1)
                expect("the cut dropped something", lost > 0, True)
                say(
                    f"{file_system}, {runtime}, {durable_writes}, WAL per {lanes}, {moment}: "
                    f"{store.acknowledged() - before} acknowledged, "
                    f"{store.disk.fua_writes} FUA writes, {lost} bytes dropped"
                )
            store.verify()
        except Failure:
            (machine.logs / "disk.img").write_bytes(store.disk.durable)
            raise
        say(f"{file_system}: none of {store.acknowledged()} acknowledged transactions is lost")
