"""Writes with redis-py in Sentinel and in cluster mode while the first node is cut off. Arguments: the addresses of the nodes.

Prints "ready", and waits for a line. Then the same clients write, and so do new ones. Prints the number of acknowledged writes.
"""

import sys
import time

import redis
from redis.cluster import ClusterNode

NODES = [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[1:])]
WRITES = 10
DEADLINE = time.monotonic() + 90


def connect():
    return {
        "Sentinel": redis.Sentinel(NODES).master_for("mymaster"),
        "cluster": redis.RedisCluster(startup_nodes=[ClusterNode(*node) for node in NODES]),
    }


def write(mode, client):
    """Tries again after an error, as an application does. It never creates another client for that."""
    while True:
        try:
            return client.incr("py")
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            assert time.monotonic() < DEADLINE, f"{mode} mode: {error!r}"
            time.sleep(0.05)


def write_all(clients):
    return len([write(mode, client) for mode, client in clients.items() for _ in range(WRITES)])


old = connect()
written = write_all(old)
print("ready", flush=True)
sys.stdin.readline()
print(written + write_all(old) + write_all(connect()))
