"""Hosts on one bridge, each with its own network, /etc, /usr/local/bin and /var/lib.

The caller must be in network, mount and PID namespaces of its own: nothing here is undone.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import stand_ins
from pages import Block, in_ordinary_shell
from stand_ins import BUILT, LOG_FILE, REPOSITORY, ROOT, SERVER_SETTINGS

DEADLINE = 180
PASSWORD = "secret"
TOOLS = ROOT / "tools"
PROFILE = "/etc/profile.d/etcdctl.sh"
LOGIN = f"cd; [ ! -e {PROFILE} ] || . {PROFILE}\n"

# etcd's errors after which an operator repeats a command, as on a stalled machine.
TRANSIENT = re.compile(
    "unhealthy cluster|request timed out|leader changed|no leader|context deadline exceeded"
    "|not enough started members"
)
# etcd's errors for a repeated command whose first attempt had taken effect after all.
ALREADY_DONE = re.compile("already exists|member not found|has been compacted")

# The blocks that have been run.
ran: set[Block] = set()


class Failure(Exception):
    """A command failed, or its effect is not the one that the page promises."""


def check(holds: object, what: str) -> None:
    if not holds:
        raise Failure(f"expected: {what}")


def wait(what: str, condition: Callable[[], object]) -> None:
    """Waits until `condition` is true without a failed command."""
    end, last = time.monotonic() + DEADLINE, ""
    while time.monotonic() < end:
        try:
            if condition():
                return
        except Failure as failure:
            last = str(failure)
        time.sleep(0.5)
    raise Failure(f"waited {DEADLINE} s until {what}\n{last}")


def system(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True, timeout=DEADLINE)


def prepare(repository: Path, binaries: dict[str, Path], tools: dict[str, Path]) -> None:
    """Creates the bridge, and puts what the hosts share under /run, which is private from here."""
    system(f"mount -t tmpfs -o mode=755 run /run; mkdir -p {REPOSITORY} {BUILT} {TOOLS}")
    system(f"mount --bind -o ro {shlex.quote(str(repository))} {REPOSITORY}")
    for directory, files in [(BUILT, binaries), (TOOLS, tools)]:
        for name, file in files.items():
            (directory / name).touch()
            system(f"mount --bind -o ro {shlex.quote(str(file))} {directory / name}")
    python = f"{shlex.quote(sys.executable)} -IS {REPOSITORY}/tests/manual/stand_ins.py"
    programs = {"cargo": f"{python} cargo", "systemctl": f"{python} systemctl", "sudo": "env"}
    for name, program in programs.items():
        (TOOLS / name).write_text(f'#!/bin/sh\nexec {program} "$@"\n')
        (TOOLS / name).chmod(0o755)
    system("ip link add switch type bridge; ip link set switch up")


class Host:
    """A host with a root shell: `a` at 10.0.0.1, `b` at 10.0.0.2 and so on."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.ip = f"10.0.0.{ord(name) - ord('a') + 1}"
        self.home = ROOT / "hosts" / name
        self.home.mkdir(parents=True)
        (self.home / "tuning").symlink_to(REPOSITORY / "tuning")
        self.variables = {
            "PATH": f"{TOOLS}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(self.home),
            "NAME": name,
            "IP": self.ip,
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
            "ETCDCTL_KEEPALIVE_TIME": "60s",
            "ETCDCTL_KEEPALIVE_TIMEOUT": "60s",
        }
        self.holder = subprocess.Popen(["unshare", "--net", "--mount", "sleep", "infinity"])
        program = Path(f"/proc/{self.holder.pid}/comm")
        wait("the host has its namespaces", lambda: program.read_text() == "sleep\n")
        system(
            f"ip link add to-{name} type veth peer name eth0 netns {self.holder.pid};"
            f"ip link set to-{name} master switch up"
        )
        # On a small volume, the WAL and the reserve are small too.
        self.sh(f"""
            ip link set lo up; ip link set eth0 up; ip address add $IP/24 dev eth0
            for directory in /etc /usr/local/bin; do
                layer={ROOT}/layers/$NAME$directory; mkdir -p $layer/upper $layer/work
                mount -t overlay -o lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work \\
                    overlay $directory
            done
            rm -rf /etc/hosts /etc/default/stoa /etc/stoa {PROFILE}
            echo 127.0.0.1 localhost > /etc/hosts
            mount -t tmpfs -o mode=755 lib /var/lib
            mkdir /var/lib/stoa; mount -t tmpfs -o size=128m data /var/lib/stoa
        """)

    def file(self, path: str) -> Path:
        """Returns where this process finds the host's file at an absolute path."""
        return Path(f"/proc/{self.holder.pid}/root{path}")

    def shell(self, script: str | Block) -> list[str]:
        enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--mount"]
        if isinstance(script, str):
            return [*enter, "bash", "-euo", "pipefail", "-c", LOGIN + script]
        unasked = " ".join({"NAME", "IP"} - script.inputs())
        return [*enter, *in_ordinary_shell(f"{LOGIN}unset {unasked}\n{script.text}")]

    def attempt(self, script: str | Block, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a script once, at a terminal on which every prompt is answered with PASSWORD."""
        keyboard, terminal = os.openpty()
        os.write(keyboard, f"{PASSWORD}\n".encode() * 4)
        try:
            return subprocess.run(
                self.shell(script),
                env=self.variables | variables,
                stdin=terminal,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=DEADLINE,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise Failure(f"on {self.name}, no end after {DEADLINE} s:\n{script}") from None
        finally:
            os.close(keyboard)
            os.close(terminal)

    def sh(self, script: str | Block, **variables: str) -> str:
        """Runs a script that has to succeed, and returns its output."""
        end, repeated = time.monotonic() + DEADLINE, False
        while True:
            done = self.attempt(script, **variables)
            if done.returncode == 0 or (repeated and ALREADY_DONE.search(done.stderr)):
                return done.stdout
            if not TRANSIENT.search(done.stderr) or time.monotonic() > end:
                output = done.stdout + done.stderr
                raise Failure(f"on {self.name}, exit code {done.returncode}:\n{script}\n{output}")
            repeated = True
            time.sleep(1)

    def run(self, block: Block, **variables: str) -> str:
        """Runs a page's commands one by one, with the variables that the page has a reader set."""
        print(f"{self.name}: {block.place}", flush=True)
        ran.add(block)
        output, settings = "", ""
        for command in block.commands():
            try:
                output += self.sh(Block(block.place, settings + command), **variables)
            except Failure as failure:
                raise Failure(f"{block.place}: {failure}") from None
            if command.startswith(("export ", ". ")) and "&&" not in command:
                settings += command
        return output

    def serve(self, command: Block | str) -> subprocess.Popen[bytes]:
        """Starts a command that stays in the foreground, as in another terminal."""
        if isinstance(command, Block):
            ran.add(command)
            *settings, last = command.commands()
            command = Block(command.place, f"{''.join(settings)}exec {last}")
        else:
            command = f"exec {command}"
        with (self.home / LOG_FILE).open("a") as log:
            return subprocess.Popen(
                self.shell(command),
                env=self.variables | SERVER_SETTINGS,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def put(self, key: str, value: bytes) -> bool:
        """Tries once to write a key, and tells whether that succeeded."""
        with tempfile.NamedTemporaryFile(dir=self.home) as file:
            file.write(value)
            file.flush()
            return self.attempt(f"etcdctl put {key} < {file.name}").returncode == 0

    def get(self, key: str) -> str:
        return self.sh(f"etcdctl get --print-value-only {key}").strip()

    def page(self, path: str) -> str:
        """Fetches one of the server's HTTP pages, with the client's certificate if there is one."""
        if not self.file(PROFILE).exists():
            return self.sh(f"curl -fsS http://127.0.0.1:2379{path}")
        files = "--cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY"
        return self.sh(f"curl -fsS {files} https://127.0.0.1:2379{path}")

    def wait_until_ready(self) -> None:
        wait(f"{self.name} is ready", lambda: self.page("/readyz"))

    def crash(self) -> None:
        stand_ins.stop(self.home, signal.SIGKILL)
