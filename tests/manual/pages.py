"""Reads the command blocks of the README and of docs/operate."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

NOT_RUN = {
    # Its commands change the host's kernel. tests/cases/host_settings.rs checks their script.
    "tuning",
    # Its verdicts rest on the machine's speed. The load generator's tests use smaller sizes.
    "qualify",
}
NOT_COMMANDS = {"json", "mermaid", "text", "toml", "yaml"}

FENCED = r"^ *```(?P<language>\w*)\n(?P<fenced>(?:.*\n)*?) *```$"
INDENTED = r"(?<=\n\n)(?P<indented>(?: {4}.*\n)+)"
HEADING = r"^#+ (?P<heading>.*)$"

# The variables that a command gets by reading a file first.
SOURCED = {
    "/etc/default/stoa": r"ETCD_\w+",
    "/opt/stoa/image": "REPOSITORY|TAG",
    "/opt/stoa/env": r"REPOSITORY|TAG|NAME|IP|\w+_URL|\w*DATA_DIR|ETCDCTL_\w+|STOA_MIGRATE_TO",
}


@dataclass(frozen=True)
class Block:
    """The commands of one code block."""

    place: str
    text: str

    def commands(self) -> list[str]:
        """Splits the block, keeping continued lines and here-documents together."""
        commands, pending = [], ""
        for line in self.text.splitlines():
            pending += line + "\n"
            in_document = "<<EOF" in pending and line != "EOF"
            if not in_document and not line.endswith(("\\", "|", "&&")):
                commands.append(pending)
                pending = ""
        return commands + [pending] if pending else commands

    def inputs(self) -> set[str]:
        """Returns the variables that the reader has to set."""
        return set(re.findall(r"\$\{(\w+):\?\}", self.text))

    def unguarded(self) -> set[str]:
        """Returns the variables without which a command would still run, as in a new shell."""
        found = set()
        for command in self.commands():
            for use in re.finditer(r"\$\{?([A-Z]\w*)(:\?)?", command):
                name, before = use[1], command[: use.end()]
                known = [names for file, names in SOURCED.items() if f". {file} &&" in before]
                is_set = re.fullmatch("|".join(["PATH|PWD", *known]), name) or f" {name}=" in before
                if not is_set and f"{{{name}:?" not in before:
                    found.add(name)
        return found


def in_ordinary_shell(script: str) -> list[str]:
    """Returns a shell that goes on after a failed command, as an operator's does, but then fails."""
    return ["bash", "-c", f"trap 'failed=$?' ERR\n{script}\nexit $(($? | failed))"]


def needs_kubelet(section: str) -> bool:
    """Tells whether tests/kubelet runs a section's commands."""
    return section.startswith(("kubernetes#", "kubeadm-"))


def sections(repository: Path) -> dict[str, list[Block]]:
    """Returns the blocks of each section that has any, by names such as `recovery#back-up`."""
    found: dict[str, list[Block]] = {}
    for page in [repository / "README.md", *sorted(repository.glob("docs/operate/**/*.md"))]:
        if page.stem in NOT_RUN:
            continue
        text, anchor = page.read_text(encoding="utf-8"), ""
        for match in re.finditer(f"{FENCED}|{INDENTED}|{HEADING}", text, re.MULTILINE):
            if match["heading"]:
                anchor = re.sub(r"[^\w -]", "", match["heading"].lower()).replace(" ", "-")
            elif match["language"] not in NOT_COMMANDS:
                line = text.count("\n", 0, match.start()) + 1
                body = textwrap.dedent(match["indented"] or match["fenced"])
                block = Block(f"{page.relative_to(repository)}:{line}", body)
                found.setdefault(f"{page.stem}#{anchor}", []).append(block)
    return found
