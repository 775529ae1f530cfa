"""Waits for a new leader with redis-py. Argument: the port of a follower.

Prints "ready", then the message, then the port of the primary that it finds.
"""

import sys

import redis

sentinel = redis.Sentinel([("127.0.0.1", int(sys.argv[1]))], socket_timeout=60)
subscriber = sentinel.sentinels[0].pubsub()
subscriber.psubscribe("+switch-*")
assert subscriber.get_message(timeout=60)["type"] == "psubscribe"
print("ready", flush=True)
while not (message := subscriber.get_message(timeout=60)["data"].decode()).startswith("mymaster "):
    pass
print(message)
primary = sentinel.master_for("mymaster")
assert primary.set("py", 1)
print(primary.info("server")["tcp_port"])
