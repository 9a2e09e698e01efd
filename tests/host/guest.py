"""An emulated Debian machine without a network card. Its root disk forgets all changes."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from checks import DEADLINE, Failure, expect, wait_for

# Serial ports. Port N is a Unix socket here and /dev/vport0pN there. The agent has the first.
PORTS = range(1, 9)
IDLE_UNITS = ["getty.target", "timers.target", "e2scrub_reap.service", "podman.service"]
IDLE_UNITS += ["podman-auto-update.service", "podman-restart.service", "podman.socket"]


@dataclass
class Machine:
    system: Path  # What make-guest made.
    files: Path  # The image that the guest mounts on /mnt.
    logs: Path

    def command(self, init: str, cpus: int, options: str = "") -> list[str]:
        kernel = "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet mitigations=off nowatchdog"
        kernel += " no_timer_check tsc=reliable cryptomgr.notests systemd.wants=agent.service"
        kernel += f" systemd.default_timeout_start_sec={DEADLINE}"
        kernel += "".join(f" systemd.mask={unit}" for unit in IDLE_UNITS)
        command = ["setpriv", "--pdeathsig=KILL", "qemu-system-x86_64", "-accel", "tcg"]
        command += ["-nodefaults", "-nic", "none", "-display", "none", "-m", "2G"]
        command += ["-cpu", "Westmere,+rdrand", "-smp", str(cpus)]
        command += ["-kernel", f"{self.system}/vmlinuz"]
        command += ["-append", f"{kernel} {options} init=/init -- {init}"]
        command += ["-device", "nvme,serial=guest", "-device", "virtio-serial,max_ports=9"]
        # Two namespaces of one controller keep their order, which two controllers would not.
        for number, image in enumerate([self.system / "root.img", self.files], 1):
            command += ["-drive", f"if=none,id=d{number},format=raw,snapshot=on,file={image}"]
            command += ["-device", f"nvme-ns,drive=d{number},nsid={number},shared=off"]
        return command

    @contextmanager
    def boot(self, init: str, cpus: int = 2) -> Iterator[Guest]:
        """Starts `systemd`, or a `bare` agent. The machine is killed at the end of the block."""
        command = self.command(init, cpus) + ["-serial", f"file:{self.logs}/console"]
        with ExitStack() as stack:
            ports, theirs = {}, []
            for number in PORTS:
                ports[number], other = map(stack.enter_context, socket.socketpair())
                ports[number].settimeout(DEADLINE)
                theirs.append(other)
                command += ["-chardev", f"socket,id=p{number},fd={other.fileno()}"]
                command += ["-device", f"virtserialport,chardev=p{number},nr={number}"]
            descriptors = [other.fileno() for other in theirs]
            qemu = stack.enter_context(subprocess.Popen(command, pass_fds=descriptors))
            stack.callback(qemu.kill)
            for other in theirs:
                other.close()
            guest = Guest(ports)
            try:
                yield guest
            except Failure:
                if init == "systemd":
                    with suppress(Failure, OSError):
                        (self.logs / "journal").write_text(guest.run("journalctl"))
                raise

    def shell(self) -> None:
        """Gives a terminal a root shell, or runs the script on any other standard input."""
        if sys.stdin.isatty():
            options = "systemd.debug_shell=ttyS0 systemd.mask=agent.service"
            subprocess.check_call([*self.command("systemd", 2, options), "-serial", "mon:stdio"])
            return
        with self.boot("systemd") as guest:
            print(guest.run(sys.stdin.read()))


class Guest:
    def __init__(self, ports: dict[int, socket.socket]) -> None:
        self.agent = ports.pop(PORTS[0])
        self.free = ports
        expect("the agent's greeting", self.receive(), "ready")

    def receive(self) -> str:
        message = b""
        while not message.endswith(b"\0"):
            if not (more := self.agent.recv(1 << 16)):
                raise Failure("the guest has stopped")
            message += more
        return message[:-1].decode(errors="replace")

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs a script as root under `set -e`, and returns its status and output."""
        self.agent.sendall(script.encode() + b"\0")
        status, _, output = self.receive().partition(" ")
        return int(status), output

    def run(self, script: str) -> str:
        status, output = self.attempt(script)
        if status != 0:
            raise Failure(f"status {status} from: {script}\n{output}")
        return output

    def expect(self, script: str, wanted: str) -> None:
        expect(script, self.run(script), wanted)

    def wait_for(self, script: str) -> None:
        wait_for(script, lambda: self.attempt(script)[0] == 0, pause=1)

    def reboot(self) -> None:
        self.agent.sendall(b"systemctl reboot; sleep infinity\0")
        expect("the agent's greeting", self.receive(), "ready")

    def connect(self, address: str) -> socket.socket:
        """Returns a socket that leads to an address in the guest, in socat's notation."""
        number, port = self.free.popitem()
        self.run(f"exec 5<>/dev/vport0p{number}; socat -b 131072 FD:5 {address} &>/dev/console &")
        return port
