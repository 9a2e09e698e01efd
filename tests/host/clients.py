"""Clients outside the guest, which write to Stoa and remember what it acknowledged."""

import json
import random
from base64 import b64encode
from http.client import HTTPConnection
from typing import Any, NamedTuple

from checks import Failure
from guest import Guest

KEYS = 300


class Loss(Failure):
    """The store is not what its acknowledgements imply."""


class Gateway:
    def __init__(self, guest: Guest) -> None:
        self.http = HTTPConnection("localhost")
        # A closed connection must not be replaced by one to this machine.
        self.http.auto_open = False
        self.http.sock = guest.connect("TCP:127.0.0.1:2379,nodelay")

    def call(self, route: str, **request: object) -> Any:
        self.http.request("POST", f"/v3/{route}", json.dumps(request))
        response = self.http.getresponse()
        if response.status != 200:
            raise Failure(f"{route}: {response.status} {response.read()!r}")
        return json.load(response)


class Pair(NamedTuple):
    value: str
    version: int
    revision: int


class Writer:
    """Changes keys of its own. Each transaction puts two and deletes one, on any shards."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.pairs: dict[str, Pair] = {}
        self.revision = 0
        self.acknowledged = 0
        # The unanswered transaction. An empty value stands for a deletion.
        self.pending: dict[str, str] = {}

    def key(self, suffix: str) -> str:
        return b64encode((self.name + suffix).encode()).decode()

    def write(self, gateway: Gateway) -> None:
        sizes = [random.randint(1, 200), random.randint(1, 2 ** random.randint(6, 15)), 0]
        self.pending = {
            self.key(f"/{number}"): b64encode(random.randbytes(size)).decode()
            for number, size in zip(random.sample(range(KEYS), len(sizes)), sizes)
        }
        operations = [
            {"request_put": {"key": key, "value": value}}
            if value
            else {"request_delete_range": {"key": key}}
            for key, value in self.pending.items()
        ]
        self.apply(int(gateway.call("kv/txn", success=operations)["header"]["revision"]))
        self.acknowledged += 1

    def apply(self, revision: int) -> None:
        if revision <= self.revision:
            raise Loss(f"{self.name}: revision {revision} follows {self.revision}")
        for key, value in self.pending.items():
            before = self.pairs.pop(key, Pair("", 0, 0))
            if value:
                self.pairs[key] = Pair(value, before.version + 1, revision)
        self.revision, self.pending = revision, {}

    def verify(self, gateway: Gateway) -> None:
        """Every acknowledged transaction must be there, and the unanswered one wholly or not."""
        response = gateway.call("kv/range", key=self.key("/"), range_end=self.key("0"))
        found = {
            pair["key"]: Pair(pair["value"], int(pair["version"]), int(pair["mod_revision"]))
            for pair in response.get("kvs", [])
        }
        newest = max((pair.revision for pair in found.values()), default=0)
        if newest > self.revision:
            self.apply(newest)
        self.pending = {}
        if wrong := {key for key, _ in found.items() ^ self.pairs.items()}:
            raise Loss(
                f"{len(wrong)} keys of writer {self.name} differ: revision {self.revision} was "
                f"acknowledged, and its newest in the store is {newest}"
            )
