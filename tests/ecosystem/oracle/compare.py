"""Sends the same generated requests to the oracle of the modules and to DSTORE, and compares the replies.

Each seed is one episode. It starts with FLUSHALL, and uses RESP2 if the seed is even, or else RESP3.
In half of the episodes, the first search waits until DSTORE has put the documents into segments.
A generator is a module in generators/ with these functions, of which only the first is required:

    episode(random) -> Iterable[Request]
    comparable(request, reply) -> object               the reply without what has no meaning, such as an order
    excuse(request, expected, actual) -> str | None    the reason for a known difference
    is_read(request) -> bool                           whether the episode can go on after an unknown difference

crates/kv/tests/suite/recorded.rs describes the recordings, and replays them.
"""

import argparse
import importlib
import itertools
import pathlib
import re
import shlex
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack, closing
from random import Random

from servers import ROOT, Server
from wire import Connection, Reply, Request, to_bytes

RECORDINGS = ROOT / "crates/kv/tests/suite/recorded"
GENERATORS = sorted(path.stem for path in (ROOT / "tests/ecosystem/oracle/generators").glob("[a-z]*.py"))
# DSTORE compresses no payloads.
ORACLE_OPTIONS = ["--rdbcompression", "no"]
EXACT, EQUIVALENT, DIFFERENT, CRASH = "the same bytes", "equivalent", "DIFFERENT", "the oracle crashes or hangs"


def line(mark: str, words: Iterable[bytes]) -> str:
    """A line of a recording."""
    escaped = (re.sub(rb"[^ -~]|`", lambda found: b"`%02x" % found[0][0], word).decode() for word in words)
    return mark + "\t".join(escaped) + "\n"


def shown(request: Request) -> str:
    return " ".join(shlex.quote(to_bytes(word).decode(errors="backslashreplace")) for word in request)


class Comparison:
    """The episodes of one generator."""

    def __init__(self, name: str, ours: Connection, options: argparse.Namespace) -> None:
        self._name, self._ours, self._options = name, ours, options
        self._generator = importlib.import_module(f"generators.{name}")
        self._verdicts: Counter[str] = Counter()
        self._server = Server(options=ORACLE_OPTIONS)

    def close(self) -> None:
        self._server.close()

    def run(self) -> bool:
        """Returns whether every difference is a known one."""
        recording = []
        for seed in itertools.count(self._options.seed):
            recording += self._episode(seed)
            if self._verdicts.total() >= self._options.requests:
                break
        print(f"{self._name}: {self._verdicts.total()} requests, seeds {self._options.seed} to {seed}")
        for verdict, count in self._verdicts.most_common():
            print(f"{count:9}  {verdict}")
        if self._options.record and not self._verdicts[DIFFERENT]:
            (RECORDINGS / f"{self._name}.txt").write_text("".join(recording))
        return not self._verdicts[DIFFERENT]

    def _episode(self, seed: int) -> list[str]:
        protocol = 2 + seed % 2
        oracle = self._server.connect()
        for connection in oracle, self._ours:
            connection.call(["HELLO", protocol])
            connection.call(["FLUSHALL"])
        recording = [f"#RESP{protocol} seed {seed}\n"]
        needs_segments = seed % 4 >= 2
        for request in self._generator.episode(Random(seed)):
            if needs_segments and request[0] in ("FT.SEARCH", "FT.AGGREGATE"):
                needs_segments = False
                self._await_segments(request[1:2])
            try:
                actual = self._ours.call(request)
            except OSError as error:
                sys.exit(f"seed {seed}: {shown(request)}\n  ours: {error}")
            try:
                expected = oracle.call(request)
            except OSError:
                print(f"seed {seed}: {CRASH}: {shown(request)}")
                self._verdicts[CRASH] += 1
                self._server.close()
                self._server = Server(options=ORACLE_OPTIONS)
                break
            verdict = self._judge(request, expected, actual)
            self._verdicts[verdict] += 1
            if self._options.verbose or (verdict == DIFFERENT and self._verdicts[DIFFERENT] <= self._options.show):
                print(f"seed {seed}: {shown(request)}\n  oracle: {expected}")
                if verdict != EXACT:
                    print(f"  ours:   {actual}")
            if verdict == DIFFERENT and not getattr(self._generator, "is_read", lambda _: False)(request):
                break
            if self._options.record:
                recording.append(line(">", map(to_bytes, request)))
                recording.append(line("=" if verdict == EXACT else "~", self._ours.received[:-2].split(b"\r\n")))
        return recording

    def _await_segments(self, index: Request) -> None:
        for _ in range(1000):
            info = self._ours.call(["FT.INFO", *index])
            if info.kind == "-" or info.pairs()["pending_keys"].text == "0":
                return
            time.sleep(0.03)
        sys.exit("the documents are not indexed")

    def _judge(self, request: Request, expected: Reply, actual: Reply) -> str:
        if expected == actual:
            return EXACT
        comparable = getattr(self._generator, "comparable", None)
        if comparable and comparable(request, expected) == comparable(request, actual):
            return EQUIVALENT
        excuse = getattr(self._generator, "excuse", None)
        return (excuse and excuse(request, expected, actual)) or DIFFERENT


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("generators", nargs="*", default=GENERATORS, help=f"some of {', '.join(GENERATORS)}")
    server = parser.add_mutually_exclusive_group(required=True)
    server.add_argument("--dstore", type=pathlib.Path, help="the program to start")
    server.add_argument("--address", help="HOST:PORT or Unix socket of a running server, which loses all its data")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first episode")
    parser.add_argument("--requests", type=int, default=70_000, help="for each generator; 1 runs one episode")
    parser.add_argument("--show", type=int, default=10, help="how many differences to print")
    parser.add_argument("--verbose", action="store_true", help="print all requests and replies")
    parser.add_argument("--record", action="store_true", help="replace the recording, if the comparison passes")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    passed = True
    with ExitStack() as stack:
        if options.dstore:
            ours = stack.enter_context(closing(Server(options.dstore))).connect()
        else:
            ours = Connection(options.address)
        for name in options.generators:
            with closing(Comparison(name, ours, options)) as comparison:
                passed &= comparison.run()
    sys.exit(not passed)


if __name__ == "__main__":
    main()
