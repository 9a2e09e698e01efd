"""Links the programs under test again, statically: `link_static.py DIRECTORY`.

`cargo rustc`, which tuning/package/build runs, takes one package. It would resolve other features
than the tests' build did and recompile for minutes. This gives rustc the same flag, and the
libraries that exist.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

BUILD = "cargo test --workspace --no-run --test binary --message-format json"


def main() -> None:
    # Cargo's variables for the calling test would make build scripts run again.
    of_test = ("CARGO_PKG_", "CARGO_MANIFEST_")
    variables = {name: value for name, value in os.environ.items() if not name.startswith(of_test)}
    messages = map(json.loads, subprocess.check_output(BUILD.split(), env=variables).splitlines())
    built = [message for message in messages if message["reason"] == "compiler-artifact"]
    # Of two builds of a crate, the one for build scripts is not optimized.
    built.sort(key=lambda crate: crate["profile"]["opt_level"])
    libraries = {
        crate["target"]["name"]: Path(crate["filenames"][0])
        for crate in built
        if crate["target"]["kind"] in (["lib"], ["proc-macro"])
    }
    folders = sorted({Path(file).parent for crate in built for file in crate["filenames"]})
    for crate in built:
        target = crate["target"]
        if target["kind"] == ["bin"]:
            command = ["rustc", target["src_path"], f"--edition={target['edition']}"]
            command += ["-Ctarget-feature=+crt-static", "-Cstrip=debuginfo"]
            command += [f"-Ldependency={folder}" for folder in folders]
            command += [f"--extern={name}={file}" for name, file in libraries.items()]
            command += ["-o", Path(sys.argv[1], target["name"])]
            version = crate["package_id"].rpartition("@")[2]
            subprocess.run(command, env=variables | {"CARGO_PKG_VERSION": version}, check=True)


if __name__ == "__main__":
    main()
