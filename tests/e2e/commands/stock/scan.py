"""Full scans by redis-py, and by a script that makes a number of its cursor. Argument: the port."""

import hashlib
import sys

import redis

client = redis.Redis("127.0.0.1", int(sys.argv[1]), decode_responses=True, socket_timeout=60)
sessions = [f"sess:{hashlib.md5(str(n).encode()).hexdigest()}" for n in range(1000)]
# A key branches off at each byte of the prefix, so the node has to store the positions.
comb = ["P" * n + "z" for n in range(20)] + ["P" * 20 + str(n) for n in range(5000)]
for names, count in [(sessions, 10), (comb, 1500)]:
    client.flushall()
    client.mset(dict.fromkeys(names, 1))
    assert sorted(client.scan_iter()) == sorted(names)
    cursor, found = 0, []
    while cursor != "0":
        cursor, page = client.eval("return redis.call('scan', tonumber(ARGV[1]), 'count', ARGV[2])", 0, cursor, count)
        found += page
        assert len(found) < 10 * len(names), "the scan does not end"
    assert sorted(found) == sorted(names), f"{len(set(found))} of {len(names)} keys"

# One call takes too long for the loop, and the others do not.
script = "for i = 1, tonumber(ARGV[2]) do end return redis.call('scan', ARGV[1])"
for long_call in range(3):
    cursor, pages = 0, []
    while cursor != "0":
        cursor, page = client.eval(script, 0, cursor, 3_000_000 * (len(pages) == long_call))
        pages.append(page)
        assert len(pages) < 100, "the scan does not end"
    assert sorted(name for page in pages for name in page) == sorted(comb), f"call {long_call} was long"

# The arguments do not show a cursor that the script keeps in a key.
script = "local page = redis.call('scan', redis.call('get', KEYS[1]) or 0) redis.call('set', KEYS[1], page[1]) return page[1]"
assert any(client.eval(script, 1, "cursor") == "0" for _ in range(20)), "the scan does not end"
client.delete("cursor")

in_cluster_mode = redis.RedisCluster("127.0.0.1", int(sys.argv[1]), decode_responses=True, socket_timeout=60)
assert sorted(in_cluster_mode.scan_iter(count=1000)) == sorted(comb)
assert in_cluster_mode.dbsize(target_nodes=redis.RedisCluster.PRIMARIES) == len(comb)
