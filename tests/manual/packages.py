"""Installs what tuning/package/build has put in the directory that STOA_PACKAGES names."""

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

from hosts import DEADLINE, Host, check, ran, system, wait
from scenarios import Pages, covers, installed, stop
from stand_ins import REPOSITORY, ROOT

PACKAGES = ROOT / "packages"
SECCOMP = REPOSITORY / "tuning/package/seccomp.json"
# Of /etc/default/stoa in 0.1.0. With another, dpkg would stop to ask everyone who has edited it.
SETTINGS_MD5 = "e99bcf37b6528e9ce4cec0d457b23955"
# Every container engine provides these.
ENGINE_MOUNTS = ["/proc", "/sys", "/dev/random", "/dev/urandom", "/etc/hosts", "/etc/resolv.conf"]


def share(source: str, place: Path) -> None:
    """Shows a directory to the hosts that are created afterwards."""
    place.mkdir()
    system(f"mount --bind -o ro {shlex.quote(source)} {place}")


def host_for_packages() -> Host:
    """Returns a host with the packages and no checkout, on which dpkg changes nothing outside."""
    share(os.environ["STOA_PACKAGES"], PACKAGES)
    share("/var/lib/dpkg", ROOT / "dpkg")
    host = Host("a")
    host.sh(f"""
        rm tuning; ln -s {PACKAGES}/* .; sha256sum --check SHA256SUMS
        overlay() {{
            layer=$(mktemp -d -p {ROOT}); mkdir -p $layer/upper $layer/work $2
            mount -t overlay -o lowerdir=$1,upperdir=$layer/upper,workdir=$layer/work overlay $2
        }}
        overlay /usr /usr; overlay {ROOT}/dpkg /var/lib/dpkg
        for directory in /usr/local/{{bin,share}} /var/log /var/cache; do
            mount -t tmpfs -o mode=755 empty $directory
        done
        # Minimal systems tell dpkg to leave out manual pages, and to leave services alone.
        rm -f /etc/dpkg/dpkg.cfg.d/* /usr/sbin/policy-rc.d
    """)
    return host


def check_installation(host: Host, prefix: str) -> None:
    commit = (REPOSITORY / "server/commit/archived").read_text()
    if commit.startswith("$"):
        commit = host.attempt(f"git --git-dir {REPOSITORY}/.git rev-parse HEAD").stdout or "unknown"
    for program in ["stoa", "stoa-loadgen"]:
        check(commit[:12] in host.sh(f"{prefix}/bin/{program} --version"), "the commit is named")
    for words, flag in [
        ("stoa", "--listen-client-urls"),
        ("stoa snapshot restore", "--bump-revision"),
        ("stoa gateway start", "--listen-addr"),
        ("stoa backup run", "--retention"),
        ("stoa-loadgen disk", "--duration"),
    ]:
        page = host.sh(f"zcat {prefix}/share/man/man1/{words.replace(' ', '-')}.1.gz")
        check(flag in page.replace("\\", ""), f"the page of {words} has {flag}")
        program, *_ = typed = words.split()
        offered = host.sh(f"""
            set +eu; . {prefix}/share/bash-completion/completions/{program}
            COMP_WORDS=({words} {flag[:-1]}) COMP_CWORD={len(typed)}
            $(complete -p {program} | sed 's/.*-F //') {flag[:-1]} {typed[-1]}; echo $COMPREPLY
        """)
        check(offered.strip() == flag, f"bash completes {words} {flag}: {offered}")
    units = host.sh(f"cat {prefix}/share/stoa/host/*.service")
    check(units.count(f"={prefix}/bin/stoa ") == 2, f"the sample units run this stoa: {units}")
    notices = host.sh(f"zcat {prefix}/share/doc/stoa/THIRD-PARTY.gz")
    check("==== rustls v" in notices, "the libraries' licences are installed")
    host.sh(f"ls {prefix}/share/stoa/monitoring/{{alerts.yml,dashboard.json}}")
    host.sh(f"ls {prefix}/share/stoa/{{seccomp.json,etcd-seccomp.yaml}}")
    host.sh(f"systemd-analyze verify --man=no {prefix}/lib/systemd/system/stoa*.service")


@covers("install#build-the-packages", "install#debian-package")
def debian_package(pages: Pages) -> None:
    (build,), (install,) = pages["install#build-the-packages"], pages["install#debian-package"]
    check(build.text == "tuning/package/build\n", "the caller has run the page's command")
    ran.add(build)
    host = host_for_packages()
    # Tells the package's scripts that systemd runs.
    host.sh("mkdir -p /run/systemd/system")
    host.run(install)
    check_installation(host, "/usr")
    check(host.sh("dpkg --verify stoa") == "", "the files match their checksums")
    check(SETTINGS_MD5 in host.sh("md5sum /etc/default/stoa"), "an upgrade asks no question")
    host.sh("echo ETCD_NAME=edited >> /etc/default/stoa")
    host.run(pages["install#install"][1])
    host.sh("etcdctl put kept value")
    check("edited" in host.sh("etcdctl member list"), "the settings are read")
    check(host.sh("stat -c %U /var/lib/stoa/member") == "stoa\n", "the server runs as stoa")

    host.run(install)
    check("edited" in host.sh("cat /etc/default/stoa"), "an upgrade keeps the settings")
    check(host.get("kept") == "value", "an upgrade leaves the server running")

    host.sh("dpkg --purge stoa; test ! -e /usr/bin/stoa; test ! -e /etc/default/stoa")
    check(host.attempt("curl 127.0.0.1:2379/livez").returncode != 0, "a purge stops the server")
    host.run(install)
    host.run(pages["install#install"][1])
    check(host.get("kept") == "value", "a purge keeps the data")


@covers()
def unit_takes_etcds_settings(pages: Pages) -> None:
    host = installed(pages, "a")
    host.sh("""
        mkdir /var/lib/etcd; mount -t tmpfs -o size=128m data /var/lib/etcd
        chown stoa: /var/lib/etcd
        echo 'log-outputs: [relative.log]' > /etc/without.yml
        echo 'data-dir: /var/lib/etcd/default' > /etc/with.yml
    """)
    for setting, found, written in [
        ("", "", "usual"),
        ('ETCD_DATA_DIR="/var/lib/etcd/default"', "", "moved"),
        ("DAEMON_ARGS=--data-dir=/var/lib/etcd/default", "moved", "moved"),
        ("ETCD_DATA_DIR=", "usual", "usual"),
        ("ETCD_CONFIG_FILE=/etc/without.yml", "usual", "usual"),
        ('DAEMON_ARGS="--config-file /etc/with.yml"', "moved", "moved"),
    ]:
        host.sh('echo "$SETTING" > /etc/default/stoa; systemctl restart stoa', SETTING=setting)
        check(host.get("store") == found, f"{setting} opens the {written} store")
        host.sh(f"etcdctl put store {written}")
    host.sh("test -s /var/lib/stoa/relative.log")


@covers("install#tarball")
def tarball(pages: Pages) -> None:
    host = host_for_packages()
    host.run(pages["install#tarball"][0])
    check_installation(host, "/usr/local")
    # A resolver module that does not fit the glibc inside the programs.
    host.sh("""
        echo '__attribute__((constructor)) void load(void) { __builtin_trap(); }' |
            cc -shared -x c -o /usr/lib/libnss_unfit.so.2 -
        sed -i 's/^hosts:.*/hosts: unfit files/' /etc/nsswitch.conf
        echo 127.0.0.1 member.test >> /etc/hosts
    """)
    check(host.attempt("getent hosts member.test").returncode != 0, "the module crashes programs")
    host.run(pages["install#install"][1])
    host.sh("etcdctl put kept value")
    host.serve("stoa gateway start --endpoints member.test:2379")
    read = host.sh("etcdctl --endpoints 127.0.0.1:23790 get kept")
    check("value" in read, "stoa resolves the name")
    load = "--workload put --clients 1 --keys 1 --rate 10 --warmup 0s --duration 1s"
    host.sh(f"stoa-loadgen bench --endpoints member.test:2379 {load}")


class Image:
    """The unpacked image. Create it before the hosts."""

    def __init__(self) -> None:
        (self.archive,) = Path(os.environ["STOA_PACKAGES"]).glob("*.oci.tar")
        index = json.loads(subprocess.check_output(["tar", "-xOf", self.archive, "index.json"]))
        self.name: str = index["manifests"][0]["annotations"]["io.containerd.image.name"]
        source = shlex.quote(f"oci-archive:{self.archive}:{self.name}")
        system(f"cd {ROOT}; skopeo copy -q {source} oci:oci:latest; umoci unpack --image oci image")
        self.process = json.loads((ROOT / "image/config.json").read_text())["process"]

    def start(
        self, host: Host, command: list[str], volumes: dict[str, str], profile: Path = SECCOMP
    ) -> subprocess.Popen[bytes]:
        """Runs a command in the host's network. `volumes` maps the host's paths to the image's."""
        root = ROOT / "image/rootfs"
        usual = {path: path for path in ENGINE_MOUNTS}
        script = ""
        for outside, inside in (usual | volumes).items():
            create = "mkdir -p" if host.file(outside).is_dir() else "touch"
            script += f"test -e {root}{inside} || {create} {root}{inside}\n"
            script += f"mount --bind {outside} {root}{inside}\n"
        confine = [sys.executable, "-IS", REPOSITORY / "tests/manual/confine.py"]
        enter = map(str, [*confine, profile, root, self.process["cwd"]])
        script += shlex.join(["exec", "env", *self.process["env"], *enter, *command])
        return host.serve(f"unshare --mount sh -ec {shlex.quote(script)}")


@covers("install#image")
def container_image(pages: Pages) -> None:
    image, host = Image(), Host("a")
    source = shlex.quote(f"docker-archive:{image.archive}:{image.name}")
    system(f"skopeo copy -q {source} dir:{ROOT}/as-docker-reads-it")
    host.sh("rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 > /etc/resolv.conf")
    # Podman itself runs in tests/host. Here, its arguments are taken from the page.
    host.sh("ln -s /bin/echo /usr/local/bin/podman")
    words = host.run(pages["install#image"][0], IMAGE=image.name).split()
    outside, inside = words[words.index("--volume") + 1].split(":")
    profile = Path(words[words.index("--security-opt") + 1].removeprefix("seccomp="))
    volumes = {outside: inside}
    server = image.start(host, image.process["args"], volumes, profile)
    host.wait_until_ready()
    host.sh("etcdctl put kept value")
    stop(server)
    check(host.sh("ls /var/lib/stoa"), "the data is in the volume")

    image.start(host, ["etcd"], volumes)
    host.wait_until_ready()
    host.sh("dnsmasq -C /dev/null --no-resolv --local=/test/ --host-record=member.test,127.0.0.1")
    image.start(host, ["etcd", "gateway", "start", "--endpoints=member.test:2379"], {})
    read = host.sh("etcdctl --endpoints 127.0.0.1:23790 get kept")
    check("value" in read, "a name is resolved by DNS, and the data outlives its container")


@covers()
def image_runs_etcds_backup_jobs(_: Pages) -> None:
    image, host = Image(), Host("a")
    host.sh("rm -f /etc/resolv.conf; touch /etc/resolv.conf; mkdir /var/lib/out")
    volumes = {"/var/lib/stoa": "/var/lib/etcd", "/var/lib/out": "/tmp"}

    def run(command: str) -> None:
        code = image.start(host, command.split(), volumes).wait(DEADLINE)
        check(code == 0, f"{command} succeeds, but its code is {code}")

    server = image.start(host, ["etcd", "--data-dir=old"], volumes)
    host.wait_until_ready()
    run("etcdctl put kept value")
    run("etcdctl snapshot save /tmp/saved.db")
    run("etcdutl --write-out=table snapshot status /tmp/saved.db")
    stop(server)
    host.sh("rm -r /var/lib/stoa/old")
    run("etcdutl --data-dir=new snapshot restore /tmp/saved.db")
    image.start(host, ["etcd", "--data-dir=new"], volumes)
    host.wait_until_ready()
    check(host.get("kept") == "value", "Stoa serves what etcdutl has restored")

    notices = host.sh(f"zcat {ROOT}/image/rootfs/usr/share/doc/stoa/THIRD-PARTY-etcd.gz")
    for tool in ["etcdctl", "etcdutl"]:
        # A Go program lists its modules.
        program = (ROOT / "image/rootfs/usr/local/bin" / tool).read_text("latin-1")
        modules = re.findall(r"\n(?:mod|dep)\t(\S+)\t(\S+)", program)
        missing = [it for it in modules if f"==== {' '.join(it)}" not in notices]
        check(modules and not missing, f"the licences of all that {tool} links: {missing}")


@covers()
def seccomp_profile_allows_every_runtime(_: Pages) -> None:
    image, host = Image(), Host("a")
    host.sh("rm -f /etc/resolv.conf; touch /etc/resolv.conf; mkdir /var/lib/out")
    volumes = {"/var/lib/stoa": "/var/lib/etcd", "/var/lib/out": "/tmp"}

    def start(arguments: str) -> subprocess.Popen[bytes]:
        return image.start(host, ["stoa", *arguments.split()], volumes)

    def run(arguments: str) -> None:
        code = start(arguments).wait(DEADLINE)
        check(code == 0, f"stoa {arguments} succeeds, but its code is {code}")

    for runtime in ["epoll", "glommio", "uring"]:
        server = start(f"--runtime {runtime} --pin-cores always")
        host.wait_until_ready()
        host.sh(f"etcdctl put {runtime} value; etcdctl defrag")
        host.page("/metrics")
        run(f"snapshot save /tmp/{runtime}.db")
        if runtime == "uring":
            backup = start("backup run /tmp/backup")
            wait("the backup has a snapshot", lambda: host.sh("find /var/lib/out/*/ -name '*.db'"))
            stop(backup)
            check(backup.returncode == 0, "the backup stops cleanly")
        stop(server)
        check(server.returncode == 0, f"{runtime} stops cleanly")
    run("snapshot save /tmp/stopped.db --data-dir default.stoa")
    run("snapshot restore /tmp/stopped.db --data-dir /tmp/from-snapshot")
    run("backup verify /tmp/backup")
    run("backup restore /tmp/backup --data-dir /tmp/from-backup")
