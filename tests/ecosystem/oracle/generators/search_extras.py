"""Shapes, suggestions, dictionaries, SKIPINITIALSCAN, FIRST_VALUE and the old commands for documents."""

import math
from collections.abc import Iterator
from random import Random

from wire import Request

RELATIONS = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"]
IN_ORDER = ["NOCONTENT", "SORTBY", "n", "LIMIT", 0, 100, "DIALECT", 2]

Ring = list[tuple[float, float]]


def star(random: Random, x: float, y: float, radii: tuple[float, float]) -> Ring:
    """A ring around a point, in either direction."""
    count, turn = random.randint(4, 8), random.choice([math.tau, -math.tau])
    polar = [(random.uniform(*radii), (at + random.random() / 3) * turn / count) for at in range(count)]
    return [(x + radius * math.cos(angle), y + radius * math.sin(angle)) for radius, angle in polar]


def rings(random: Random) -> list[Ring]:
    """A point or a polygon within 15 of the origin."""
    x, y = random.uniform(-5, 5), random.uniform(-5, 5)
    small, large = star(random, x, y, (2, 3)), star(random, x, y, (7, 10))
    return random.choice([[[(x, y)]], [small], [large], [large, small]])


def shapes(random: Random) -> Iterator[Request]:
    """Flat shapes lie on a grid, so that they often touch. The oracle's Earth is not quite a sphere, so those on it are small."""
    is_flat, east, north = random.random() < 0.6, random.choice([0, 13, 180]), random.choice([0, 52, -80])

    def point(x: float, y: float) -> str:
        if is_flat:
            return f"{round(x)} {round(y)}"
        return f"{(east + x / 10 + 180) % 360 - 180:.5f} {north + y / 10:.5f}"

    def shape() -> str:
        parts = rings(random)
        if len(parts[0]) == 1:
            return f"POINT({point(*parts[0][0])})"
        return "POLYGON(({}))".format("),(".join(",".join(point(*it) for it in [*ring, ring[0]]) for ring in parts))

    yield ["FT.CREATE", "g", "PREFIX", 1, "g", "SCHEMA", "n", "NUMERIC", "s", "GEOSHAPE", *["FLAT"] * is_flat]
    stored = [shape() for _ in range(12)]
    for number, text in enumerate(stored):
        yield ["HSET", f"g{number}", "n", number, "s", text]
    for _ in range(30):
        text = random.choice(stored) if random.random() < 0.2 else shape()
        yield ["FT.SEARCH", "g", f"@s:[{random.choice(RELATIONS)} $p]", "PARAMS", 2, "p", text, *IN_ORDER]


def word(random: Random, least: int, most: int) -> str:
    return "".join(random.choices("aabbcA", k=random.randint(least, most)))


def suggestions(random: Random) -> Iterator[Request]:
    """The oracle misses texts with FUZZY, and crashes with TRIM."""
    texts = [word(random, 5, 7) for _ in range(20)]
    yield ["FT.SUGADD", "s", "zzzzz", 1]
    for _ in range(25):
        options = random.choice([[], ["INCR"], ["PAYLOAD", word(random, 1, 2)]])
        yield ["FT.SUGADD", "s", random.choice(texts), round(random.uniform(1, 50), 4), *options]
    for _ in range(3):
        yield ["FT.SUGDEL", "s", random.choice(texts)]
    yield ["FT.SUGLEN", "s"]
    for _ in range(12):
        options = random.sample(["WITHSCORES", "WITHPAYLOADS"], random.randint(0, 2))
        yield ["FT.SUGGET", "s", word(random, 1, 4), *options, "MAX", random.choice([3, 30])]


def documents(random: Random) -> Iterator[Request]:
    keys = random.sample(["d1", "d2", "d3", "d4", "d5"], 5)
    changes = [
        ["FT.CREATE", "i", "PREFIX", 1, "d", "SKIPINITIALSCAN", "SCHEMA", "n", "NUMERIC", "t", "TEXT"],
        ["FT.SYNUPDATE", "i", "young", "SKIPINITIALSCAN", "child", "kid"],
        ["FT.ALTER", "i", "SKIPINITIALSCAN", "SCHEMA", "ADD", "u", "TAG"],
        ["FT.SYNUPDATE", "i", "young", "SKIPINITIALSCAN", "baby", "kid"],
        ["FT.DICTADD", "words", "aaa", *(word(random, 2, 4).lower() for _ in range(9))],
    ]
    for number, (key, change) in enumerate(zip(keys, changes, strict=True)):
        yield ["HSET", key, "n", number, "t", random.choice(["kid", "baby"]), "u", "x"]
        yield change
    for query in "*", "child", "@u:{x}":
        yield ["FT.SEARCH", "i", query, *IN_ORDER]
    yield ["FT.AGGREGATE", "i", "*", "GROUPBY", 0, "REDUCE", "FIRST_VALUE", 1, "@n", "AS", "first"]
    yield ["FT.DICTDEL", "words", "aa", "ab", "bb"]
    yield ["FT.DICTDUMP", "words"]
    for operation in "INCLUDE", "EXCLUDE":
        yield ["FT.SPELLCHECK", "i", "aaa bbb", "TERMS", operation, "words"]
    yield ["FT.DEL", "i", random.choice(keys)]
    yield ["FT.ADD", "i", random.choice(keys), 1, *random.choice([[], ["REPLACE"]]), "FIELDS", "t", "new"]
    yield ["FT.MGET", "i", *keys]


def episode(random: Random) -> Iterator[Request]:
    for part in shapes, suggestions, documents:
        yield from part(random)
