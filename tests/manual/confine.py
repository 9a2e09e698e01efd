"""Runs a program under a seccomp profile: `confine.py PROFILE ROOT DIRECTORY PROGRAM ARGUMENT...`.

A call that the profile lacks kills the process, so that no fallback can hide it.
"""

import json
import os
import sys
from ctypes import CDLL, Structure, c_uint, c_uint64, c_void_p
from pathlib import Path

KILL, ENOSYS, ALLOW = 0x8000_0000, 0x0005_0026, 0x7FFF_0000
OPERATORS = {"SCMP_CMP_LE": 3, "SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}


class Comparison(Structure):
    _fields_ = (("index", c_uint), ("op", c_uint), ("value", c_uint64), ("second", c_uint64))


def main() -> None:
    profile, root, directory, *command = sys.argv[1:]
    library = CDLL("libseccomp.so.2")
    library.seccomp_init.restype = c_void_p
    rules = c_void_p(library.seccomp_init(c_uint(KILL)))

    def add(action: int, name: str, *comparisons: Comparison) -> None:
        number = library.seccomp_syscall_resolve_name(name.encode())
        array = (Comparison * len(comparisons))(*comparisons)
        if number == -1 or library.seccomp_rule_add_array(rules, action, number, len(array), array):
            sys.exit(f"libseccomp refuses the rule for {name}")

    # Left out on purpose, since a filter cannot read its flags.
    add(ENOSYS, "clone3")
    for rule in json.loads(Path(profile).read_text())["syscalls"]:
        comparisons = [
            Comparison(it["index"], OPERATORS[it["op"]], it["value"], it.get("valueTwo", 0))
            for it in rule.get("args", [])
        ]
        for name in rule["names"]:
            add({"SCMP_ACT_ALLOW": ALLOW}[rule["action"]], name, *comparisons)
    # This imports a module, which the new root lacks.
    os.get_exec_path()
    os.chroot(root)
    os.chdir(directory)
    if library.seccomp_load(rules):
        sys.exit("the kernel refuses the filter")
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
