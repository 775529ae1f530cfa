"""Deletes a tenant, and then a whole database, while clients write. Undoes both, also with kills, and compares.

It needs an empty cluster such as `dstore demo --nodes 6 --churn`, and an empty working directory.
"""

import argparse
import hashlib
import random
import re
import shlex
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import redis
from data import Program, assert_equal, connect, counts, every_type, now, run, state, until

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program")
parser.add_argument("addresses", help="of the nodes, with commas")
parser.add_argument("--keys", type=int, default=1_000_000)
parser.add_argument("--tenant-keys", type=int, default=3_000)
parser.add_argument("--members", type=int, default=1_500, help="of the tenant's collections")
parser.add_argument("--kills", type=int, default=20)
parser.add_argument("--percent-max", type=float, default=10, help="of the backup, that the tenant's undo may read")
options = parser.parse_args()
addresses = options.addresses.split(",")
program, client, chance = Program(options.program, addresses[0]), connect(addresses[0]), random.Random(1)
TENANT = f"tenant:{options.keys // options.tenant_keys // 2:04}:"
KILL_SECONDS_MAX = 12
# The value that each string must have. Only one thread writes a key.
model: dict[bytes, bytes] = {}


class Writer(threading.Thread):
    """Sets new and old keys: one at a time, or two that are far apart. It repeats a write until it is acknowledged."""

    def __init__(self, number: int) -> None:
        super().__init__(daemon=True)
        self.number, self.turn, self.count = number, threading.Lock(), 0

    def run(self) -> None:
        own, draws = connect(addresses[self.number % len(addresses)]), random.Random(self.number)
        while True:
            name = f"w{self.number}:{draws.randrange(self.count + 1)}"
            keys = draws.sample([f"a:{name}", f"tenant:0000:{name}", f"z:{name}"], draws.choice([1, 2]))
            values = {key.encode(): b"%d" % self.count for key in keys}
            with self.turn:
                until("a write is acknowledged", lambda values=values: is_set(own, values))
                self.count += 1
            time.sleep(0.005)


def is_set(own: redis.Redis, values: dict[bytes, bytes]) -> bool:
    try:
        own.mset(values)
    except redis.RedisError as error:
        print("repeating a write:", error)
        return False
    model.update(values)
    return True


def fill() -> None:
    for first in range(0, options.keys, 1000):
        numbers = range(first, min(first + 1000, options.keys))
        keys = [b"tenant:%04d:key:%d" % divmod(number, options.tenant_keys) for number in numbers]
        values = {key: hashlib.sha256(key).hexdigest()[:25].encode() * 4 for key in keys}
        until("the keys are set", lambda values=values: is_set(client, values))
    run(client, every_type(f"{TENANT}typed:", options.members))


def compare() -> None:
    for writer in writers:
        assert writer.is_alive()
        writer.turn.acquire()
    keys = sorted(model)
    for first in range(0, len(keys), 2000):
        some = keys[first : first + 2000]
        assert_equal(dict(zip(some, client.mget(some), strict=True)), {key: model[key] for key in some})
    assert_equal(state(client, f"{TENANT}typed:*"), typed)
    assert client.dbsize() == len(model) + len(typed)
    assert not any(Path("work").glob("*/*"))
    print(
        f"all {len(model) + len(typed):,} keys are right, after {sum(it.count for it in writers):,} writes of the load"
    )
    for writer in writers:
        writer.turn.release()


def delete_tenant(keys: list[bytes]) -> None:
    for first in range(0, len(keys), 100):
        client.delete(*keys[first : first + 100])


def undo_command(mistake: Callable[[list[bytes]], object]) -> list[str]:
    """Makes the mistake right behind some writes to the tenant. Returns the command that `backup events` prints."""
    keys, since = client.keys(f"{TENANT}*"), now()
    strings = [key for key in keys if key in model]
    for number, key in enumerate(chance.sample(strings, 20)):
        assert is_set(client, dict.fromkeys([key, b"a:last", b"z:last"][: 1 + number % 3], chance.randbytes(8)))
    mistake(keys)
    ended = now()
    for key in chance.sample(strings, 5):
        assert is_set(client, {key: chance.randbytes(8)})
    program.wait_for_archive()
    events = program.run(
        "backup", "events", "backup", "--connect", options.addresses, "--since", since, "--min-keys", "50"
    )
    print(events)
    words = shlex.split(re.search(r"^ +dstore (undo .*)", events, re.MULTILINE)[1])
    # On a slow machine the deletions may be several events, each with a longer prefix.
    if events.count("  dstore undo ") > 1 or "--match" in words and f" {len(keys):,} keys " not in events:
        words[words.index("--keep-after") + 1] = ended
    if "--match" in words:
        assert words[words.index("--match") + 1].startswith(TENANT)
        words[words.index("--match") + 1] = f"{TENANT}*"
    return [*words, "--skip-changed", "--work-dir", "work"]


def check(mistake: Callable[[list[bytes]], object]) -> str:
    """Returns the output of the undo that was not killed."""
    command, began = undo_command(mistake), time.monotonic()
    output = program.run(*command)
    seconds = time.monotonic() - began
    print(f"{output}in {seconds:.1f} s")
    assert f"UTC: {sum(counts(output).values()):,}\n" in output
    compare()
    if not options.kills:
        return output
    # The next replay need not go through all that the undo has written.
    program.run("backup", "backup", "--connect", addresses[0])
    command, sizes = undo_command(mistake), []
    while len(sizes) < options.kills:
        child = program.start(*command)
        with suppress(subprocess.TimeoutExpired):
            child.wait(chance.uniform(0, min(KILL_SECONDS_MAX, seconds * (len(sizes) + 1) / options.kills)))
        child.kill()
        text = child.communicate()[0]
        assert child.returncode in (0, -9), text
        sizes += [client.dbsize()] * (child.returncode != 0)
        seconds /= 2 if child.returncode == 0 else 1
        assert all(typed[key] == found for key, found in state(client, f"{TENANT}typed:*").items()), (
            "a key is not whole"
        )
    print(f"keys after each kill: {sizes}\n{program.run(*command)}")
    compare()
    return output


# The archive begins with several ranges of keys.
assert is_set(client, {b"tenant:first:%d" % number: b"" for number in range(100)})
until("there are several ranges", lambda: "tenant:" in program.run("cluster", "ranges", "--connect", addresses[0]))
fill()
with program.following():
    typed, writers = state(client, f"{TENANT}typed:*"), [Writer(number) for number in range(4)]
    program.run("backup", "backup", "--connect", addresses[0])
    program.wait_for_archive()
    for each in writers:
        each.start()
    told = check(delete_tenant)
    assert counts(told) == {"brought": options.tenant_keys + len(typed) - 5, "meanwhile": 5}
    assert float(re.search(r"\(([\d.]+) %\)", told)[1]) < options.percent_max
    check(lambda _: client.flushdb())
