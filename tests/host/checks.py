"""How a part of the tier waits, fails and reports."""

import time
from collections.abc import Callable

# Seconds after which anything counts as hung. Emulation on a busy machine is very slow.
DEADLINE = 900


class Failure(Exception):
    """Something is not as promised."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: {found!r}, not {wanted!r}")


def wait_for(what: str, is_done: Callable[[], bool], pause: float = 0.05) -> None:
    end = time.monotonic() + DEADLINE
    while not is_done():
        if time.monotonic() > end:
            raise Failure(f"waited {DEADLINE} s for {what}")
        time.sleep(pause)


def say(text: str) -> None:
    print(f"   {text}", flush=True)
