"""Bloom and cuckoo filters, count-min sketches, top-k and t-digests, with valid and invalid arguments.

DUMP and SCANDUMP are among the requests, so the stored bytes are compared too. A top-k sketch decays always or never, which leaves
nothing to chance.
"""

import re
from collections.abc import Callable, Iterator
from random import Random

from wire import Reply, Request

KEYS = ["a", "b", "c"]
# None begins like an option, because the oracle looks only at the first letters of those.
ODD_WORDS = ["x", "", "-1", "0", "1", "1.5", "-nan", "items"]
# The errors of the oracle for arguments out of range, which Redis 8 words differently.
OLD_RANGE_ERRORS = re.compile(
    r"ERR \(.*|ERR expansion should.*|Bad argument received|Capacity must be at least.*|.*must be an integer between.*"
)
TOP_K_PAYLOAD = bytes.fromhex("07814e8a4af9360f1000")

Words = list[str | int | float]


def items(random: Random, count_max: int = 1) -> Words:
    return [
        f"url{random.randrange(random.choice([10, 300]))}" * random.choice([1, 1, 3])
        for _ in range(random.randint(1, count_max))
    ]


def options(random: Random, *choices: Words) -> Words:
    return [word for choice in choices if random.random() < 0.4 for word in choice]


def bloom(random: Random, key: str) -> list[Words]:
    rate, capacity = random.choice([0.25, 0.1, 0.01, 1e-5, 1e-12]), random.choice([1, 5, 40, 3000])
    expansion: Words = ["EXPANSION", random.randint(1, 4)]
    inserted = options(random, ["CAPACITY", capacity], ["ERROR", rate], expansion, ["NOCREATE"], ["NONSCALING"])
    return [
        ["BF.RESERVE", key, rate, capacity, *options(random, expansion, ["NONSCALING"])],
        ["BF.ADD", key, *items(random)],
        ["BF.MADD", key, *items(random, 30)],
        ["BF.INSERT", key, *inserted, "ITEMS", *items(random, 8)],
        ["BF.EXISTS", key, *items(random)],
        ["BF.MEXISTS", key, *items(random, 8)],
        ["BF.INFO", key, *options(random, [random.choice(["capacity", "SIZE", "FILTERS", "ITEMS", "EXPANSION"])])],
        [random.choice(["BF.CARD", "BF.DEBUG"]), key],
        ["BF.SCANDUMP", key, random.choice([0, 0, 1, 9, 17])],
        ["BF.LOADCHUNK", key, random.randint(1, 30), "abc"],
    ]


def cuckoo(random: Random, key: str) -> list[Words]:
    capacity = random.choice([8, 20, 100, 3000])
    tuning = options(
        random,
        ["BUCKETSIZE", random.randint(1, 4)],
        ["MAXITERATIONS", random.choice([1, 3, 100])],
        ["EXPANSION", random.choice([0, 1, 2])],
    )
    inserted = options(random, ["CAPACITY", capacity], ["NOCREATE"])
    return [
        ["CF.RESERVE", key, capacity, *tuning],
        [random.choice(["CF.ADD", "CF.ADDNX"]), key, *items(random)],
        [random.choice(["CF.INSERT", "CF.INSERTNX"]), key, *inserted, "ITEMS", *items(random, 6)],
        *(["CF.DEL", key, *items(random)] for _ in range(3)),
        [random.choice(["CF.EXISTS", "CF.COUNT"]), key, *items(random)],
        ["CF.MEXISTS", key, *items(random, 8)],
        [random.choice(["CF.INFO", "CF.DEBUG", "CF.COMPACT"]), key],
        ["CF.SCANDUMP", key, random.choice([0, 1])],
    ]


def count_min(random: Random, key: str) -> list[Words]:
    increments = [word for item in items(random, 5) for word in (item, random.choice([0, 1, 1, 7, 1000, 2**31]))]
    sources = random.choices(KEYS, k=random.randint(1, 3))
    weights: Words = ["WEIGHTS", *(random.choice([0, 1, 2, -1]) for _ in sources)]
    return [
        ["CMS.INITBYDIM", key, random.choice([7, 7, 7, 300]), 3],
        ["CMS.INITBYPROB", key, random.choice([0.3, 0.3, 0.01]), random.choice([0.125, 0.125, 0.5, 0.003])],
        *(["CMS.INCRBY", key, *increments] for _ in range(2)),
        ["CMS.QUERY", key, *items(random, 5)],
        ["CMS.MERGE", key, len(sources), *sources, *options(random, weights)],
        ["CMS.INFO", key],
    ]


def top_k(random: Random, key: str) -> list[Words]:
    sizes = [random.choice([1, 3, 40]), random.choice([1, 8, 100]), random.randint(1, 4)]
    return [
        ["TOPK.RESERVE", key, *sizes, random.choice([1, 1e-30])],
        *(["TOPK.ADD", key, *items(random, 20)] for _ in range(2)),
        ["TOPK.INCRBY", key, *items(random), random.choice([0, 2, 50, 100_001])],
        [random.choice(["TOPK.QUERY", "TOPK.COUNT"]), key, *items(random, 5)],
        ["TOPK.LIST", key, *options(random, ["WITHCOUNT"])],
        ["TOPK.INFO", key],
    ]


def t_digest(random: Random) -> Iterator[Request]:
    """Each digest gets all its observations before it is read, because Redis's reads change how later ones are merged."""
    for key in KEYS:
        values = [random.gauss(0, 100) for _ in range(random.choice([0, 2, 3, 20, 100, 700]))]
        yield ["TDIGEST.CREATE", key, *options(random, ["COMPRESSION", random.choice([5, 30, 200])])]
        yield ["TDIGEST.ADD", key, *values]
    for key in random.choices(KEYS, k=2):
        yield ["TDIGEST.MERGE", f"{key}-merged", 1, key, *options(random, ["COMPRESSION", 50]), "OVERRIDE"]
    yield ["TDIGEST.MERGE", "all", 3, *KEYS]
    for _ in range(100):
        key = random.choice([*KEYS, "a-merged", "all"])
        numbers = [random.choice([random.gauss(0, 100), "inf", "-inf"]) for _ in range(3)]
        fractions = sorted(random.choice([0, 0.5, 1, random.random(), random.random()]) for _ in range(2))
        reads: list[Words] = [
            [random.choice(["TDIGEST.QUANTILE", "TDIGEST.TRIMMED_MEAN"]), key, *fractions],
            [random.choice(["TDIGEST.CDF", "TDIGEST.RANK", "TDIGEST.REVRANK"]), key, *numbers],
            [random.choice(["TDIGEST.BYRANK", "TDIGEST.BYREVRANK"]), key, random.randrange(4), random.randrange(120)],
            [random.choice(["TDIGEST.MIN", "TDIGEST.MAX"]), key],
        ]
        yield mutated(random, random.choice(reads))
    yield from (["TDIGEST.RESET", "a"], ["TDIGEST.INFO", "a"], ["TDIGEST.ADD", "a", 1, 2], ["TDIGEST.INFO", "a"])


def mutated(random: Random, request: Words) -> Words:
    """Mostly the same request. Otherwise it loses a word behind its key, or one is replaced."""
    if random.random() > 0.1 or len(request) < 3:
        return request
    at = random.randrange(2, len(request))
    if request[at - 1] == "EXPANSION":
        return request  # Redis 8 takes 0 for NONSCALING, which the oracle refuses.
    return [*request[:at], *options(random, [random.choice(ODD_WORDS)]), *request[at + 1 :]]


def episode(random: Random) -> Iterator[Request]:
    families: list[Callable[[Random, str], list[Words]] | None] = [bloom, cuckoo, count_min, top_k, None]
    family = random.choice(families)
    if family is None:
        yield from t_digest(random)
        return
    yield from (family(random, key)[0] for key in KEYS[:2])
    for _ in range(150):
        key = random.choice(KEYS)
        if random.random() < 0.08:
            yield random.choice([["DEL", key], ["SET", "c", 1], ["TYPE", key], ["DUMP", key], ["DUMP", key]])
        else:
            yield mutated(random, random.choice(family(random, key)))


def comparable(request: Request, reply: Reply) -> object:
    """A payload without its RDB version and checksum."""
    return reply.text.encode(errors="surrogateescape")[:-10] if request[0] == "DUMP" else reply


def excuse(request: Request, expected: Reply, actual: Reply) -> str | None:
    if expected.kind == actual.kind == "-" and OLD_RANGE_ERRORS.fullmatch(expected.text):
        return "Redis 8 has other words for a parameter out of range"
    if request[0] == "TOPK.LIST" and request[2:] == [""]:
        return "the oracle takes any beginning of an option for that option"
    if request[0] == "CF.SCANDUMP" and expected.items and expected.items[0].text == "0":
        return "the oracle gives no chunks of an empty cuckoo filter"
    if request[0] == "DUMP" and expected.text.encode(errors="surrogateescape").startswith(TOP_K_PAYLOAD):
        return "the oracle's payload of a top-k sketch has addresses of its memory"
    return None
