"""Makes keys of every type, and reads them with ordinary commands. It shares no code with `dstore undo`, and uses no DUMP."""

import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import islice
from typing import Any

import redis

# Seconds after which something that hangs fails the check.
PATIENCE = 600
FAR_MS = 4_000_000_000_000
Command = tuple[Any, ...]
READS: dict[bytes, list[Command]] = {
    b"array": [("ARSCAN", 0, 2**64 - 2), ("ARNEXT",)],
    b"string": [("GET",)],
    b"list": [("LRANGE", 0, -1)],
    b"zset": [("ZRANGE", 0, -1, "WITHSCORES")],
    b"ReJSON-RL": [("JSON.GET",)],
    b"trietype0": [("FT.SUGLEN",), ("FT.SUGGET", "w", "MAX", 100_000, "WITHSCORES", "WITHPAYLOADS")],
}


def connect(address: str, db: int = 0) -> redis.Redis:
    """A client that neither retries nor converts replies."""
    host, port = address.split(":")
    once = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
    client = redis.Redis(host, int(port), db, protocol=2, socket_timeout=PATIENCE, retry=once)
    client.response_callbacks.clear()
    return client


def run(client: redis.Redis, commands: Iterable[Command]) -> list[Any]:
    replies, rest = [], iter(commands)
    while some := list(islice(rest, 200)):
        pipeline = client.pipeline(transaction=False)
        for command in some:
            pipeline.execute_command(*command)
        replies += pipeline.execute()
    return replies


def until(what: str, look: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.2)
    return found


def every_type(prefix: str, members: int, padding: int = 1) -> Iterator[Command]:
    """Nine keys, of which every other has a deadline."""
    names = [prefix + name for name in ["string", "hash", "list", "set", "zset", "stream", "json", "words", "vectors"]]
    string, hash_, list_, set_, zset, stream, json, words, vectors = names
    yield "JSON.SET", json, "$", '{"z":1.5,"a":[]}'
    for number in range(1, members + 1):
        text = f"{number}<\r\n" + "x" * padding
        yield "APPEND", string, text
        yield "HSET", hash_, number, text
        yield "RPUSH", list_, text
        yield "SADD", set_, text
        yield "ZADD", zset, number / 3, text
        yield "XADD", stream, f"{number}-1", "field", text
        yield "JSON.ARRAPPEND", json, "$.a", f'"{"j" * padding}"'
        yield "FT.SUGADD", words, f"word{number}", number / 7, "PAYLOAD", text
        yield "VADD", vectors, "VALUES", 3, number, 1, -2, number, "SETATTR", f'{{"a":"{"v" * padding}"}}'
    yield "FT.SUGADD", words, "word1", -1 / 7, "INCR"
    yield "HPEXPIREAT", hash_, FAR_MS, "FIELDS", 1, 2
    yield "XGROUP", "CREATE", stream, "group", 0
    yield "XREADGROUP", "GROUP", "group", "reader", "COUNT", 3, "STREAMS", stream, ">"
    yield "XDEL", stream, "2-1"
    for number, name in enumerate(names[::2]):
        yield "PEXPIREAT", name, FAR_MS + number


def value(client: redis.Redis, key: bytes) -> list[Any]:
    """All that clients can see of a key."""
    ask = client.execute_command
    match kind := ask("TYPE", key):
        case b"hash":
            fields = sorted(ask("HKEYS", key))
            content = [fields, ask("HMGET", key, *fields), ask("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)]
        case b"set":
            content = sorted(ask("SMEMBERS", key))
        case b"stream":
            about = ask("XINFO", "STREAM", key, "FULL", "COUNT", 0)
            content = [pair for pair in zip(about[::2], about[1::2], strict=True) if b"radix" not in pair[0]]
        case b"vectorset":
            names = ask("VRANGE", key, "-", "+")
            content = [names, run(client, ((read, key, name) for name in names for read in ("VEMB", "VGETATTR")))]
        case _:
            content = [ask(read, key, *more) for read, *more in READS[kind]]
    return [kind, ask("PEXPIRETIME", key), content]


def state(client: redis.Redis, pattern: str = "*") -> dict[bytes, Any]:
    return {key: value(client, key) for key in client.keys(pattern)}


def assert_equal(found: dict[bytes, Any], expected: dict[bytes, Any]) -> None:
    wrong = [key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key)]
    shown = [f"{key!r}: {found.get(key)!r:.400}, not {expected.get(key)!r:.400}" for key in wrong[:5]]
    assert not wrong, f"{len(wrong)} keys differ:\n" + "\n".join(shown)


def now() -> str:
    """A time between the writes before the call and those after it."""
    time.sleep(0.003)
    text = datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    time.sleep(0.003)
    return text


def counts(output: str) -> dict[str, int]:
    words = "brought|merged|copied|set back|removed|already|deadlines|another value|meanwhile|FAILED"
    rows = re.findall(rf"^ +([\d,]+) (?:.*?: .*?)??({words})", output, re.MULTILINE)
    return {word: int(count.replace(",", "")) for count, word in rows if count != "0"}


class Program:
    """Runs `dstore` in the working directory, with the backups in `backup`."""

    def __init__(self, path: str, address: str) -> None:
        self.path, self.address = path, address
        # Proxies replace the first with the second in what they pass on.
        self.rewrite = b"", b""

    def start(self, *words: str) -> subprocess.Popen[str]:
        return subprocess.Popen([self.path, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def run(self, *words: str, code: int = 0) -> str:
        child = self.start(*words)
        output = child.communicate(timeout=PATIENCE)[0]
        assert child.returncode == code, f"{words} ended with {child.returncode}:\n{output}"
        return output

    @contextmanager
    def following(self) -> Iterator[None]:
        child = self.start("backup", "backup", "--follow", "--connect", self.address)
        try:
            assert any(line.startswith("archiving") for line in child.stdout)
            yield
        finally:
            child.kill()
            print(child.communicate()[0], end="", file=sys.stderr)

    def wait_for_archive(self) -> None:
        """Waits until all earlier writes are archived. An idle archive would tell that only after seconds."""
        wanted, client = now(), connect(self.address, 15)

        def is_archived() -> bool:
            run(client, [("SET", "tick", 1, "PX", 1)])
            listed = self.run("backup", "list", "backup", "--allow-gap")
            return max(re.findall(r" to (\S+ \S+) UTC", listed), default="") > wanted

        until("the archive is current", is_archived)

    def proxy(self, trigger: bytes, action: Callable[[], object] | None, skipped: int = 0) -> str:
        """An address of the node. Once, `action` runs before the node gets `trigger`. Without one, the reply is lost."""
        listener, triggers = socket.create_server(("127.0.0.1", 0)), iter([False] * skipped + [True])

        def pump(source: socket.socket, sink: socket.socket, is_lost: threading.Event, has_requests: bool) -> None:
            tail = b""
            with suppress(OSError):
                while (piece := source.recv(1 << 20)) and (has_requests or not is_lost.is_set()):
                    if has_requests and trigger in tail + piece and next(triggers, False):
                        (action or is_lost.set)()
                    tail = piece[1 - len(trigger) :]
                    sink.sendall(piece.replace(*self.rewrite))
                sink.shutdown(socket.SHUT_RDWR)

        def accept() -> None:
            while True:
                near, is_lost = listener.accept()[0], threading.Event()
                far = socket.create_connection(tuple(self.address.split(":")))
                for source, sink in (near, far), (far, near):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=pump, args=(source, sink, is_lost, source is near), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"
