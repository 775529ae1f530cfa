"""Sample data with every kind of record in docs/internals/layout.md, and the questions that read all of it.

Only the recording of a release uses this file. Add each new kind of record here.
"""

import hashlib

# 1 January 2200 in milliseconds: a deadline that no test reaches.
FAR = 7_258_118_400_000
DATABASES = (0, 3, 15)
# Members of a collection that fits its head record, and of one that needs records and a tree of counts.
SIZES = {"small": 6, "large": 3000}
SETTINGS = ["maxmemory", "maxmemory-policy", "notify-keyspace-events", "acl-pubsub-default"]
SETTINGS += ["protected-mode", "maxmemory-samples", "stream-idmp-maxsize"]


def flat(rows):
    return [word for row in rows for word in row]


def scripts(name):
    return [f"return 'loaded {name}'", f"return 'evaluated {name}'"]


def write(client, name):
    """Writes one of everything. Keys, users and functions begin with `name`."""
    client(f"KV.WATCH {name}:string")
    client(f"MSET {name}:string text {name}:number 41 {name}:empty", "")
    client("SET", f"{name}:\0\1\xff\r\n", "".join(map(chr, range(256))))
    client(f"SET {name}:expires later PXAT {FAR}")
    client(f"SET {name}:chunks", "".join(f"{number:0100}" for number in range(700)))
    client(f"SETBIT {name}:holes 800000 1")
    client(f"PFADD {name}:hll:sparse a b c")
    client(f"PFADD {name}:hll:dense", *range(4000))
    client(f"GEOADD {name}:geo 2.35 48.85 paris 139.69 35.68 tokyo")
    client(f"SADD {name}:integers -70000 1 5000000000")
    for size, count in SIZES.items():
        write_collections(client, f"{name}:{size}", count)
        write_stream(client, f"{name}:{size}:stream", min(count, 250))
    client(f"XADD {name}:tail 1-1 field value")
    client(f"XGROUP CREATE {name}:no-entries group $ MKSTREAM")
    write_level_8(client, name)
    loaded, evaluated = scripts(name)
    client("SCRIPT LOAD", loaded)
    client("EVAL", evaluated, 0)
    function = (
        f"function_name='{name}', callback=function() return '{name}' end, flags={{'no-writes'}}, description='d'"
    )
    client("FUNCTION LOAD", f"#!lua name={name}\nredis.register_function{{{function}}}")
    client(f"ACL SETUSER {name} on >password ~{name}:* resetchannels &news +@read +publish +delex", "(%W~other +set)")
    client(f"CONFIG SET maxmemory {10**9 + len(name)} maxmemory-policy volatile-ttl")
    client("CONFIG SET notify-keyspace-events Exo acl-pubsub-default allchannels")
    client(f"CONFIG SET protected-mode no maxmemory-samples {len(name)} stream-idmp-maxsize {len(name)}")
    # FLUSHDB is a deletion of a span, and leaves stale records in the expiry index.
    for line in ("SELECT 3", f"SET flushed 1 PXAT {FAR}", "FLUSHDB", f"SET {name} 3", "SELECT 15"):
        client(line)
    client("SET", "", name)
    client("SELECT 0")
    # The members of a replaced collection are orphans until they are swept.
    client(f"SADD {name}:replaced", *range(600))
    for line in ("MULTI", f"DEL {name}:replaced", f"SADD {name}:replaced new", "EXEC"):
        client(line)


def write_collections(client, prefix, count):
    members = [f"m{number}" for number in range(count)]
    client(f"RPUSH {prefix}:list", *(member.ljust(40, ".") for member in members))
    client(f"PEXPIREAT {prefix}:list {FAR + 1}")
    client(f"SADD {prefix}:set", *members[:300])
    for key in ("hash", "expiring-fields"):
        client(f"HSET {prefix}:{key}", *flat((member, f"of {member}") for member in members[:150]))
    client(f"HPEXPIREAT {prefix}:expiring-fields {FAR + 2} FIELDS 2 m1 m2")
    client(f"ZADD {prefix}:zset", *flat((number / 2 - 1, member) for number, member in enumerate(members[:1500])))
    # In a large sorted set, these are counted late.
    client(f"ZADD {prefix}:zset -inf lowest 0.25 late")
    client(f"ZREM {prefix}:zset m3")


def write_stream(client, key, count):
    for number in range(1, count + 1):
        client(f"XADD {key} {number}-1 field{number % 2} {number}")
    client(f"XGROUP CREATE {key} group 0")
    client(f"XREADGROUP GROUP group first COUNT 3 STREAMS {key} >")
    client(f"XCLAIM {key} group second 0 2-1")
    client(f"XGROUP CREATECONSUMER {key} group idle")
    client(f"XACK {key} group 1-1")
    client(f"XDEL {key} 5-1")


def write_level_8(client, name):
    # The hash outgrows its head but is still a listpack, so ranks keep the order of its fields.
    client(f"HSET {name}:ranked", *flat((f"m{number}", "." * 20) for number in reversed(range(100))))
    # The removal leaves whole pages to the sweep.
    client(f"ZADD {name}:detached", *flat((number, f"m{number}") for number in range(1000)))
    client(f"ZREMRANGEBYRANK {name}:detached 100 899")
    # An idempotent id expires by the time in its entry's id.
    client(f"XADD {name}:idempotent {FAR}-1 field 0")
    client(f"XCFGSET {name}:idempotent IDMP-DURATION 86400 IDMP-MAXSIZE 3")
    for message in range(5):
        client(f"XADD {name}:idempotent IDMP producer message{message} * field {message}")
    client(f"XADD {name}:idempotent IDMPAUTO other * field content")
    # The first CLAIM builds the order of pending entries, and XNACK puts one in front.
    key = f"{name}:claimed:stream"
    write_stream(client, key, 9)
    client(f"XREADGROUP GROUP group first CLAIM {FAR} COUNT 2 STREAMS {key} >")
    client(f"XNACK {key} group FAIL IDS 1 4-1")


def changes(name):
    """Commands that change what `write` has written."""
    lines = [f"INCR {name}:number", f"SETRANGE {name}:chunks 16380 across-two-chunks", f"PFADD {name}:hll:sparse d"]
    lines += [f"PERSIST {name}:expires", f"DEL {name}:string"]
    lines += [f"HSET {name}:ranked last 1", f"ZADD {name}:detached 500 m500 0.5 m501"]
    lines += [f"XADD {name}:idempotent IDMP producer message{message} * field again" for message in (4, 0)]
    lines += [f"XADD {name}:idempotent IDMPAUTO other * field content"]
    lines += [f"XREADGROUP GROUP group third CLAIM 0 COUNT 2 STREAMS {name}:claimed:stream >"]
    for prefix in (f"{name}:{size}" for size in SIZES):
        lines += [f"LPOP {prefix}:list", f"LSET {prefix}:list -2 changed", f"SREM {prefix}:set m1 absent"]
        lines += [f"HSET {prefix}:hash m1 changed added 1", f"HPERSIST {prefix}:expiring-fields FIELDS 1 m1"]
        lines += [f"ZINCRBY {prefix}:zset 300 m1", f"ZREMRANGEBYRANK {prefix}:zset 1 2"]
        lines += [f"XADD {prefix}:stream 999-* f v", f"XREADGROUP GROUP group idle COUNT 2 STREAMS {prefix}:stream >"]
    return [line.split() for line in lines]


READS = {
    "string": ["GET KEY"],
    "hash": ["HGETALL KEY", "HLEN KEY", "HGET KEY m2", "HPEXPIRETIME KEY FIELDS 3 m0 m1 m2"],
    "list": ["LRANGE KEY 0 -1", "LLEN KEY", "LINDEX KEY 2000"],
    "set": ["SMEMBERS KEY", "SCARD KEY", "SMISMEMBER KEY m1 m2 1"],
    "zset": ["ZRANGE KEY 0 -1 WITHSCORES", "ZCARD KEY", "ZRANK KEY late", "ZRANK KEY m1200", "ZCOUNT KEY 0 500"],
    "stream": ["XRANGE KEY - +", "XLEN KEY", "KV.LASTID KEY", "XINFO GROUPS KEY"],
}
GROUP_READS = ["XPENDING KEY group - + 100", "XPENDING KEY group - + 100 second", "XINFO CONSUMERS KEY group"]


def questions(client):
    """Commands that read everything that is stored now."""
    asked = []
    for database in reversed(DATABASES):
        client("SELECT", database)
        asked += [["SELECT", database], ["KEYS", "*"], ["DBSIZE"]]
        for key in client("KEYS *"):
            lines = ["TYPE KEY", "PEXPIRETIME KEY", "KV.VERSION KEY", *READS[client("TYPE", key)]]
            lines += GROUP_READS if key.endswith(":stream") else ["PFCOUNT KEY KEY"] if ":hll:" in key else []
            lines += ["HKEYS KEY", "OBJECT ENCODING KEY"] if key.endswith(":ranked") else []
            asked += [[key if word == "KEY" else word for word in line.split()] for line in lines]
    asked += [["CONFIG", "GET", setting] for setting in SETTINGS]
    for name in sorted(set(client("ACL USERS")) - {"default"}):
        asked += [["EVALSHA", hashlib.sha1(script.encode()).hexdigest(), 0] for script in scripts(name)]
        lines = [f"FCALL_RO {name} 0", f"FUNCTION LIST LIBRARYNAME {name} WITHCODE", f"ACL DRYRUN {name} SET other 1"]
        lines += [
            f"ACL DRYRUN {name} DELEX {name}:number",
            f"AUTH {name} password",
            f"GET {name}:number",
            "GET other",
            "PUBLISH news 1",
            "PUBLISH other 1",
            "RESET",
        ]
        asked += [line.split() for line in lines]
    return asked
