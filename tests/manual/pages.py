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
