"""Reads the commands of a page of the manual, and compares their output with what the page shows.

Every fenced block must be a `console` block. In it, a command follows a prompt: `$ `, or `NAME$ ` on the machine NAME.
A here-document up to `END`, and a loop up to `done`, belong to their command. All other lines are its output, in
which `...` stands for any lines.

A comment in the line before a block, such as `<!-- test: repeat, fails -->`, changes how its commands run:

    repeat           each is run again until it prints what the page shows
    fails            each ends with exit code 1, not 0
    background       it goes on running, as in a terminal of its own, after it has printed what the page shows
    skip, because …  they are not run
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

BLOCK = re.compile(r"^(?:<!-- test: ([^\n]*) -->\n)?```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PROMPT = re.compile(r"(\w*)\$ (.*)")
MARKS = {"repeat", "fails", "background"}

# Which node has which id, and which range it leads, differs from run to run. So the nodes in an output may be others
# than those in the page, but equal ones must be equal there, and different ones different.
NODE = re.compile(r"\b[0-9a-f]{16}\b|\b127\.0\.0\.\d+:\d+")

# Other parts of an output that differ from run to run.
VARYING = {
    "<machine of the secret>": r"\S+(?=/etc/dstore/secret\b)",
    "<time>": r"\d{4}-\d\d-\d\d[T ]\d\d[-:]\d\d[-:]\d\d\.\d+Z?",
    "<seconds since 1970>": r"\b\d{10}\b",
    "<size and rate>": r"\b[\d.]+ (B|KiB) +[\d-]+ ",
    "<size>": r"\b[\d.]+ (B|KiB)\b",
    "<three replicas>": r"\b[0-9a-f]{4}([, ][0-9a-f]{4}){2}\b",
    "<count>": r"\d+ (log entr(y|ies)|chunks?|files?)\b",
}


@dataclass
class Step:
    """One command of a page, with the output that the page shows for it."""

    line: int
    prompt: str
    command: str
    marks: set[str]
    output: list[str] = field(default_factory=list)


def read_steps(page: Path) -> list[Step]:
    """The commands of all blocks that are not skipped."""
    text = page.read_text()
    blocks = list(BLOCK.finditer(text))
    assert text.count("```") == 2 * len(blocks), f"{page}: a block is indented or not closed"
    assert text.count("<!-- test") == sum(bool(block[1]) for block in blocks), f"{page}: a mark is not before a block"
    steps = []
    for block in blocks:
        comment, language, body = block.groups("")
        line = text.count("\n", 0, block.start(3)) + 1
        if not comment.startswith("skip, because "):
            marks = set(comment.split(", ")) - {""}
            assert language == "console" and marks <= MARKS, f"{page}:{line}: the test cannot run this block"
            steps += block_steps(body, line, marks)
    assert steps, f"{page} has no commands"
    return steps


def block_steps(body: str, first_line: int, marks: set[str]) -> list[Step]:
    steps: list[Step] = []
    closing = None
    for number, line in enumerate(body.splitlines(), first_line):
        if closing:
            steps[-1].command += "\n" + line
            closing = None if line == closing else closing
        elif prompt := PROMPT.fullmatch(line):
            steps.append(Step(number, prompt[1], prompt[2], marks))
            closing = "END" if "<<" in line else "done" if line.endswith("; do") else None
        else:
            steps[-1].output.append(line)
    assert not closing, f"line {steps[-1].line}: {closing} is missing"
    return steps


def normalized(output: str) -> list[str]:
    """The lines of an output, without what varies, without empty lines, and with single spaces."""
    nodes: dict[str, int] = {}
    output = NODE.sub(lambda node: f"<node {nodes.setdefault(node[0], len(nodes))}>", output)
    for name, pattern in VARYING.items():
        output = re.sub(pattern, name, output)
    return [" ".join(line.split()) for line in output.splitlines() if line.strip()]


def matches(shown: str, printed: str) -> bool:
    """Whether a command has printed what the page shows."""
    pattern = "".join(r"(.*\n)*" if line == "..." else re.escape(line + "\n") for line in normalized(shown))
    return re.fullmatch(pattern, "".join(line + "\n" for line in normalized(printed))) is not None
