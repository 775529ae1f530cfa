"""Runs BullMQ, Sidekiq and a session store while a cluster grows from three nodes to six and spreads its data.

    python3 tests/ecosystem/applications/growth.py --dstore target/release/dstore --cache target/applications

The nodes have little memory, and otherwise the default settings. The applications check their own results. The exit
code is 0 only if they lost nothing and the planner spread the data. The closing lines compare the nodes' processor
time for a job with that on three nodes. benches/scaling.md explains the method.
"""

# The module `run` has no type annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import run

MIB = 1 << 20
MEMORY_BYTES = 128 * MIB
# This much data is loaded in any case. It is twice a node's record cache, so an even share just about fits.
DATA_BYTES_MIN = MEMORY_BYTES * 3 // 4
# If the planner has not split this much data, the check fails.
DATA_BYTES_MAX = 2 * MEMORY_BYTES
VALUE_BYTES = 2048
# Jobs or sessions a second, at most. A session has three requests.
PACES = {"bullmq": 100, "sidekiq": 100, "sessions": 50}
# The rates in INFO are means of five seconds, which the nodes exchange once a second.
RATE_SECONDS = 6
# The planner judges a split 30 seconds after it, and may take it back then.
REST_SECONDS = 40
SPREAD_SECONDS_MAX = 150
IDLE_SECONDS = 3
RATIO_MAX = 3


class Failure(Exception):
    """An application lost something, or the cluster did not do what the check waits for."""


@dataclasses.dataclass
class Placement:
    """The answer to INFO placement."""

    commands: int
    crossing: int
    nodes: list[dict[str, str]]
    ranges: list[dict[str, str]]

    def layout(self) -> list[tuple[str, str, str]]:
        return [(it["id"], it["voters"], it["learners"]) for it in self.ranges]

    def is_moving(self) -> bool:
        return any("to_voters" in it for it in self.ranges)

    def is_spread(self) -> bool:
        """Every node holds data, and none more than three quarters of it. An even share is one half."""
        total = sum(int(it["bytes"]) for it in self.ranges)
        return all(0 < int(node["bytes"]) <= total * 3 / 4 for node in self.nodes)


class GrowingCluster(run.Cluster):
    """Three nodes found the cluster, and three more can join it."""

    def __init__(self, program: pathlib.Path, directory: pathlib.Path) -> None:
        super().__init__(program, directory, 0)
        self.nodes: list[Any] = []  # processes; the base class also allows None
        addresses = [f"127.0.0.1:{port}" for port in run.free_ports(18)]
        self.listens, self.peers, self.admins = addresses[:6], addresses[6:12], addresses[12:]

    def add_three(self) -> None:
        for node in range(len(self.nodes), len(self.nodes) + 3):
            command = [self.program, "start", "--data-dir", self.directory / f"node{node + 1}"]
            command += ["--listen", self.listens[node], "--peer-listen", self.peers[node]]
            command += ["--admin-listen", self.admins[node], "--memory-bytes-max", str(MEMORY_BYTES)]
            command += ["--peers" if node < 3 else "--join", ",".join(self.peers[:3])]
            command += ["--cluster-secret-file", self.directory / "secret"]
            with open(self.directory / f"node{node + 1}.log", "ab") as log:
                self.nodes.append(subprocess.Popen(command, stdout=log, stderr=log))
            self.addresses.append(self.listens[node])
        self.wait()
        self.tool("status", "--wait", "60")

    def tool(self, *arguments: str) -> str:
        return output_of([str(self.program), "cluster", *arguments, "--connect", self.addresses[0]])

    def call(self, *arguments: str, stdin: bytes = b"") -> str:
        return output_of(["redis-cli", "-e", "-u", f"redis://{self.addresses[0]}", *arguments], stdin)

    def placement(self) -> Placement:
        info = dict(line.split(":", 1) for line in self.call("INFO", "placement").splitlines() if ":" in line)

        def rows(kind: str) -> list[dict[str, str]]:
            lines = [line for name, line in info.items() if re.fullmatch(rf"placement_{kind}\d+", name)]
            return [dict(field.split("=", 1) for field in line.split(",")) for line in lines]

        commands, crossing = int(info["placement_commands_per_second"]), int(info["placement_crossing_per_second"])
        return Placement(commands, crossing, rows("node"), rows("range"))

    def processor_seconds(self) -> float:
        """The user and system time of all nodes so far."""
        ticks = 0
        for node in self.nodes:
            fields = pathlib.Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")


def output_of(command: list[str], stdin: bytes = b"") -> str:
    result = subprocess.run(command, input=stdin, capture_output=True, timeout=90, check=False)
    if result.returncode != 0:
        raise Failure(f"{' '.join(command)} failed:\n{(result.stdout + result.stderr).decode(errors='replace')}")
    return result.stdout.decode(errors="replace")


@dataclasses.dataclass
class Application:
    name: str
    command: list[str]
    seconds: float

    def work(self, each_second: Callable[[float], None] = lambda _: None) -> int:
        """Runs the program once, and returns the number of its jobs or sessions."""
        environment = os.environ | {"PACE": str(PACES[self.name]), "DURATION": str(self.seconds)}
        with tempfile.TemporaryFile("w+") as log:
            process = subprocess.Popen(self.command, env=environment, stdout=log, stderr=log, start_new_session=True)
            begin = time.monotonic()
            try:
                while process.poll() is None and time.monotonic() < begin + self.seconds + 90:
                    each_second(time.monotonic() - begin)
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(timeout=1)
            finally:
                run.end_group(process)
            log.seek(0)
            text = log.read()
        count = re.search(r"^(?:jobs|sessions) ([1-9]\d*),", text, re.MULTILINE)
        if process.returncode != 0 or not count:
            raise Failure(f"{self.name} failed with exit code {process.returncode}:\n{text}")
        return int(count[1])


@contextlib.contextmanager
def working(phase: str, applications: list[Application]) -> Iterator[None]:
    """Runs all applications side by side, again and again, until the block ends."""
    ended = threading.Event()

    def repeat(application: Application) -> int:
        count = application.work()
        while not ended.is_set():
            count += application.work()
        return count

    with ThreadPoolExecutor(len(applications)) as pool:
        counts = {application.name: pool.submit(repeat, application) for application in applications}
        try:
            # Sidekiq's workers take a few seconds to start.
            time.sleep(3)
            yield
        finally:
            ended.set()
    done = ", ".join(f"{name} {count.result()}" for name, count in counts.items())
    print(f"{phase}: nothing lost of {done}")


def idle_load(cluster: GrowingCluster) -> float:
    """The nodes' processor seconds in each second without applications. It includes the cost of asking for INFO."""
    begin, before = time.monotonic(), cluster.processor_seconds()
    while time.monotonic() < begin + IDLE_SECONDS:
        cluster.placement()
        time.sleep(1)
    return (cluster.processor_seconds() - before) / (time.monotonic() - begin)


@dataclasses.dataclass
class Measurement:
    """One run of one application alone."""

    jobs: int
    seconds: float
    processor_seconds: float
    crossing_share: float
    ranges_changed: bool

    def job_cost(self, idle: float) -> float:
        return (self.processor_seconds - idle * self.seconds) / self.jobs


def measure_alone(cluster: GrowingCluster, application: Application) -> Measurement:
    samples: list[tuple[float, Placement]] = []
    begin, before = time.monotonic(), cluster.processor_seconds()
    jobs = application.work(lambda second: samples.append((second, cluster.placement())))
    seconds, spent = time.monotonic() - begin, cluster.processor_seconds() - before
    # Earlier samples still count the commands of the application before this one.
    own = [sample for second, sample in samples if second >= RATE_SECONDS]
    commands, crossing = sum(it.commands for it in own), sum(it.crossing for it in own)
    if commands == 0:
        raise Failure(f"INFO counted no commands of {application.name}")
    changed = any(sample.layout() != samples[0][1].layout() for _, sample in samples)
    return Measurement(jobs, seconds, spent, crossing / commands, changed)


def measure(phase: str, cluster: GrowingCluster, applications: list[Application]) -> dict[str, float]:
    """Returns the nodes' processor seconds for a job of each application, less their idle load."""
    idles, measurements = [], {}
    for application in applications:
        idles.append(idle_load(cluster))
        measurements[application.name] = measure_alone(cluster, application)
    idles.append(idle_load(cluster))
    # Nodes that have just started or received data have work left. If it counted as idle load, jobs would look cheap.
    idle = min(idles)
    print(f"{phase}: the idle nodes use {idle:.1%} of a core (at most {max(idles):.1%})")
    for name, it in measurements.items():
        print(
            f"  {name:8} {it.jobs:5} jobs, {it.crossing_share:4.0%} of commands cross ranges, "
            f"{it.job_cost(idle) * 1e3:5.1f} ms a job ({it.job_cost(0) * 1e3:.1f} with the idle load)"
            + (", while ranges changed" if it.ranges_changed else "")
        )
    return {name: it.job_cost(idle) for name, it in measurements.items()}


def request(*words: str | bytes) -> bytes:
    encoded = [word.encode() if isinstance(word, str) else word for word in words]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in encoded)


def load_mebibyte(cluster: GrowingCluster, chance: random.Random) -> None:
    """Adds finished jobs to BullMQ's queue, and half as many sessions. Sidekiq keeps no finished jobs.

    So the middle of the data lies among the queue's keys, where a split hurts most.
    """
    count = MIB // VALUE_BYTES * 2 // 3
    last = int(cluster.call("INCRBY", "bull:mail:id", str(count)))
    now = str(int(time.time() * 1000))
    jobs, finished, sessions = [], [], []
    for job in map(str, range(last - count + 1, last + 1)):
        data = json.dumps({"text": chance.randbytes(VALUE_BYTES // 2).hex()})
        jobs.append(request("HSET", f"bull:mail:{job}", "name", "send", "data", data, "finishedOn", now))
        finished += [now, job]
    for _ in range(count // 2):
        session = f"session:{chance.randbytes(21).hex()}"
        sessions.append(request("SET", session, chance.randbytes(VALUE_BYTES), "EX", "86400"))
    cluster.call("--pipe", stdin=b"".join([*jobs, request("ZADD", "bull:mail:completed", *finished), *sessions]))


def spread(cluster: GrowingCluster) -> None:
    """Loads data until the planner splits it, and waits until the ranges are spread and rest."""
    chance, loaded = random.Random(1), 0
    while loaded < DATA_BYTES_MIN or len(cluster.placement().ranges) < 2:
        if loaded >= DATA_BYTES_MAX:
            raise Failure(f"the planner has not split {loaded // MIB} MiB")
        load_mebibyte(cluster, chance)
        loaded += MIB
        time.sleep(0.3)
    print(f"spreading: loaded {loaded // MIB} MiB")
    # Ids sort as text, so every queue has times when its new jobs sort first, far from its lists. Measure such a time.
    cluster.call("SET", "bull:mail:id", "1000000")
    begin = changed = time.monotonic()
    before = cluster.placement()
    while time.monotonic() < changed + REST_SECONDS:
        time.sleep(1)
        now = cluster.placement()
        if len(now.ranges) != len(before.ranges):
            print(f"  after {time.monotonic() - begin:.0f} s: {len(before.ranges)} ranges become {len(now.ranges)}")
        if now.layout() != before.layout() or now.is_moving() or not now.is_spread():
            changed = time.monotonic()
        if changed > begin + SPREAD_SECONDS_MAX:
            raise Failure(f"the data is not spread and at rest after {SPREAD_SECONDS_MAX} s:\n{cluster.tool('ranges')}")
        before = now


def check(cluster: GrowingCluster, applications: list[Application]) -> None:
    cluster.add_three()
    # The session store turns these events on for the whole cluster. All phases must have the same settings.
    cluster.call("CONFIG", "SET", "notify-keyspace-events", "Ex")
    three = measure("three nodes", cluster, applications)
    with working("joining", applications):
        cluster.add_three()
    six = measure("six nodes", cluster, applications)
    with working("spreading", applications):
        spread(cluster)
    print(cluster.tool("ranges"))
    divided = measure("spread", cluster, applications)
    ratios = {
        f"{name}-{phase}": cost / three[name]
        for phase, costs in [("six", six), ("spread", divided)]
        for name, cost in costs.items()
    }
    above = [name for name, ratio in ratios.items() if ratio > RATIO_MAX]
    print(f"\nmore than {RATIO_MAX} times the cost on three nodes: {', '.join(above) or 'none'}")
    for name, ratio in ratios.items():
        print(f"ratio {name} {ratio:.2f}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--dstore", required=True, type=pathlib.Path, help="the program, such as target/release/dstore")
    parser.add_argument("--cache", required=True, type=pathlib.Path, help="directory for the applications' libraries")
    parser.add_argument("--seconds", type=float, default=10, help="how long an application adds jobs in each run")
    parser.add_argument("--keep", action="store_true", help="leave the cluster running at the end, until Ctrl-C")
    options = parser.parse_args()
    if options.seconds < RATE_SECONDS + 2:
        parser.error(f"--seconds must be at least {RATE_SECONDS + 2}")
    return options


def main() -> None:
    options = parse_options()
    programs = {name: run.APPLICATIONS[name][2] for name in PACES}
    interpreters = run.install(options.cache.resolve(), programs.values())
    directory = pathlib.Path(tempfile.mkdtemp(prefix="dstore-growth-"))
    cluster = GrowingCluster(options.dstore.resolve(), directory)
    # The applications never learn of the new nodes, except through the answers of these three.
    addresses = cluster.listens[:3]
    applications = [
        Application(name, [*map(str, interpreters[program.suffix]), str(program), *addresses], options.seconds)
        for name, program in programs.items()
    ]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    passed = False
    try:
        try:
            check(cluster, applications)
            passed = True
        except Failure as failure:
            print(failure, file=sys.stderr)
        if options.keep:
            print(f"nodes: {','.join(cluster.addresses)}\nconsole: http://{cluster.admins[0]}", file=sys.stderr)
            with contextlib.suppress(KeyboardInterrupt):
                signal.pause()
    finally:
        cluster.stop()
        if passed:
            shutil.rmtree(directory)
        else:
            print(f"the nodes' logs are in {directory}", file=sys.stderr)
    sys.exit(not passed)


if __name__ == "__main__":
    main()
