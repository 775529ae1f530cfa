"""Sends the same random requests to an oracle and to a node, and compares replies, keyspace events and invalidations.

A run consists of episodes. Each empties both servers, has a seed of its own, and ends at its first difference.
"""

import argparse
import re
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from itertools import zip_longest
from random import Random

from connection import PATIENCE_S, Connection, Reply, Request
from differences import (
    LEFT_OUT,
    agree,
    comparable_events,
    depends_on_chance,
    differs_on_purpose,
    unordered,
    with_short_numbers,
)
from grammar import FUTURE, KEYS, Grammar

EPISODE_REQUESTS = 500
SCRIPT = "redis.setresp(tonumber(ARGV[1])) return redis.pcall(unpack(ARGV, 2))"
CONTENTS = {"string": "get _", "hash": "hgetall _", "list": "lrange _ 0 -1", "set": "smembers _",
            "zset": "zrange _ 0 -1 withscores", "stream": "xinfo stream _ full count 0"}  # fmt: skip

Pair = list[Connection]
"""A connection to the oracle, and one to the node."""


class Difference(Exception):
    def __init__(self, about: object, theirs: object, ours: object) -> None:
        texts = repr(theirs), repr(ours)
        start = max(0, next((at for at, (a, b) in enumerate(zip_longest(*texts)) if a != b), 0) - 100)
        super().__init__(f"{about!r:.600}\n  oracle: {texts[0][start:]:.250}\n  node:   {texts[1][start:]:.250}")


def eventually(holds: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.001)
    return True


class Episode(ExitStack):
    def __init__(self, options: argparse.Namespace, grammar: Grammar) -> None:
        super().__init__()
        self.options, self.grammar, self.random = options, grammar, grammar.random
        self.names = [
            name for name in grammar.commands if name not in LEFT_OUT and re.fullmatch(options.commands, name)
        ]
        self.drawn = 0
        self.main = self.connect(self.random.choice([2, 3]))
        self.listeners: Pair = []

    def connect(self, protocol: int) -> Pair:
        addresses = self.options.oracle, self.options.node
        return [self.enter_context(closing(Connection(address, protocol))) for address in addresses]

    def run(self) -> None:
        self.grammar.members = self.random.choice([4, 8, 8, 8, 40, 300])
        events = "" if self.options.valkey else self.random.choice(["", "KAnocS", "EAnTIV", "KAm"])
        self.exchange([["flushall"], ["config", "set", "notify-keyspace-events", events]])
        # Half of the episodes stay with one type, to get deeper into its states.
        if self.random.random() < 0.5:
            group = self.grammar.commands[self.random.choice(self.names)]["group"]
            self.names = [name for name in self.names if self.grammar.commands[name]["group"] == group]
        self.exchange([request for key in KEYS if key[1] != "3" for request in self.grammar.filling(key)])
        if events:
            self.listeners = self.connect(2)
            self.exchange([["psubscribe", "__*"]], self.listeners)
            self.events()
        scenes = [self.pipeline] * 5 + [self.transaction, self.scripts, self.blocking, self.tracking, self.refill]
        while self.drawn < EPISODE_REQUESTS:
            self.random.choice(scenes)()
        for db in "10":
            kinds = self.exchange([["select", db], ["keys", "*"], *(["type", key] for key in KEYS)])[2:]
            stored = [(key, kind.text) for key, kind in zip(KEYS, kinds, strict=True) if kind.text != "none"]
            # Redis writes the result of PFCOUNT into the first 16 bytes.
            looks = [
                ("getrange _ 16 -1" if key[0] == "p" and kind == "string" else CONTENTS[kind], key)
                for key, kind in stored
            ]
            self.exchange([line.replace("_", key).split() for look, key in looks for line in (look, "pexpiretime _")])

    def draw(self, names: list[str], damage: float = 0.2) -> list[Request]:
        """A request, after those that make it repeatable. None if there is no such request."""
        for _ in range(20 if names else 0):
            request = self.grammar.request(
                self.random.choice(names), self.random.random() < damage and not self.options.valkey
            )
            if not depends_on_chance(request) and not differs_on_purpose(request):
                self.drawn += 1
                is_automatic = request[0] == "xadd" and "*" in request
                return [["xadd", request[1], FUTURE, "f", "v"], request] if is_automatic else [request]
        return []

    def several(self, names: list[str], most: int) -> list[Request]:
        return [request for _ in range(self.random.randint(1, most)) for request in self.draw(names)]

    def having(self, flag: str) -> list[str]:
        return [name for name in self.names if flag in self.grammar.flags[name]]

    def never_blocking(self, names: list[str]) -> list[str]:
        return [name for name in names if "blocking" not in self.grammar.flags[name]]

    def check(self, request: Request, theirs: Reply, ours: Reply) -> None:
        if self.options.verbose:
            print(request, theirs)
        if self.options.valkey:
            # Errors, coordinates and the figures of streams are written as in Redis. Places have an order only on request.
            if theirs.kind == ours.kind == "-" or request[0] == "xinfo":
                return
            theirs, ours = with_short_numbers(theirs), with_short_numbers(ours)
            if "BYPOLYGON" in request and not {"ASC", "DESC"} & {*request}:
                theirs, ours = unordered(theirs), unordered(ours)
        if not agree(request[4:] if request[0] == "eval" else request, theirs, ours):
            raise Difference(request, theirs, ours)

    def exchange(self, requests: list[Request], pair: Pair | None = None) -> list[Reply]:
        oracle, node = pair or self.main
        oracle.send(requests)
        node.send(requests)
        # All replies are read first, so that no request is left to run in the next episode.
        replies = [(oracle.read(), node.read()) for _ in requests]
        for request, (theirs, ours) in zip(requests, replies, strict=True):
            self.check(request, theirs, ours)
        return [theirs for theirs, _ in replies]

    def events(self, senders: Pair | None = None) -> list[list[tuple[Reply, ...]]]:
        """The messages of each server since the last call."""
        heard: list[list[tuple[Reply, ...]]] = [[], []]
        for sender, listener, messages in zip(senders or self.main, self.listeners, heard, strict=False):
            sender.call("publish", "__end", "")
            while (message := listener.read().items[2:])[0].text != "__end":
                messages.append(message)
        return heard

    def play(self, requests: list[Request]) -> None:
        for part in [[request] for request in requests] if self.options.steps else [requests]:
            self.exchange(part)
            self.check_events(part)

    def check_events(self, requests: list[Request], senders: Pair | None = None) -> None:
        theirs, ours = (comparable_events(requests, events) for events in self.events(senders))
        if theirs != ours:
            raise Difference(("events", requests), theirs, ours)

    def pipeline(self) -> None:
        self.play(self.several(self.never_blocking(self.names), 30))

    def refill(self) -> None:
        self.play(
            [request for key in self.random.sample(KEYS, 5) for request in [["del", key], *self.grammar.filling(key)]]
        )

    def scripts(self) -> None:
        self.play(
            [["eval", SCRIPT, "0", self.random.choice("223"), *request] for request in self.several(self.names, 12)]
        )

    def transaction(self) -> None:
        requests = self.several(self.names, 8)
        self.exchange([["multi"], *requests])
        theirs, ours = (connection.call("exec") for connection in self.main)
        if not len(theirs.items) == len(ours.items) == len(requests):
            self.check(["exec"], theirs, ours)
        for one in zip(requests, theirs.items, ours.items, strict=False):
            self.check(*one)
        self.check_events(requests)

    def blocking(self) -> None:
        """A client may block. Then one of its keys is written; if that does not wake it, CLIENT UNBLOCK does."""
        for request in self.draw(self.having("blocking"), damage=0):
            waiters = self.connect(self.random.choice([2, 3]))
            ids = [waiter.call("client", "id").text for waiter in waiters]
            self.wake(request, waiters, ids)
            reply = waiters[0].read()
            self.check(request, reply, waiters[1].read())
            # The messages of two connections have no order.
            both = zip(self.events(waiters), self.events(), strict=True)
            theirs, ours = (comparable_events([request], sorted(a + b)) for a, b in both)
            # A node looks at the streams with `$` first. If that fails, it has missed no other key.
            if theirs != ours and not (reply.kind == "-" and "$" in request):
                raise Difference(("events of blocked", request), theirs, ours)

    def wake(self, request: Request, waiters: Pair, ids: list[str]) -> None:
        def shows(side: int, text: str) -> bool:
            return text in self.main[side].call("client", "list", "id", ids[side]).text

        for side, waiter in enumerate(waiters):
            waiter.send([request])
            assert eventually(partial(shows, side, f"cmd={request[0]}")), f"{request} does not start"
        if not shows(0, "flags=b"):
            return
        # Nothing tells when the request has reached the leader, and `$` depends on that.
        if "$" not in request:
            key = next(word for word in request if word in KEYS)
            letter = {"list": "l", "stream": "x"}.get(self.grammar.commands[request[0]]["group"], "z")
            name, _, *rest = self.grammar.filling(letter + "1")[0]
            self.exchange([[name, key, *rest]])
        if shows(0, "flags=b"):
            for connection, client in zip(self.main, ids, strict=True):
                connection.call("client", "unblock", client)

    def tracking(self) -> None:
        """A client reads, another writes. The node may invalidate more than the oracle, but not less."""
        readers = self.connect(3)
        self.exchange([["client", "tracking", "on"]], readers)
        reads = self.several(self.never_blocking(self.having("readonly")), 8)
        self.exchange(reads, readers)
        self.check_events(reads, readers)
        writes = self.several(self.never_blocking(self.having("write")), 8)
        before = self.versions()
        self.play(writes)
        # Redis also invalidates after some writes that change nothing.
        changed = {key for key, old, new in zip(KEYS, before, self.versions(), strict=True) if old != new}

        def invalidated(reader: Connection) -> set[str]:
            reader.call("ping")
            return {key for push in reader.pushes for key in push.items[1].plain() or KEYS}

        theirs = invalidated(readers[0]) & changed
        if not eventually(lambda: theirs <= invalidated(readers[1])):
            raise Difference(("invalidations", reads, writes), theirs, invalidated(readers[1]))
        for reader in readers:
            reader.close()

    def versions(self) -> list[tuple[Reply, Reply]]:
        oracle = self.main[0]
        oracle.send([[name, key] for key in KEYS for name in ("dump", "pexpiretime")])
        versions = [(oracle.read(), oracle.read()) for _ in KEYS]
        self.events()  # only the oracle has missed these keys
        return versions


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("oracle", help="HOST:PORT of a Redis, which is emptied")
    parser.add_argument("node", help="HOST:PORT of a node, whose cluster is emptied")
    parser.add_argument("--requests", type=int, default=1, help="how many to draw, at least")
    parser.add_argument("--seed", type=int, default=1, help="of the first episode")
    parser.add_argument("--commands", default=".*", help="a regular expression for their names")
    parser.add_argument("--valkey", action="store_true", help="the oracle is Valkey: no events, no texts of errors")
    parser.add_argument("--steps", action="store_true", help="compare events after each request")
    parser.add_argument("--verbose", action="store_true", help="print each request with the oracle's reply")
    options = parser.parse_args()
    grammar = Grammar(Connection(options.oracle, 3), Random())
    seed, drawn, differences = options.seed, 0, 0
    while drawn < options.requests and differences < 100:
        grammar.random.seed(seed)
        with Episode(options, grammar) as episode:
            try:
                episode.run()
            except Difference as difference:
                differences += 1
                print(f"seed {seed}: {difference}", flush=True)
            except OSError as error:
                error.add_note(f"seed {seed}")
                raise
        seed, drawn = seed + 1, drawn + episode.drawn
        if (seed - options.seed) % 50 == 0:
            print(f"{drawn} requests so far", flush=True)
    print(f"{drawn} requests in {seed - options.seed} episodes, {differences} differences")
    return int(differences > 0)


if __name__ == "__main__":
    sys.exit(main())
