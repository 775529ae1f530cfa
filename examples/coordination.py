"""Locks with fencing tokens, leases and configuration, on any nodes of a cluster.

    python3 examples/coordination.py 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003

needs redis-py. docs/manual/coordination.md explains it.
"""

import itertools
import sys
import threading
import time

import redis


class Cluster:
    """Any node will do. One that does not answer is left for the next, and a command that was refused is given again."""

    def __init__(self, addresses):
        self.addresses = itertools.cycle(addresses)
        self.client = None

    def call(self, *command):
        return self.transaction(command)[0]

    def transaction(self, *commands):
        """All of them at one moment."""
        deadline = time.monotonic() + 30
        while True:
            try:
                if self.client is None:
                    host, port = next(self.addresses).rsplit(":", 1)
                    self.client = redis.Redis(host=host, port=int(port), decode_responses=True, socket_timeout=20)
                if len(commands) == 1:
                    return [self.client.execute_command(*commands[0])]
                block = self.client.pipeline()
                for command in commands:
                    block.execute_command(*command)
                return block.execute()
            except (redis.ConnectionError, redis.TimeoutError) as error:
                failure = error
            except redis.ResponseError as error:
                if not str(error).startswith("NOQUORUM"):
                    raise
                failure = error
            self.client = None
            if time.monotonic() > deadline:
                raise failure
            time.sleep(0.1)


class Lock:
    """One holder at a time, for `seconds` unless it is kept.

    The version that KV.CAS answers is the *fencing token*: every later holder has a greater one. Hand it to whatever the lock protects, which refuses
    those that are smaller than the greatest it has seen. So a holder that stood still for too long does no harm when it wakes.
    """

    def __init__(self, cluster, name, owner, seconds=10):
        self.cluster, self.name, self.owner, self.seconds = cluster, name, owner, seconds
        self.token = None

    def acquire(self):
        # A version of 0: only if there is no such key.
        self.token = self.cluster.call("KV.CAS", self.name, 0, self.owner, "EX", self.seconds)
        if self.token is None:
            # It may be ours, if the answer to an earlier try was lost. Both at once: the lock may expire between two reads.
            owner, version = self.cluster.transaction(("GET", self.name), ("KV.VERSION", self.name))
            self.token = version if owner == self.owner else None
        return self.token is not None

    def keep(self):
        """For as long again. False if somebody else may have it."""
        token = self.cluster.call("KV.CAS", self.name, self.token, self.owner, "EX", self.seconds)
        self.token = token or self.token
        return token is not None

    def release(self):
        """Nothing happens if it is somebody else's by now."""
        return self.cluster.call("DELIFEQ", self.name, self.owner) == 1


def follow(cluster, prefix, changed, until):
    """Calls `changed(key, value)` for every key with this prefix, as it is and whenever it changes; in order, none left out."""
    while not until():
        # What is there, and from which version on its changes come.
        (version, _), keys = cluster.transaction(("KV.WATCH", prefix), ("KV.RANGE", prefix, prefix + "\x7f"))
        for key, value in zip(keys[::2], keys[1::2]):
            changed(key, value)
        while not until():
            try:
                answer = cluster.call("KV.WATCH", prefix, "FROM", version, "BLOCK", 1000)
            except redis.ResponseError as error:
                if str(error).startswith("GONE"):
                    break  # It was away for more than an hour: read all of it again.
                raise
            if answer is not None:
                version, changes = answer
                for _, _, key, value in changes:
                    changed(key, value)


def main(addresses):
    # A lock, and what it protects: a file that remembers the greatest token.
    first, second = (Lock(Cluster(addresses), "lock:report", owner, seconds=1) for owner in ("first", "second"))
    assert first.acquire() and not second.acquire()
    assert first.keep()
    stale = int(first.token)
    time.sleep(1.2)  # The first stands still for too long.
    assert second.acquire() and int(second.token) > stale
    assert not first.keep() and not first.release()
    assert second.release()
    print("lock: a later holder has a greater token")

    # A lease: a worker is there as long as it says so.
    worker = Lock(Cluster(addresses), "worker:7", "127.0.0.1:9000", seconds=1)
    assert worker.acquire()
    seen, done = [], threading.Event()
    watcher = threading.Thread(
        target=follow, args=(Cluster(addresses), "worker:", lambda *change: seen.append(change), done.is_set)
    )
    watcher.start()
    deadline = time.monotonic() + 30
    while ("worker:7", None) not in seen and time.monotonic() < deadline:
        time.sleep(0.05)
    assert seen == [("worker:7", "127.0.0.1:9000"), ("worker:7", None)], seen
    done.set()
    watcher.join()
    print("lease: who watches is told when a worker is gone")

    # Configuration: written by somebody, followed by everybody.
    seen, done = [], threading.Event()
    follower = threading.Thread(
        target=follow, args=(Cluster(addresses), "config:", lambda *change: seen.append(change), done.is_set)
    )
    writer = Cluster(addresses)
    writer.call("SET", "config:colour", "0")
    follower.start()
    for number in range(1, 101):
        writer.call("SET", "config:colour", number)
    deadline = time.monotonic() + 30
    while (not seen or seen[-1][1] != "100") and time.monotonic() < deadline:
        time.sleep(0.05)
    done.set()
    follower.join()
    values = [int(value) for _, value in seen]
    assert values == sorted(values) and values[-1] == 100, values
    assert set(range(values[0], 101)) == set(values), values
    print("configuration: every change came once, in order")


if __name__ == "__main__":
    main(sys.argv[1:] or ["127.0.0.1:6379"])
