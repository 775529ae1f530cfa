"""What the scripts about merging, definitions and sizes share. Each is run as SCRIPT PROGRAM ADDRESS, with an empty node."""

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import data
from data import PATIENCE, Program, connect, now, run

program = Program(*sys.argv[1:3])
client = connect(program.address)
os.environ |= {"DSTORE_CONNECT": program.address, "TMPDIR": str(Path.cwd())}


def do(*lines: str) -> Any:
    """Returns the last reply."""
    return run(client, (tuple(line.split()) for line in lines))[-1]


def mistake(*lines: str) -> str:
    """Returns a time just before it."""
    before = now()
    do(*lines)
    program.wait_for_archive()
    return before


def counts(output: str) -> dict[str, int]:
    """Leaves out the expired keys: a key that keeps the archive current may have existed at the time of the undo."""
    return {outcome: count for outcome, count in data.counts(output).items() if outcome != "deadlines"}


def undo(to: str, flags: str = "", code: int = 0) -> str:
    output = program.run("undo", "backup", "--to", to, *shlex.split(flags), code=code)
    print(output)
    return output


def undo_counts(to: str, flags: str = "", code: int = 0) -> dict[str, int]:
    return counts(undo(to, flags, code))


def kill_undo(to: str, flags: str, trigger: bytes, skipped: int) -> None:
    """Runs an undo, and kills it when it sends `trigger`."""
    address = program.proxy(trigger, lambda: child.kill(), skipped)
    child = program.start("undo", "backup", "--to", to, "--connect", address, "--connections", "1", *flags.split())
    assert child.wait() == -9, child.communicate()[0]


def paste(line: str, code: int = 0) -> str:
    """Runs a printed command in a shell."""
    assert line.startswith("  dstore undo "), line
    shell = ["bash", "-c", f'dstore() {{ "$0" "$@"; }}; {line}', program.path]
    result = subprocess.run(shell, check=False, capture_output=True, text=True, timeout=PATIENCE)
    print(line, result.stdout, result.stderr, sep="\n")
    assert result.returncode == code
    return result.stdout


def events(since: str) -> list[tuple[str, str]]:
    """The description and the command of each event."""
    output = program.run("backup", "events", "backup", "--since", since)
    print(output)
    return re.findall(r"^\S+ \S+  (.*)\n(  dstore .*)", output, re.MULTILINE)


def run_cases(*cases: Callable[[], None]) -> None:
    def keep_archive_current() -> None:
        own = connect(program.address, 14)
        while True:
            own.set("tick", 1, px=1)
            time.sleep(0.05)

    with program.following():
        threading.Thread(target=keep_archive_current, daemon=True).start()
        for case in cases:
            print(f"--- {case.__name__}")
            case()
