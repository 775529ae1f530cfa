"""Compares two local servers with ordinary commands, deadlines to the millisecond: compare_exactly.py PORT PORT [DATABASE DATABASE]

The first one may be any node of a Redis Cluster, which stands for all its primaries.
Keys and fields may expire meanwhile. Those whose deadline has passed after both sides were read count as absent.
"""

import collections
import sys
import time

import redis


def stream(client, key):
    about = client.xinfo_stream(key)
    groups = {}
    for group in client.xinfo_groups(key):
        pending = client.xpending_range(key, group["name"], "-", "+", 100_000)
        entries = [(entry["message_id"], entry["consumer"], entry["times_delivered"]) for entry in pending]
        groups[group["name"]] = (group["last-delivered-id"], entries)
    return about["last-generated-id"], about["entries-added"], client.xrange(key), groups


def fields(client, key):
    values = client.hgetall(key)
    deadlines = client.hpexpiretime(key, *values) if values else []
    return {name: (value, deadline) for (name, value), deadline in zip(values.items(), deadlines, strict=True)}


def vector_set(client: redis.Redis, key: bytes) -> list[object]:
    about = client.execute_command("VINFO", key)
    about = about if isinstance(about, dict) else dict(zip(about[::2], about[1::2], strict=True))
    settings = [about[name] for name in (b"quant-type", b"hnsw-m", b"projection-input-dim", b"attributes-count")]
    names = client.execute_command("VRANGE", key, "-", "+", -1)
    pipeline = client.pipeline(transaction=False)
    for name in names:
        pipeline.execute_command("VEMB", key, name, "RAW")
        pipeline.execute_command("VGETATTR", key, name)
    return [settings, names, pipeline.execute()]


def array(client, key):
    elements, start, last = [], 0, 2**64 - 2
    while start <= last and (page := client.execute_command("ARSCAN", key, start, last, "LIMIT", 1000)):
        elements += page
        start = int(page[-1][0]) + 1
    return elements, client.execute_command("ARNEXT", key)


READERS = {
    b"none": lambda _client, _key: None,
    b"string": lambda client, key: client.get(key),
    b"list": lambda client, key: client.lrange(key, 0, -1),
    b"set": lambda client, key: set(client.smembers(key)),
    b"zset": lambda client, key: client.zrange(key, 0, -1, withscores=True),
    b"array": array,
    b"hash": fields,
    b"stream": stream,
    b"vectorset": vector_set,
}


def read(client, key):
    deadline, kind = client.pexpiretime(key), client.type(key)
    try:
        return kind, deadline, READERS[kind](client, key)
    except redis.ResponseError:
        if client.exists(key):
            raise
        return b"none", -2, None


def living(kind, deadline, value, now):
    if kind == b"hash":
        value = {name: field for name, field in value.items() if field[1] == -1 or field[1] > now} or None
    return (kind, deadline, value) if value is not None and (deadline == -1 or deadline > now) else None


def connect(port, database):
    return redis.Redis(host="127.0.0.1", port=int(port), db=database, socket_timeout=120)


def all_keys(client):
    if isinstance(client, redis.RedisCluster):
        return client.keys(target_nodes=client.PRIMARIES)
    return client.keys()


def main():
    counts = collections.Counter()
    source, copy, *databases = sys.argv[1:]
    if databases:
        pairs = [(connect(source, int(databases[0])), connect(copy, int(databases[1])))]
    elif connect(source, 0).info("cluster").get("cluster_enabled"):
        pairs = [(redis.RedisCluster(host="127.0.0.1", port=int(source), socket_timeout=120), connect(copy, 0))]
    else:
        pairs = [(connect(source, database), connect(copy, database)) for database in range(2)]
    for database, clients in enumerate(pairs):
        keys = set().union(*map(all_keys, clients)) - {b"dstore:import"}
        # The keys that expire first are compared first.
        for key in sorted(keys, key=lambda key, source=clients[0]: source.pexpiretime(key) % 2**64):
            sides = [read(client, key) for client in clients]
            now = time.time() * 1000 + 1
            one, other = (living(*side, now) for side in sides)
            if one != other:
                counts["different"] += 1
                print(f"database {database}, {key!r}:\n  {one!s:.500}\n  {other!s:.500}")
            elif one:
                counts[one[0].decode()] += 1
                counts["about to expire"] += 0 < one[1] < now + 5000
    print(", ".join(f"{kind} {count}" for kind, count in sorted(counts.items())))
    sys.exit(1 if counts["different"] or not counts else 0)


main()
