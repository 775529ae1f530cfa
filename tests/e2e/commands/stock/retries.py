"""Writes with redis-py until stdin ends. Arguments: "once" or "plain", a port for checks, and the ports for writes.

Prints "ready", then the numbers of rounds, of doubled writes, of lost writes and elements, and of errors.
"""

import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

sys.path.append(str(Path(__file__).parents[4] / "examples"))
sys.dont_write_bytecode = True
from once import repeat, use_once  # noqa: E402

MODE, CHECK_PORT, *PORTS = sys.argv[1:]
is_over = threading.Event()


def connect(port, number=0):
    """The first client has redis-py's defaults. The others also time out, and redis-py repeats their commands at once."""
    impatient = {"socket_timeout": 1, "retry": Retry(NoBackoff(), 1), "retry_on_error": [redis.ConnectionError]}
    client = redis.Redis(port=int(port), decode_responses=True, protocol=2 + number % 2, **impatient if number else {})
    # redis-py 5 deadlocks if garbage is collected while the pool connects. Later versions have this lock.
    client.connection_pool._lock = threading.RLock()
    return use_once(client) if MODE == "once" else client


def check_replies_keep_their_types(client):
    assert client.set("py:text", "1") is True and client.incrbyfloat("py:text", 0.5) == 1.5
    assert client.xgroup_create("py:stream", MODE, mkstream=True) is True
    assert client.blpop("py:none", 0.01) is None and client.get("py:text") == "1.5"
    for transaction in (True, False):
        pipe = client.pipeline(transaction)
        assert pipe.get("py:text").set("py:text", "1").incrbyfloat("py:text", 0.5).execute() == ["1.5", True, 1.5]

    own_id = ("KV.ONCE", "own", "INCR", "py:own")
    assert [client.execute_command(*own_id) for _ in range(2)] == [1, 1]
    replies = client.pipeline(transaction=False).lpop("py:text").incr("py:own").execute(raise_on_error=False)
    assert str(replies[0]).startswith("WRONGTYPE") and replies[1] == 2

    def add_one(pipe):
        value = float(pipe.get("py:text"))
        pipe.multi()
        pipe.set("py:text", value + 1)

    assert client.transaction(add_one, "py:text") == [True]

    def lose_connection(pipe):
        client.client_kill_filter(_id=pipe.client_id())
        pipe.multi()
        pipe.incr("py:own")

    try:
        client.transaction(lose_connection, "py:own")
        raise AssertionError("the transaction was repeated without its WATCH")
    except redis.ConnectionError as error:
        assert "may have run" in str(error)

    def lose_connection_before_multi(pipe):
        client.client_kill_filter(_id=pipe.client_id())
        pipe.incr("py:own")

    try:
        client.transaction(lose_connection_before_multi, "py:own")
        raise AssertionError("the write was repeated with another id")
    except redis.ConnectionError as error:
        assert "may have run" in str(error)
    assert client.pipeline().publish("py:channel", 1).execute() == [0]


def work(number, port):
    client, calls, errors, popped = connect(port, number), Counter(), 0, []
    one, first, last, queue, piped, series, document = (f"{key}:py:{MODE}:{number}" for key in "iazqptj")
    checker = connect(CHECK_PORT)
    checker.json().set(document, "$", 0)
    script = client.register_script("redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])")
    writes = [
        ([one], lambda: client.incr(one)),
        ([first, last], lambda: client.pipeline().incr(first).incr(last).execute()),
        ([first, last], lambda: script([first, last])),
        ([piped, piped], lambda: client.pipeline(transaction=False).incr(piped).incr(piped).execute()),
        ([one], lambda: repeat(client.client).incr(one)),
        ([series], lambda: client.ts().pipeline().incrby(series, 1, timestamp=1).execute()),
        ([series], lambda: client.ts().incrby(series, 1, timestamp=1)),
        ([document], lambda: client.json().pipeline(transaction=False).numincrby(document, "$", 1).execute()),
        ([one], lambda: client.ft().pipeline().incr(one).execute()),
        ([], lambda: popped.extend(pair[1] for pair in client.pipeline().blpop(queue, 1).execute() if pair)),
        ([], lambda: client.rpush(queue, 2 * rounds, 2 * rounds + 1)),
        ([], lambda: popped.append(client.lpop(queue))),
    ]
    rounds = 0
    while not (is_over.wait(0.005) and rounds):
        for counters, write in writes:
            calls.update(counters)
            try:
                write()
            except redis.RedisError as error:
                print(repr(error), file=sys.stderr)
                errors += 1
        rounds += 1
    elements = Counter(popped + checker.lrange(queue, 0, -1))
    stored = {key: checker.get(key) for key in (one, first, last, piped)}
    stored |= {series: checker.ts().get(series)[1], document: checker.json().get(document)}
    surplus = [int(stored[key] or 0) - count for key, count in calls.items()]
    surplus += [elements[str(element)] - 1 for element in range(2 * rounds)]
    return rounds, sum(max(it, 0) for it in surplus), sum(max(-it, 0) for it in surplus), errors


if MODE == "once":
    check_replies_keep_their_types(connect(CHECK_PORT))
with ThreadPoolExecutor(len(PORTS)) as pool:
    results = pool.map(work, range(len(PORTS)), PORTS)
    print("ready", flush=True)
    sys.stdin.read()
    is_over.set()
    print(*map(sum, zip(*results, strict=True)))
