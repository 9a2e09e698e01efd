"""Makes Kubernetes' images from programs on this machine, so that no registry is needed."""

import hashlib
import json
import re
import subprocess
import tarfile
import tempfile
from pathlib import Path


def name_in(archive: Path) -> str:
    (image,) = json.loads(subprocess.check_output(["tar", "-xOf", archive, "manifest.json"]))
    return str(image["RepoTags"][0])


def make(archive: Path, names: list[str], programs: list[Path]) -> None:
    """Writes one image with many names. Without a command it sleeps, as the pause image does."""
    files = {f"/usr/local/bin/{it.name}": str(it) for it in [Path("/bin/sleep"), *programs]}
    linked = subprocess.run(["ldd", *files.values()], capture_output=True, text=True, check=False)
    files |= {library: library for library in re.findall(r"(/\S+) \(0x", linked.stdout)}
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    with tempfile.TemporaryDirectory(dir=archive.parent) as work:
        with tarfile.open(Path(work, "layer"), "w", dereference=True) as layer:
            for inside, outside in files.items():
                layer.add(outside, inside)
        with Path(work, "layer").open("rb") as written:
            digest = hashlib.file_digest(written, "sha256").hexdigest()
        configuration = {
            "architecture": architecture,
            "os": "linux",
            "config": {"Cmd": ["sleep", "infinity"], "Env": ["PATH=/usr/local/bin"]},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        Path(work, "config").write_text(json.dumps(configuration))
        manifest = {"Config": "config", "RepoTags": names, "Layers": ["layer"]}
        Path(work, "manifest.json").write_text(json.dumps([manifest]))
        members = ["layer", "config", "manifest.json"]
        subprocess.check_call(["tar", "-cf", archive, "-C", work, *members])
