"""Runs other projects' tests of the modules' types and of arrays, and examples of frameworks, on one or six nodes.

    python3 tests/ecosystem/frameworks/run.py --dstore target/release/dstore --cache target/frameworks

The output is a table in Markdown, and the reasons of all skips and known failures. The exit code is 0 only if
known_failures.txt explains each failure, and lists no test that passes.
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from fnmatch import fnmatchcase
from xml.etree import ElementTree

HERE = pathlib.Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))

from applications.run import Cluster  # noqa: E402

# Each suite, and its file in requirements/.
SUITES = {
    "redis-py-json": "clients",
    "redis-py-search": "clients",
    "redis-py-vsets": "clients",
    "redis-py-bloom": "clients",
    "redis-py-timeseries": "clients",
    "redis-py-arrays": "clients",
    "fakeredis": "clients",
    "langgraph": "frameworks",
    "examples": "frameworks",
    "mappers": "mappers",
    "llamaindex": "llamaindex",
}
FAKEREDIS_FILES = ["json*", "bloomfilter", "cuckoofilter", "cms", "topk", "tdigest", "timeseries*"]
# With their versions of redis-py, these cannot read any server's replies to searches in RESP3.
ONLY_RESP2 = {"mappers", "llamaindex"}
OUTCOMES = ["passed", "skipped", "known failures", "unexpected"]
# Without these, the frameworks call their makers' servers.
OFFLINE = {"MEM0_TELEMETRY": "False", "LITELLM_LOCAL_MODEL_COST_MAP": "True", "LANGSMITH_TRACING": "false"}


def install(name: str, cache: pathlib.Path) -> None:
    """Makes the environment of one file of requirements, unless it is up to date."""
    directory, requirements = cache / name, HERE / f"requirements/{name}.txt"
    done, wanted = directory / "installed.txt", requirements.read_text() + (HERE / "package.json").read_text()
    if done.exists() and done.read_text() == wanted:
        return
    subprocess.run([sys.executable, "-m", "venv", directory], check=True)
    pip = [directory / "bin/python3", "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--no-compile", "-r", requirements], check=True)
    if name == "clients":
        shutil.rmtree(directory / "sources", ignore_errors=True)
        pins = [line for line in wanted.splitlines() if line.startswith(("redis", "fakeredis"))]
        flags = ["--no-deps", "--no-build-isolation", "--no-binary", ":all:", "--dest", directory / "sources"]
        subprocess.run([*pip, "download", *flags, *pins], check=True)
    if name == "mappers":
        shutil.copy(HERE / "package.json", directory)
        npm = ["npm", "install", "--silent", "--no-audit", "--no-fund", "--no-package-lock"]
        subprocess.run(npm, cwd=directory, check=True)
    done.write_text(wanted)


def select_tests(suite: str, protocol: int, address: str, installed: pathlib.Path, work: pathlib.Path) -> list[str]:
    """Returns the arguments of pytest. Tests of other projects are unpacked in `work` first."""
    if SUITES[suite] != "clients":
        return [str(HERE / f"test_{suite}.py")]
    [source] = installed.glob("sources/fakeredis-*" if suite == "fakeredis" else "sources/redis-*")
    subprocess.run(["tar", "-xzf", source, "--strip-components", "1"], cwd=work, check=True)
    if suite != "fakeredis":
        file, url = f"tests/test_{suite.removeprefix('redis-py-')}.py", f"redis://{address}/0"
        tests = ["tests/test_commands.py", "-k", "test_ar"] if suite == "redis-py-arrays" else [file]
        options = [f"--redis-url={url}", f"--redis-mod-url={url}", f"--protocol={protocol}"]
        return [*tests, *options, "-m", "not onlycluster"]
    # fakeredis has no option for the server's address.
    host, port = address.rsplit(":", 1)
    fixtures = work / "test/conftest.py"
    fixtures.write_text(fixtures.read_text().replace("6390", port).replace("localhost", host))
    files = sorted(str(file) for name in FAKEREDIS_FILES for file in work.glob(f"test/test_stack/test_{name}.py"))
    files += map(str, work.glob("test/test_mixins/*/test_redis_8_8_array_commands.py"))
    return [*files, "-m", "real", "-k", f"Strict{protocol}"]


def run_suite(suite: str, protocol: int, address: str, options: argparse.Namespace) -> list[ElementTree.Element]:
    """Returns the test cases of pytest's report."""
    installed, log = options.cache / SUITES[suite], options.cache / f"{suite}-resp{protocol}.log"
    with tempfile.TemporaryDirectory() as directory, log.open("w") as output:
        work = pathlib.Path(directory)
        # RESP3 is the default of redis-py 8. Asking for it would change the types that redis-py gives to frameworks.
        url = f"redis://{address}/0" + ("?protocol=2" if protocol == 2 else "")
        variables = {"REDIS_URL": url, "REDIS_OM_URL": url, "MEM0_DIR": work, "NODE_PATH": installed / "node_modules"}
        command = [installed / "bin/python3", "-m", "pytest", "-p", "no:cacheprovider", "--tb=short", "--timeout=300"]
        command += ["--junit-xml=report.xml", *select_tests(suite, protocol, address, installed, work)]
        environment = os.environ | OFFLINE | variables
        ended = subprocess.run(command, cwd=work, env=environment, stdout=output, stderr=output, check=False)
        if ended.returncode not in (0, 1):
            sys.exit(f"{suite} did not run: see {log}")
        return list(ElementTree.parse(work / "report.xml").iter("testcase"))


def known_failure(test: str) -> str | None:
    """The reason that known_failures.txt gives for this test."""
    reason = None
    for line in (HERE / "known_failures.txt").read_text().splitlines():
        if not line.startswith(" "):
            reason = line
        elif fnmatchcase(test, line.strip().replace("[", "[[]")):
            return reason
    return None


def judge(suite: str, protocol: int, case: ElementTree.Element) -> tuple[str, str]:
    """Returns one of OUTCOMES, and its reason."""
    test = f"{suite} resp{protocol} {case.get('name')}"
    messages = {child.tag: child.get("message", "").partition("\n")[0] for child in case}
    failure, reason = messages.get("failure", messages.get("error")), known_failure(test)
    if failure is not None:
        return ("known failures", reason) if reason else ("unexpected", f"{test}: {failure[:200]}")
    if "skipped" in messages:
        return "skipped", messages["skipped"]
    return ("unexpected", f"{test} passes, but is a known failure") if reason else ("passed", "")


@contextmanager
def started(options: argparse.Namespace) -> Iterator[str]:
    """Runs the nodes, and yields the address of one. Their logs stay in the cache."""
    directory = options.cache / "nodes"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    cluster = Cluster(options.dstore.resolve(), directory, 6 if options.churn else 1)
    try:
        for node in range(len(cluster.nodes)):
            cluster.start(node)
        cluster.wait()
        if options.churn:
            cluster.churn()
        yield cluster.entries()[0]
        if any(process.poll() is not None for process in filter(None, [*cluster.nodes, cluster.churner])):
            sys.exit(f"a process has stopped: see the logs in {directory}")
        if options.churn:
            reshapes, moves = cluster.changes("split at", "merged at"), cluster.changes("moved ")
            print(f"\n{reshapes} splits and merges, {moves} moves")
            if reshapes == 0 or moves == 0:
                sys.exit("the ranges did not change enough")
    finally:
        cluster.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("suites", nargs="*", default=list(SUITES), help=f"some of {', '.join(SUITES)}")
    server = parser.add_mutually_exclusive_group(required=True)
    server.add_argument("--dstore", type=pathlib.Path, help="the program to start")
    server.add_argument("--address", help="HOST:PORT of a running server, which loses all its data")
    parser.add_argument("--cache", required=True, type=pathlib.Path, help="directory for libraries and logs")
    parser.add_argument("--churn", action="store_true", help="use six nodes, and split, merge and move ranges")
    parser.add_argument("--protocol", type=int, choices=[2, 3], help="both by default")
    options = parser.parse_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"no such suite: {', '.join(unknown)}")
    options.cache = options.cache.resolve()
    for suite in options.suites:
        install(SUITES[suite], options.cache)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    reasons: Counter[tuple[str, str]] = Counter()
    with started(options) if options.dstore else nullcontext(options.address) as address:
        print(f"| suite | protocol | {' | '.join(OUTCOMES)} |\n|---|---|---|---|---|---|")
        for suite in options.suites:
            for protocol in [options.protocol] if options.protocol else [2, 3]:
                if protocol == 3 and suite in ONLY_RESP2:
                    continue
                results = [judge(suite, protocol, case) for case in run_suite(suite, protocol, address, options)]
                reasons.update(result for result in results if result[0] != "passed")
                counts = Counter(outcome for outcome, _ in results)
                cells = " | ".join(str(counts[outcome]) for outcome in OUTCOMES)
                print(f"| {suite} | RESP{protocol} | {cells} |", flush=True)
        print()
        for (outcome, reason), count in sorted(reasons.items()):
            print(f"- {count} {outcome}: {reason}")
    if any(outcome == "unexpected" for outcome, _ in reasons):
        sys.exit(f"the logs are in {options.cache}")


if __name__ == "__main__":
    main()
