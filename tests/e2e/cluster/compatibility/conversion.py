"""A release's hashes, sets and sorted sets keep their members while writes convert them to pages.

Its indexes keep their answers while they are built again.
"""

import json
from pathlib import Path

import stored
from nodes import Client, Program, until

# For each type: the command that lists its members, and two that together change nothing.
COMMANDS = {
    "hash": ("HSCAN", "HSET {} passing 1", "HDEL {} passing"),
    "set": ("SSCAN", "SADD {} passing", "SREM {} passing"),
    "zset": ("ZSCAN", "ZADD {} 1 passing", "ZREM {} passing"),
}
# Each write converts about thirty members, and the largest collection has 1,500.
ROUNDS = 30


def members(client: Client, key: str, kind: str) -> list[tuple[str, ...]]:
    cursor, found = client(COMMANDS[kind][0], key, 0, "COUNT", 5000)
    assert cursor == "0", key
    width = 1 if kind == "set" else 2
    return sorted(tuple(found[at : at + width]) for at in range(0, len(found), width))


def check_searches(client: Client, when: str) -> None:
    """No recorded search has ties, whose order changes with the format of the segments."""
    for words, expected in map(json.loads, Path("all.jsonl").read_text().splitlines()):
        if words[0] in ("FT.SEARCH", "FT.AGGREGATE"):
            found = stored.answer(client, words)
            assert found == expected, f"{when}: {words!r:.200}\n  the release: {expected}\n  this build:  {found}"


def are_indexes_built(client: Client) -> bool:
    """INFO lists only the sections of the current format."""
    built = [line for line in client("INFO search").splitlines() if line.endswith("filling=0")]
    return all(any(f"name={index}," in line for line in built) for index in client("FT._LIST"))


def check(program: Program, release: Path) -> None:
    stored.unpack(release / "node.tar.xz")
    node = program.node("data")
    client = stored.connect_when_swept(node)
    kinds = {key: kind for key in client("KEYS *:large:*") if (kind := client("TYPE", key)) in COMMANDS}
    assert set(kinds.values()) == set(COMMANDS), kinds
    expected = {key: members(client, key, kind) for key, kind in kinds.items()}
    sizes = {key: client("MEMORY USAGE", key) for key in kinds}

    check_searches(client, "right after the migration")
    for key, kind in kinds.items():
        for line in COMMANDS[kind][1:] * ROUNDS:
            assert client(line.format(key)) == 1, line
            assert [member for member in members(client, key, kind) if member[0] != "passing"] == expected[key], key
    node.stop()

    client = program.node("data").connect()
    for key, kind in kinds.items():
        assert members(client, key, kind) == expected[key], key
        assert client("MEMORY USAGE", key) < sizes[key], f"{key} has no pages"
    until("the indexes are built again", lambda: are_indexes_built(client))
    check_searches(client, "with new segments")
