"""The image under Podman, with its default seccomp profile and with Stoa's."""

from checks import DEADLINE, expect, say
from guest import Machine
from member import expect_keys, put_uses_io_uring, status

OURS = "--security-opt seccomp=/mnt/share/stoa/seccomp.json"
# Podman's options, and whether io_uring must be in use. The first creates the store.
RUNS = {
    "ours": (OURS, True),
    "default": ("", False),
    "ours-glommio": (f"{OURS} --env ETCD_RUNTIME=glommio", True),
    "ours-epoll": (f"{OURS} --env ETCD_RUNTIME=epoll", False),
}


def containers(machine: Machine) -> None:
    with machine.boot("systemd") as guest:
        guest.run("podman load -i /mnt/stoa.oci.tar")
        image = guest.run("podman images --format '{{.Repository}}:{{.Tag}}' localhost/stoa")
        keys = []
        for name, (options, uses_ring) in RUNS.items():
            guest.run(
                f"podman run --detach --name {name} --pull never --network host "
                f"--volume /srv:/var/lib/etcd {options} {image}"
            )
            pid = guest.run("podman inspect --format '{{.State.Pid}}' " + name)
            guest.run(f"until curl -sf 127.0.0.1:2379/readyz; do kill -0 {pid}; sleep 2; done")
            expect("the seccomp mode", status(guest, pid)["Seccomp"], "2")
            expect(f"io_uring in use ({name})", put_uses_io_uring(guest, pid, name), uses_ring)
            keys.append(name)
            expect_keys(guest, *keys)
            guest.run(f"podman exec {name} stoa snapshot save {name}.db; test -s /srv/{name}.db")
            guest.run(f"podman stop --time {DEADLINE} {name}")
            guest.expect("podman inspect --format '{{.State.ExitCode}}' " + name, "0")
            say(f"{name}: serves {'with' if uses_ring else 'without'} io_uring, and stops cleanly")
