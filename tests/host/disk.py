"""A disk with a volatile cache, whose power can fail at a chosen request.

The guest's kernel speaks NBD to it over a serial port. No emulated controller is in between to
drop a write's FUA flag, or to turn it into a flush that would also save other writes.
"""

import math
import random
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from mmap import mmap

from checks import Failure, expect
from guest import Guest, Machine

SIZE = 512 << 20
BLOCK = 4096
MKFS = {"ext4": "mkfs.ext4 -q -b 4096 -E lazy_itable_init=0", "xfs": "mkfs.xfs -q"}

READ, WRITE, FLUSH = 0, 1, 3
FUA = 1
HAS_FLUSH_AND_FUA = 0b1101
OPTION_EXPORT_NAME = 1
REQUEST_MAGIC, REPLY_MAGIC = 0x25609513, 0x67446698


class Disk:
    def __init__(self, file_system: str) -> None:
        self.file_system = file_system
        self.is_formatted = False
        self.visible, self.durable = mmap(-1, SIZE), mmap(-1, SIZE)
        self.cached: list[slice] = []
        self.fua_writes = 0
        # If not, it acknowledges flushes and FUA without doing them.
        self.is_honest = True
        # Sees the data of each request at which there is something to lose. If it says so, that
        # request and all later ones get no answer.
        self.fails_at: Callable[[bytes], bool] = lambda _: False
        self.has_failed = False

    @contextmanager
    def boot(self, machine: Machine) -> Iterator[Guest]:
        """Starts a guest with this disk on /srv. Call `lose_cache` before the next start."""
        expect("writes in the cache at the start", len(self.cached), 0)
        self.fails_at, self.has_failed, self.fua_writes = lambda _: False, False, 0
        with machine.boot("bare") as guest:
            port = guest.connect("UNIX-LISTEN:/run/disk").dup()
            server = threading.Thread(target=self.serve, args=[port], daemon=True)
            server.start()
            guest.run("modprobe nbd nbds_max=1")
            guest.wait_for("grep -q /run/disk /proc/net/unix")
            guest.run("nbd-client -unix /run/disk /dev/nbd0 -no-optgo -block-size 512")
            if not self.is_formatted:
                guest.run(f"{MKFS[self.file_system]} /dev/nbd0")
                self.is_formatted = True
            guest.run(f"mount -t {self.file_system} /dev/nbd0 /srv")
            yield guest
        server.join()

    def lose_cache(self, share: float = 1) -> int:
        """Drops this share of the cached blocks at random, and returns how many bytes that was."""
        blocks = [
            slice(max(start, span.start), min(start + BLOCK, span.stop))
            for span in self.cached
            for start in range(span.start - span.start % BLOCK, span.stop, BLOCK)
        ]
        lost = random.sample(blocks, math.ceil(share * len(blocks)))
        for block in lost:
            self.visible[block] = self.durable[block]
        self.flush()
        return sum(block.stop - block.start for block in lost)

    def flush(self) -> None:
        for span in self.cached:
            self.durable[span] = self.visible[span]
        self.cached.clear()

    def serve(self, port: socket.socket) -> None:
        # Replies have a thread of their own, since socat does not read while it writes.
        with port, port.makefile("rb") as stream, ThreadPoolExecutor(1) as replies:

            def read(size: int) -> bytes:
                if len(data := stream.read(size)) < size:
                    raise EOFError
                return data

            with suppress(EOFError, ConnectionError):
                port.sendall(b"NBDMAGICIHAVEOPT\0\1")
                option, size = struct.unpack(">12xII", read(20))
                expect("the NBD option", option, OPTION_EXPORT_NAME)
                read(size)
                port.sendall(struct.pack(">QH124x", SIZE, HAS_FLUSH_AND_FUA))
                while True:
                    magic, flags, kind, cookie, offset, size = struct.unpack(">IHHQQI", read(28))
                    expect("the NBD request's magic", magic, REQUEST_MAGIC)
                    span, data = slice(offset, offset + size), read(size if kind == WRITE else 0)
                    if (data or self.cached) and self.fails_at(data):
                        if kind == WRITE:
                            self.execute(WRITE, 0, span, data)
                        self.has_failed = True
                        return
                    reply = struct.pack(">IIQ", REPLY_MAGIC, 0, cookie)
                    replies.submit(port.sendall, reply + self.execute(kind, flags, span, data))

    def execute(self, kind: int, flags: int, span: slice, data: bytes) -> bytes:
        if kind == READ:
            return self.visible[span]
        if kind == WRITE:
            self.visible[span] = data
            if flags & FUA and self.is_honest:
                self.durable[span] = data
                self.fua_writes += 1
            else:
                self.cached.append(span)
        elif kind != FLUSH:
            raise Failure(f"unexpected NBD request {kind}")
        elif self.is_honest:
            self.flush()
        return b""
