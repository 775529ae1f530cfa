"""Compares two servers, key by key, with ordinary commands: compare.py HOST:PORT HOST:PORT"""

import sys

import redis


def connect(address, database):
    host, port = address.rsplit(":", 1)
    return redis.Redis(host=host, port=int(port), db=database)


def stream(client, key):
    """All that a server tells its replicas of a stream, but for times: not how many entries a group has read, nor consumers that got nothing."""
    about = client.xinfo_stream(key)
    groups = []
    for group in client.xinfo_groups(key):
        name = group["name"]
        pending = client.xpending_range(key, name, "-", "+", 100_000) if group["pending"] else []
        pending = sorted((entry["message_id"], entry["consumer"], entry["times_delivered"]) for entry in pending)
        groups.append((name, group["last-delivered-id"], pending))
    return about["last-generated-id"], about["entries-added"], client.xrange(key), sorted(groups)


# How to ask for a value, and what of the answer has no order.
READERS = {
    b"string": (lambda client, key: client.get(key), None),
    b"list": (lambda client, key: client.lrange(key, 0, -1), None),
    b"set": (lambda client, key: client.smembers(key), sorted),
    b"zset": (lambda client, key: client.zrange(key, 0, -1, withscores=True), None),
    b"hash": (lambda client, key: client.hgetall(key), None),
}
KEYS_AT_ONCE = 500


def ask(client, questions):
    """The answers to questions that are sent together."""
    pipeline = client.pipeline(transaction=False)
    for question in questions:
        question(pipeline)
    return pipeline.execute()


def read(client, keys):
    """The type, the value and the deadline of each key."""
    kinds = ask(client, [lambda to, key=key: to.type(key) for key in keys])
    asked = [key for key, kind in zip(keys, kinds) if kind in READERS]
    questions = [lambda to, key=key, kind=kind: READERS[kind][0](to, key) for key, kind in zip(keys, kinds) if kind in READERS]
    values = dict(zip(asked, ask(client, questions)))
    for key, kind in zip(keys, kinds):
        if kind == b"stream":
            values[key] = stream(client, key)
        elif kind in READERS and READERS[kind][1]:
            values[key] = READERS[kind][1](values[key])
    expiries = ask(client, [lambda to, key=key: to.pexpiretime(key) for key in keys])
    return [(kind, values.get(key), expiry) for key, kind, expiry in zip(keys, kinds, expiries)]


def main():
    compared = {}
    different = 0
    for database in range(4):
        clients = [connect(address, database) for address in sys.argv[1:]]
        keys = sorted(set().union(*(client.keys() for client in clients)))
        for start in range(0, len(keys), KEYS_AT_ONCE):
            part = keys[start : start + KEYS_AT_ONCE]
            for key, one, other in zip(part, *(read(client, part) for client in clients)):
                kind, expiry = one[0], [one[2], other[2]]
                same = one[:2] == other[:2]
                if not same or (expiry[0] < 0) != (expiry[1] < 0) or abs(expiry[0] - expiry[1]) > 2000:
                    different += 1
                    print(f"database {database}, {kind.decode()} {key!r} differs, expiry {expiry}")
                compared[kind.decode()] = compared.get(kind.decode(), 0) + 1
    print(", ".join(f"{count} {kind}s" for kind, count in sorted(compared.items())))
    sys.exit(1 if different or len(compared) <= len(READERS) else 0)


main()
