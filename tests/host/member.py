"""Observes a Stoa process in the guest, as a client and through the kernel."""

import re

from checks import DEADLINE
from guest import Guest

ETCDCTL = f"etcdctl --dial-timeout {DEADLINE}s --command-timeout {DEADLINE}s"


def put(guest: Guest, key: str) -> None:
    guest.expect(f"{ETCDCTL} put {key} {key}", "OK")


def expect_keys(guest: Guest, *keys: str, port: int = 2379) -> None:
    get = f"{ETCDCTL} --endpoints 127.0.0.1:{port} get --prefix '' --print-value-only"
    guest.expect(get, "\n".join(sorted(keys)))


def status(guest: Guest, pid: str) -> dict[str, str]:
    return dict(re.findall(r"(\w+):\t(.*)", guest.run(f"cat /proc/{pid}/status")))


def put_uses_io_uring(guest: Guest, pid: str, key: str) -> bool:
    def completions() -> int:
        # A descriptor may be closed meanwhile.
        descriptors = guest.attempt(f"cat /proc/{pid}/fdinfo/*")[1]
        return sum(map(int, re.findall(r"^CqTail:\s*(\d+)", descriptors, re.MULTILINE)))

    before = completions()
    put(guest, key)
    return completions() > before
