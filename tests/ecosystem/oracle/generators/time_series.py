"""Time series with retention, duplicates, rules and labels, with valid and invalid arguments.

The oracle has faults that Redis 8's documentation does not share, so these requests are left out:

- reversed reads with first, last, twa, LATEST or EMPTY, and EMPTY at the edges of a read or with twa on a destination;
- a deletion of the last sample of a series with rules, which crashes it;
- a sample out of order as the first one for a rule, which it also counts in the next bucket;
- RENAME onto a series, which stays in its index.

These are left out because the oracle's results differ from those of the exact model in crates/kv/tests/suite:

- a sample out of order or a deletion with a twa rule, after which it keeps the old values of the buckets beside it;
- a sample out of order with a rule and a retention, after which the bucket lacks its expired samples;
- twa with a filter, whose line leads to rejected samples, and with LATEST, whose line misses an open bucket behind the read;
- BUCKETTIMESTAMP for a bucket that begins before 0.
"""

import math
import re
from collections.abc import Iterator
from random import Random

from wire import Reply, Request

Words = list[str | int | float]

RAW = ["a", "b", "c"]
# Only rules write to these.
COMPACTED = ["d", "e"]
REDUCERS = ["avg", "sum", "min", "max", "range", "count", "std.p", "std.s", "var.p", "var.s"]
ORDERED = ["first", "last", "twa"]
POLICIES = ["BLOCK", "first", "LAST", "last", "MIN", "MAX", "SUM"]
ODD_WORDS = ["x", "-1", "1.5"]
# What depends on the size of chunks.
SIZES = ("memoryUsage", "chunkCount")


def options(random: Random, *choices: Words, share: float = 0.3) -> Words:
    return [word for choice in choices if random.random() < share for word in choice]


def value(random: Random) -> float:
    return random.choice(
        [random.randint(-5, 5), round(random.uniform(-1, 30), 2), random.random() * 10 ** random.randint(-9, 19)]
        if random.random() < 0.2
        else [random.randint(0, 9), round(random.uniform(0, 30), 1)]
    )


def settings(random: Random) -> Words:
    labels: Words = ["LABELS", *options(random, ["kind", "cpu"], ["room", random.choice("xyz")], ["id", 7], share=0.8)]
    return options(
        random,
        ["CHUNK_SIZE", random.choice([4096, 8192, 50])],
        ["ENCODING", random.choice(["compressed", "UNCOMPRESSED"])],
        ["DUPLICATE_POLICY", random.choice(POLICIES)],
        ["IGNORE", random.randint(0, 9), random.randint(0, 4)],
    ) + options(random, labels, share=0.8)


def matchers(random: Random) -> Words:
    others = ["room=x", "room!=y", "room=(x,z)", "room!=(x,z)", "id=", "id!=", "id=7", "room=()", "room", "room=(x"]
    first = random.choice(["kind=cpu", "kind=cpu", "room=(x,y)", "kind!=cpu"])
    return ["FILTER", first, *random.sample(others, random.choice([0, 0, 1, 2]))]


def shown_labels(random: Random) -> Words:
    return options(random, ["WITHLABELS"], ["SELECTED_LABELS", "room", "other"])


class Episode:
    def __init__(self, random: Random) -> None:
        self.random, self.now = random, random.choice([0, 1000, 1_700_000_000_000])
        self.first, self.step = self.now, random.choice([3, 20, 1000])
        self.has_retention = random.random() < 0.3
        self.is_ordered = random.random() < (0.5 if self.has_retention else 0.25)
        self.has_rules = self.is_ordered or not self.has_retention
        self.has_twa_rules = self.is_ordered and not self.has_retention

    def recent(self) -> int:
        reach = self.random.choice([3 * self.step, self.now - self.first])
        return max(self.now - self.random.randint(0, reach), 0)

    def later(self) -> int:
        self.now += self.random.randint(1, self.step)
        return self.now

    def time(self) -> int:
        return self.later() if self.is_ordered or self.random.random() < 0.85 else self.recent()

    def span(self) -> Words:
        start, end = sorted([self.recent(), self.recent()])
        return [self.random.choice(["-", start]), self.random.choice(["+", end])]

    def query(self, is_reversed: bool, is_raw: bool) -> Words:
        random, span = self.random, self.span()
        aggregator = random.choice(REDUCERS if is_reversed else REDUCERS + ORDERED)
        aggregation: Words = ["AGGREGATION", aggregator, self.step * random.choice([1, 4, 50])]
        alignment = options(random, ["ALIGN", random.choice(["start", "+", 7])], share=0.2)
        if not alignment or self.first > 1000:
            aggregation += options(random, ["BUCKETTIMESTAMP", random.choice(["-", "+", "~", "start", "mid", "END"])])
        filters: Words = []
        if span == ["-", "+"] and not is_reversed and (is_raw or aggregator != "twa") and random.random() < 0.4:
            aggregation += ["EMPTY"]
        elif aggregator != "twa":
            listed: Words = ["FILTER_BY_TS", *(self.recent() for _ in range(9))]
            filters = options(random, ["FILTER_BY_VALUE", 2, 20], listed, share=0.15)
        aggregation = alignment + aggregation
        count: Words = ["COUNT", random.choice([1, 5, 100])]
        latest: Words = [] if is_reversed or (aggregator == "twa" and span[1] != "+") else ["LATEST"]
        return [*span, *options(random, latest, count), *filters, *options(random, aggregation, share=0.7)]

    def writes(self) -> Iterator[Words]:
        random = self.random
        key, target = random.choice(RAW), random.choice(COMPACTED)
        choice = random.randrange(20)
        if choice < 6:
            on_duplicate: Words = ["ON_DUPLICATE", random.choice(POLICIES)]
            yield ["TS.ADD", key, self.time(), value(random), *options(random, on_duplicate), *settings(random)]
        elif choice < 12:
            triples = [(random.choice(RAW), self.time(), value(random)) for _ in range(random.choice([3, 40]))]
            yield ["TS.MADD", *(word for triple in triples for word in triple)]
        elif choice == 12:
            yield [random.choice(["TS.INCRBY", "TS.DECRBY"]), key, value(random), "TIMESTAMP", self.time()]
        elif choice == 13 and not self.has_twa_rules:
            yield ["TS.ADD", key, self.later() + self.step * 50, 1]
            self.now += self.step * 50
            yield ["TS.DEL", key, *sorted([max(self.recent() - self.step * 50, 0) for _ in range(2)])]
        elif choice < 15:
            yield ["TS.CREATE", random.choice([key, target]), *settings(random)]
        elif choice == 15:
            yield ["TS.ALTER", key, *settings(random)]
        elif choice < 19 and self.has_rules:
            aggregators = [*REDUCERS, "first", "last", *(["twa"] * 6 if self.has_twa_rules else [])]
            rule: Words = ["AGGREGATION", random.choice(aggregators), self.step * random.choice([2, 15])]
            yield ["TS.CREATE", target, *settings(random)]
            yield ["TS.CREATERULE", key, target, *rule, *options(random, [random.randint(0, 9)])]
            yield ["TS.ADD", key, self.later() + 9, 100 + self.now % 2 * 100, "ON_DUPLICATE", "SUM"]
            self.now += 9
        else:
            other = random.choice(RAW)
            yield ["DEL", other]
            removals: list[Words] = [["TS.DELETERULE", key, target], ["DEL", target], ["RENAME", key, other]]
            yield random.choice([*removals, ["COPY", key, other]])

    def read(self) -> Words:
        random, is_reversed = self.random, self.random.random() < 0.3
        key, reverse = random.choice(RAW + COMPACTED), "REV" if is_reversed else ""
        groups = options(random, ["GROUPBY", random.choice(["room", "kind"]), "REDUCE", random.choice(REDUCERS)])
        reads: list[Words] = [
            *([f"TS.{reverse}RANGE", key, *self.query(is_reversed, key in RAW)] for _ in range(4)),
            [f"TS.M{reverse}RANGE", *self.query(is_reversed, False), *shown_labels(random), *matchers(random), *groups],
            ["TS.GET", key, *options(random, ["LATEST"])],
            ["TS.MGET", *options(random, ["LATEST"]), *shown_labels(random), *matchers(random)],
            ["TS.QUERYINDEX", *matchers(random)[1:]],
            ["TS.INFO", key],
        ]
        words = random.choice(reads)
        if random.random() < 0.05:
            words[random.randrange(1, len(words))] = random.choice(ODD_WORDS)
        return words


def episode(random: Random) -> Iterator[Request]:
    state = Episode(random)
    if state.has_retention:
        yield ["TS.CREATE", "a", "RETENTION", state.step * random.choice([30, 200]), "LABELS", "kind", "cpu"]
    for _ in range(150):
        if random.random() < 0.4:
            yield from state.writes()
        else:
            yield state.read()


def is_read(request: Request) -> bool:
    return "RANGE" in str(request[0]) or "GET" in str(request[0]) or request[0] in ("TS.INFO", "TS.QUERYINDEX")


def plain(reply: Reply) -> object:
    """The reply without the words that Redis 8 has added to one error, and with one notation for numbers of 16 digits."""
    if reply.kind == "-":
        return reply.text.partition(", or either")[0]
    if reply.kind == "+" and reply.text.endswith("E15"):
        return reply.kind, f"{float(reply.text):.0f}"
    return [plain(item) for item in reply.items] if reply.items else (reply.kind, reply.text)


def comparable(request: Request, reply: Reply) -> object:
    if request[0] != "TS.INFO" or reply.kind == "-":
        return plain(reply)
    fields = {name: plain(field) for name, field in reply.pairs().items() if name not in SIZES}
    return fields | {"duplicatePolicy": reply.pairs()["duplicatePolicy"].text or "block"}


def are_near(expected: Reply, actual: Reply) -> bool:
    if expected.items or actual.items:
        pairs = zip(expected.items, actual.items, strict=False)
        return len(expected.items) == len(actual.items) and all(are_near(*pair) for pair in pairs)
    if expected == actual or expected.kind not in "+," or actual.kind != expected.kind:
        return expected == actual
    return math.isclose(float(expected.text), float(actual.text), rel_tol=1e-9)


def last_samples(request: Request, reply: Reply) -> dict[str, int]:
    """The time of the last sample of each series in the reply."""
    if request[0] == "TS.INFO":
        return {str(request[1]): int(reply.pairs()["lastTimestamp"].text)}
    if request[0] == "TS.GET":
        rows = {str(request[1]): reply}
    elif reply.kind == "%":
        rows = {name: parts.items[-1] for name, parts in reply.pairs().items()}
    else:
        rows = {entry.items[0].text: entry.items[-1] for entry in reply.items}
    return {name: int(row.items[0].text) for name, row in rows.items() if row.items}


def excuse(request: Request, expected: Reply, actual: Reply) -> str | None:
    if "-" in (expected.kind, actual.kind):
        return None
    if request[0] == "TS.DEL" and int(actual.text) < int(expected.text):
        return "TS.DEL also counts the samples beyond the retention that are not freed yet"
    if request[0] in ("TS.GET", "TS.MGET", "TS.INFO"):
        theirs, ours = last_samples(request, expected), last_samples(request, actual)
        if any(ours.get(key, 0) > theirs.get(key, 0) for key in COMPACTED):
            return "the oracle forgets the last sample of a destination if a correction has added it"
    if request[0] == "TS.RANGE" and "LATEST" in request and len(expected.items) > 1:
        *earlier, latest = expected.items
        if int(latest.items[0].text) < int(earlier[-1].items[0].text) and earlier == list(actual.items):
            return "the oracle puts an open bucket behind the later samples of an earlier rule"
    if request[-1] == "count" and "EMPTY" in request and "nan" in str(expected).lower():
        return "the oracle counts NaN among empty buckets, and Redis 8 documents 0"
    if any(word in request for word in ("var.p", "var.s")) and re.search(r"[+,]-\d", str(expected)):
        return "the oracle's variance is negative"
    if "RANGE" in str(request[0]) or "GET" in str(request[0]):
        return "the last digits of an aggregate" if are_near(expected, actual) else None
    return None
