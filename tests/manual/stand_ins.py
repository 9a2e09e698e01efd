"""The only programs of the pages that are not the real ones: `stand_ins.py PROGRAM ARGUMENT...`.

- `systemctl` starts and stops the installed unit's process with the unit's user, state directory
  and environment file, and waits for its notification. It applies no sandbox and restarts nothing.
- `cargo build` and `cargo run` use the binaries under test. `cargo test` is not run, but has to
  be the command that CI runs.

`sudo` just runs its arguments (hosts.py), since the caller is root.
"""

import ctypes
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from pathlib import Path
from string import Template

ROOT = Path("/run/manual")
REPOSITORY = ROOT / "repository"
BUILT = ROOT / "built"
UNITS = [Path(prefix, "systemd/system") for prefix in ["/etc", "/usr/local/lib", "/usr/lib"]]
# In the host's home directory.
PID_FILE = "stoa.pid"
LOG_FILE = "server.log"

# For every server: little CPU, and no election because the machine is busy.
SERVER_SETTINGS = {
    "ETCD_CORES": "1",
    "ETCD_BCRYPT_COST": "4",
    "ETCD_HEARTBEAT_INTERVAL": "250",
    "ETCD_ELECTION_TIMEOUT": "5000",
}


def assignments(file: Path) -> dict[str, str]:
    """Reads `NAME=value` lines as systemd does: the last one wins, and quotes are dropped."""
    lines = file.read_text().splitlines() if file.exists() else []
    pairs = (line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
    return {name: value.strip('"') for name, value in pairs}


def pidfd_open(pid: int) -> int:
    """As `os.pidfd_open`, which a Python that was built for an old C library lacks."""
    call_number = 434
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(call_number, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def running(home: Path) -> int | None:
    """Returns a descriptor for the service's process, unless that has exited."""
    try:
        process = pidfd_open(int((home / PID_FILE).read_text()))
    except FileNotFoundError, ProcessLookupError:
        return None
    if select.select([process], [], [], 0)[0]:
        os.close(process)
        return None
    return process


def stop(home: Path, how: signal.Signals = signal.SIGTERM) -> None:
    if (process := running(home)) is not None:
        os.kill(int((home / PID_FILE).read_text()), how)
        select.select([process], [], [], 180)
        os.close(process)
    (home / PID_FILE).unlink(missing_ok=True)


def start(home: Path) -> None:
    if running(home) is not None:
        return
    unit = next(filter(None, (assignments(directory / "stoa.service") for directory in UNITS)))
    user, state = unit["User"], Path("/var/lib", unit["StateDirectory"])
    state.mkdir(exist_ok=True)
    shutil.chown(state, user, user)
    state.chmod(int(unit["StateDirectoryMode"], 8))
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind("\0notify")
    notifications.settimeout(0.2)
    settings = dict(pair.split("=", 1) for pair in unit.get("Environment", "").split())
    settings["STATE_DIRECTORY"] = str(state)
    settings |= assignments(Path(unit["EnvironmentFile"].lstrip("-")))
    with (home / LOG_FILE).open("a") as log:
        server = subprocess.Popen(
            shlex.split(Template(unit["ExecStart"]).substitute(settings)),
            env={**SERVER_SETTINGS, **settings, "NOTIFY_SOCKET": "@notify"},
            cwd=unit.get("WorkingDirectory", "/"),
            user=user,
            group=user,
            extra_groups=[],
            umask=int(unit["UMask"], 8),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    (home / PID_FILE).write_text(str(server.pid))
    # The caller has the deadline.
    while server.poll() is None:
        try:
            if b"READY=1" in notifications.recv(4096):
                return
        except TimeoutError:
            pass
    sys.exit(f"stoa.service exited with code {server.returncode}")


def binary_of(package: str | None) -> Path:
    """Returns the binary of a package of the workspace, or of its default member."""
    workspace = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]
    for member in workspace["members" if package else "default-members"]:
        manifest = tomllib.loads((REPOSITORY / member / "Cargo.toml").read_text())
        if package in (None, manifest["package"]["name"]):
            return BUILT / str(manifest["bin"][0]["name"])
    sys.exit(f"the workspace has no package {package}")


def main() -> None:
    home = Path.home()
    match sys.argv[1:]:
        case ["systemctl", "start", "stoa"] | ["systemctl", "enable", "--now", "stoa"]:
            start(home)
        case ["systemctl", "stop", *_, "stoa" | "stoa.service"]:
            stop(home)
        case ["systemctl", "restart", "stoa"]:
            stop(home)
            start(home)
        case ["systemctl", "daemon-reload"]:
            pass  # Every start reads the unit.
        case ["cargo", "build", "--release", "--bin", name] if name == binary_of(None).name:
            Path("target/release").mkdir(parents=True)
            Path("target/release", name).symlink_to(BUILT / name)
        case ["cargo", "build", "--release", "-p", server, "-p", load_generator]:
            Path("target/release").mkdir(parents=True)
            for binary in [binary_of(server), binary_of(load_generator)]:
                Path("target/release", binary.name).symlink_to(binary)
        case ["cargo", "run"]:
            os.execv(binary_of(None), ["stoa"])
        case ["cargo", "test", *_]:
            command_line = " ".join(sys.argv[1:])
            lines = (REPOSITORY / ".ci/steps").read_text().splitlines()
            if not any(f"{command_line} " in line.split("#")[0] + " " for line in lines):
                sys.exit(f"CI does not run `{command_line}`")
        case other:
            sys.exit(f"no stand-in for `{shlex.join(other)}`")


if __name__ == "__main__":
    main()
