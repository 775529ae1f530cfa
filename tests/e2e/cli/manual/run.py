"""Runs the commands of a page of the manual, and checks that they print what the page shows.

    run.py tutorial   DSTORE EMPTY_DIRECTORY PORT...    first ports for a demo, of which one must be free
    run.py production DSTORE EMPTY_DIRECTORY PORT PORT PORT PORT
    run.py second-site DSTORE EMPTY_DIRECTORY PORT PORT PORT PORT

Each machine of a page is a bash with a directory of its own. `substitutions` has all that is changed in a command,
`machine.sh` has stand-ins for scp and systemctl, and `page.py` says how a page is read.
"""

import os
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from page import Step, matches, read_steps

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[3]

# For a whole page. It is below the limit of the Rust test, so that a failure is reported with its command.
DEADLINE = time.monotonic() + 100
POLL_SECONDS = 0.25

# The machines that each prompt stands for.
NODES = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
MACHINES = {"": ["local"], "ops": ["ops"], "db1": NODES[:1], "db2": NODES[1:2], "db3": NODES[2:], "each": NODES}
SITES = {"a": NODES, "b": ["127.0.0.4", "127.0.0.5", "127.0.0.6"]}
MACHINES |= SITES | {"all": SITES["a"] + SITES["b"]}
MACHINES |= {f"{site}{at}": [host] for site, hosts in SITES.items() for at, host in enumerate(hosts, 1)}

# The directories that a machine has once the packages are installed.
DIRECTORIES = [
    "etc/dstore",
    "etc/prometheus",
    "etc/systemd/system",
    "root",
    "usr/bin",
    "var/log/dstore",
    "var/tmp",
]


def substitutions(ports: dict[int, int], machine: Path) -> dict[str, str]:
    """All differences between the text of a page and what the test runs, as patterns and their replacements."""
    return {
        r"\b10\.0\.0\.": "127.0.0.",
        **{rf"\b{shown}\b": str(port) for shown, port in ports.items()},
        r"dstore demo": f"dstore demo --port {ports.get(7001)}",
        r"(?=/(etc|usr|var)/)(?<![\w/])": str(machine),
        # A network file system that all machines mount.
        r"(?<![\w/])/mnt/": f"{machine.parent}/mnt/",
        r"chown dstore": f"chown {os.getuid()}",
        r'"12GiB"': '"64MiB"',
        # Six nodes with logs of the default size would take too much memory.
        r'"8GiB"': '"64MiB"\nvalue_bytes_max = "1MiB"\nlog_segment_bytes = "10MiB"',
        # This is how redis-cli prints to a terminal.
        r"redis-cli": "redis-cli --no-raw",
    }


def demo_ports(candidates: list[int]) -> dict[int, int]:
    """The ports of the tutorial's demo, moved to the first candidate at which all are free."""
    shown = [first + node for first in (7001, 7101, 7201) for node in range(3)]
    for candidate in candidates:
        ports = {port: port - 7001 + candidate for port in shown}
        try:
            for port in ports.values():
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return ports
    sys.exit(f"no demo can run at any of the ports {candidates}")


class Machine:
    """A shell that keeps its variables and its background jobs from command to command."""

    def __init__(self, directory: Path, program: Path, ports: dict[int, int]) -> None:
        self.directory = directory
        self.substitutions = substitutions(ports, directory)
        self.commands_run = 0
        self.install(program)
        # All processes of the machine inherit this pipe, so it ends when the last of them has ended.
        self.alive, inherited = os.pipe()
        home = directory / "root"
        self.shell = subprocess.Popen(
            ["bash"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            cwd=home,
            env={"PATH": f"{directory}/usr/bin:{os.environ['PATH']}", "HOME": str(home), "MACHINE": str(directory)},
            pass_fds=[inherited],
            start_new_session=True,
        )
        os.close(inherited)
        self.send(f". {shlex.quote(str(HERE / 'machine.sh'))}")

    def install(self, program: Path) -> None:
        """Does what the recipe's first step does, which needs root."""
        for name in DIRECTORIES:
            (self.directory / name).mkdir(parents=True)
        (self.directory / "usr/bin/dstore").symlink_to(program)
        unit = self.substitute((REPOSITORY / "packaging/dstore.service").read_text())
        (self.directory / "etc/systemd/system/dstore.service").write_text(unit)
        shutil.copy(REPOSITORY / "packaging/monitoring/alerts.yaml", self.directory / "root")

    def substitute(self, text: str) -> str:
        """Replaces in one pass, so that no replacement is replaced again."""

        def replace(found: re.Match[str]) -> str:
            for pattern, replacement in self.substitutions.items():
                if own := re.compile(pattern).match(text, found.start()):
                    return own.expand(replacement)
            raise AssertionError(found)

        return re.sub("|".join(self.substitutions), replace, text)

    def send(self, text: str) -> None:
        assert self.shell.stdin
        self.shell.stdin.write(f"{text}\n".encode())

    def execute(self, command: str) -> tuple[int | None, Path]:
        """Returns the exit code, or None if the time is up or the shell has ended, and the file with the output."""
        assert self.shell.stdout
        self.commands_run += 1
        output = self.directory / f"output-{self.commands_run}"
        output.touch()
        self.send(f"{{ {command}\n}} </dev/null >{shlex.quote(str(output))} 2>&1; echo $?")
        has_ended = select.select([self.shell.stdout], [], [], max(DEADLINE - time.monotonic(), 0) + 5)[0]
        code = self.shell.stdout.readline() if has_ended else b""
        return (int(code) if code else None), output

    def check(self, step: Step, page: Path) -> None:
        """Runs a step, and ends the program unless the step does what the page says."""
        command = self.substitute(step.command) + (" &" if "background" in step.marks else "")
        shown = self.substitute("\n".join(step.output))
        wanted_code = 1 if "fails" in step.marks else 0
        code, output = self.execute(command)
        while code != wanted_code or not matches(shown, output.read_text()):
            if code is None or not step.marks & {"repeat", "background"} or time.monotonic() > DEADLINE:
                sys.exit(
                    f"{page}:{step.line}: in {self.directory}, which has the logs:\n$ {command}\n"
                    f"--- expected exit code {wanted_code} and:\n{shown}\n"
                    f"--- got exit code {code} and:\n{output.read_text()}"
                )
            time.sleep(POLL_SECONDS)
            if "repeat" in step.marks:
                code, output = self.execute(command)

    def close(self) -> None:
        """Kills the shell's processes, and waits for them and for a demo's nodes, which stop when their demo ends."""
        os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.wait()
        assert select.select([self.alive], [], [], 10)[0], f"a process of {self.directory} still runs"


def main() -> None:
    name, program, scratch, *numbers = sys.argv[1:]
    free = [int(number) for number in numbers]
    ports = demo_ports(free) if name == "tutorial" else dict(zip([6379, 7379, 9379, 6400], free, strict=True))
    page = REPOSITORY / "docs/manual" / f"{name}.md"
    steps = read_steps(page)
    with ExitStack() as stack:
        machines = {}
        for host in sorted({host for step in steps for host in MACHINES[step.prompt]}):
            machines[host] = Machine(Path(scratch).resolve() / host, Path(program).resolve(), ports)
            stack.callback(machines[host].close)
        for step in steps:
            for host in MACHINES[step.prompt]:
                machines[host].check(step, page)
    print(f"{page.name}: {len(steps)} commands do what the page shows")


if __name__ == "__main__":
    main()
