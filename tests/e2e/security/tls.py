"""redis-py with TLS: large values, long pipelines, many connections. Arguments: port, directory with the certificates."""

import sys

import redis

port, certificates = int(sys.argv[1]), sys.argv[2]


def connect(**more):
    settings = dict(
        host="localhost",
        port=port,
        ssl=True,
        ssl_ca_certs=f"{certificates}/ca.crt",
        ssl_certfile=f"{certificates}/client.crt",
        ssl_keyfile=f"{certificates}/client.key",
        ssl_check_hostname=True,
    )
    return redis.Redis(**(settings | more))


client = connect()
large = bytes(range(256)) * 40_000  # 10 MB, hundreds of records
assert client.set("large", large)
assert client.get("large") == large
assert client.getrange("large", 255, 256) == b"\xff\x00"

pipeline = client.pipeline(transaction=False)
for n in range(20_000):
    pipeline.set(f"k{n}", n)
    pipeline.get(f"k{n}")
replies = pipeline.execute()
assert replies == [part for n in range(20_000) for part in (True, str(n).encode())]

many = [connect() for _ in range(50)]
assert all(one.incr("n") == place + 1 for place, one in enumerate(many))
subscriber = client.pubsub()
subscriber.subscribe("news")
assert subscriber.get_message(timeout=60)["type"] == "subscribe"
assert client.publish("news", large) == 1
assert subscriber.get_message(timeout=60)["data"] == large

try:
    connect(ssl_certfile=None, ssl_keyfile=None).ping()
    raise SystemExit("a client without a certificate was let in")
except redis.ConnectionError:
    pass
