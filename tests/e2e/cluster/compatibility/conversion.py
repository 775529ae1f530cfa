"""A release's hashes, sets and sorted sets keep their members while writes convert them to pages."""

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


def check(program: Program, release: Path) -> None:
    stored.unpack(release / "node.tar.xz")
    node = program.node("data")
    client = stored.connect_when_swept(node)
    kinds = {key: kind for key in client("KEYS *:large:*") if (kind := client("TYPE", key)) in COMMANDS}
    assert set(kinds.values()) == set(COMMANDS), kinds
    expected = {key: members(client, key, kind) for key, kind in kinds.items()}
    sizes = {key: client("MEMORY USAGE", key) for key in kinds}

    until("the level is 14", lambda: "raft_feature_level:14\r" in client("INFO raft"))
    program.run(f"cluster upgrade --finalize --connect {node.address()}")
    for key, kind in kinds.items():
        for line in COMMANDS[kind][1:] * ROUNDS:
            assert client(line.format(key)) == 1, line
            assert [member for member in members(client, key, kind) if member[0] != "passing"] == expected[key], key
    node.stop()

    client = program.node("data").connect()
    for key, kind in kinds.items():
        assert members(client, key, kind) == expected[key], key
        assert client("MEMORY USAGE", key) < sizes[key], f"{key} has no pages"
