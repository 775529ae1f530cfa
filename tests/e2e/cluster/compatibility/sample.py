"""Sample data with every kind of record in docs/internals/layout.md, and the questions that read all of it.

Only the recording of a release uses this file. Add each new kind of record here.
"""

import hashlib
import json

from nodes import Client, until

# 1 January 2200 in milliseconds: a deadline that no test reaches.
FAR = 7_258_118_400_000
# The longest life of a receipt of KV.ONCE.
RECEIPT_SECONDS = 30 * 86400
DATABASES = (0, 3, 15)
# Members of a collection that fits its head record, and of one that needs records and a tree of counts.
SIZES = {"small": 6, "large": 3000}
SETTINGS = ["maxmemory", "maxmemory-policy", "notify-keyspace-events", "acl-pubsub-default"]
SETTINGS += ["protected-mode", "maxmemory-samples", "stream-idmp-maxsize"]
SETTINGS += ["maxmemory-db", "lfu-log-factor", "order-by-key"]


def flat(rows):
    return [word for row in rows for word in row]


def scripts(name):
    return [f"return 'loaded {name}'", f"return 'evaluated {name}'"]


def once_requests(name: str) -> list[str]:
    """Writes that leave receipts: one with a key, and one in two ranges."""
    once = f"KV.ONCE id EX {RECEIPT_SECONDS}"
    return [f"{once} INCRBY {name}:once 25", f"{once} MSETNX a-once:{name} 1 z-once:{name} 1"]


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
    write_json(client, name)
    write_indexes(client, name)
    write_vector_sets(client, name)
    write_sketches(client, name)
    write_arrays(client, name)
    write_time_series(client, name)
    for line in once_requests(name):
        client(line)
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
    client("CONFIG SET maxmemory-db", f"3 {len(name)}00mb allkeys-lrm 15 1gb noeviction")
    client(f"CONFIG SET lfu-log-factor {len(name)} order-by-key {name}")
    client(f"ACL SETUSER {name} +select db=0,3")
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
    # A hash that is written whole has one chunk, from feature level 18 on.
    client(f"HSET {name}:whole m1 1 m2", "." * 3000)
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


def write_json(client: Client, name: str) -> None:
    small = {"text": 'a "word"\n', "number": 1, "list": [1.5, None, True], "object": {"m1": {}}}
    client(f"JSON.SET {name}:small:json $", json.dumps(small))
    # Its string, its array and its object are trees. The last member is a part with text.
    members = {f"m{number}": "." * 60 for number in reversed(range(300))}
    large = {"text": "long " * 4000, "number": 1, "list": ["." * 60] * 300, "object": members, "part": ["." * 2000]}
    client(f"JSON.SET {name}:large:json $", json.dumps(large))


def wait_until_indexed(client: Client, index: str, documents: int) -> None:
    def is_indexed() -> bool:
        lines = client("INFO search").splitlines()
        return any(f"name={index},documents={documents}," in line and "backlog=0,filling=0" in line for line in lines)

    until(f"{index} has {documents} documents in segments", is_indexed)


def write_indexes(client: Client, name: str) -> None:
    """An index of hashes with every type of field, and one of JSON documents. Each has a segment, and later changes."""
    fields = (
        "text TEXT WITHSUFFIXTRIE tag TAG INDEXMISSING SORTABLE number NUMERIC SORTABLE place GEO shape GEOSHAPE FLAT"
    )
    vector = "vector VECTOR FLAT 6 TYPE FLOAT16 DIM 1 DISTANCE_METRIC L2"
    client(f"FT.CREATE {name}-hashes PREFIX 1 {name}:doc: STOPWORDS 1 the SCHEMA {fields} {vector}")
    client(f"FT.CREATE {name}-json ON JSON PREFIX 1 {name}: SCHEMA $.text AS text TEXT $.number AS number NUMERIC")
    client(f"FT.ALIASADD {name}-alias {name}-hashes")
    client(f"FT.SYNUPDATE {name}-hashes drinks tea chai")
    for number, text in enumerate(["green tea", "the tea is green", "walking dogs", "coffee", "stale"]):
        values = ["text", text, "shape", f"POINT({number} 1)", "vector", chr(ord("a") + number) * 2]
        client(f"HSET {name}:doc:{number} tag t{number % 2} number {number} place {number},50", *values)
    wait_until_indexed(client, f"{name}-hashes", 5)
    wait_until_indexed(client, f"{name}-json", 2)
    client(f"DEL {name}:doc:4")
    client(f"HDEL {name}:doc:3 tag")
    client(f"FT.DICTADD {name}-words rooibos")
    client(f"FT.SUGADD {name}:suggestions teapot 2 PAYLOAD lid")
    client(f"FT.SUGADD {name}:suggestions team 1")


def long_vector(number: int) -> str:
    """8,192 bytes that compress well."""
    return hashlib.sha256(bytes([number])).digest().decode("latin-1") * 256


def write_vector_lists(client: Client) -> None:
    """An index whose segment has lists for approximate search. That takes 128 KiB of codes, so it is written only once."""
    for number in range(140):
        client(f"HSET listed:{number} vector", long_vector(number))
    client("FT.CREATE listed PREFIX 1 listed: SCHEMA vector VECTOR HNSW 6 TYPE INT8 DIM 8192 DISTANCE_METRIC L2")
    wait_until_indexed(client, "listed", 140)


def write_vector_sets(client: Client, name: str) -> None:
    # The large one has a tree of lists.
    for kind, count, option in (("large", 600, "NOQUANT"), ("q8", 3, "Q8"), ("bin", 3, "BIN")):
        client("MULTI")
        for number in range(count):
            values = [byte - 127.5 for byte in hashlib.sha256(str(number).encode()).digest()[:8]]
            client(f"VADD {name}:vectors:{kind} VALUES 8", *values, f"m{number}", option)
        client(f"VSETATTR {name}:vectors:{kind} m1", '{"year":2000}')
        client("EXEC")
    client(f"VADD {name}:vectors:reduced REDUCE 2 VALUES 3 1 2 4 m1")


def write_sketches(client: Client, name: str) -> None:
    for size, count in SIZES.items():
        prefix, items = f"{name}:{size}", [f"m{number}" for number in range(count)]
        client(f"BF.MADD {prefix}:bloom", *items)
        client(f"CF.INSERT {prefix}:cuckoo ITEMS", *items)
        client(f"CMS.INITBYDIM {prefix}:count-min {count} 3")
        client(f"CMS.INCRBY {prefix}:count-min m1 5 m2 1")
        client(f"TOPK.RESERVE {prefix}:top-k 3 {count} 3 1")
        client(f"TOPK.ADD {prefix}:top-k m1 m1", *items)
        client(f"TDIGEST.CREATE {prefix}:t-digest COMPRESSION 500")
        client(f"TDIGEST.ADD {prefix}:t-digest", *range(count))


def write_arrays(client: Client, name: str) -> None:
    for size, count in SIZES.items():
        client(f"ARINSERT {name}:{size}:array", *(f"m{number}" for number in range(count)))
        client(f"ARSET {name}:{size}:array 5000000000 1.5", "x" * 200)


def write_time_series(client: Client, name: str) -> None:
    for size, count in SIZES.items():
        series = f"{name}:{size}:series"
        client(f"TS.CREATE {series} RETENTION 900000 IGNORE 1 0.5 LABELS sample {name} size {size}")
        client(f"TS.CREATE {series}:means")
        client(f"TS.CREATERULE {series} {series}:means AGGREGATION avg 700 5")
        client("TS.MADD", *(word for number in range(count) for word in (series, number * 10, number / 7)))


def changes(name):
    """Commands that change what `write` has written."""
    lines = [f"INCR {name}:number", f"SETRANGE {name}:chunks 16380 across-two-chunks", f"PFADD {name}:hll:sparse d"]
    lines += [f"PERSIST {name}:expires", f"DEL {name}:string"]
    lines += [f"HSET {name}:ranked last 1", f"ZADD {name}:detached 500 m500 0.5 m501"]
    lines += [f"XADD {name}:idempotent IDMP producer message{message} * field again" for message in (4, 0)]
    lines += [f"XADD {name}:idempotent IDMPAUTO other * field content"]
    lines += [f"XREADGROUP GROUP group third CLAIM 0 COUNT 2 STREAMS {name}:claimed:stream >"]
    lines += [f"HSET {name}:doc:0 text chai number 9", f"FT.SUGADD {name}:suggestions team 5 INCR"]
    lines += [f"VREM {name}:vectors:large m2", f"VADD {name}:vectors:large VALUES 8 1 2 3 4 5 6 7 8 added NOQUANT"]
    for prefix in (f"{name}:{size}" for size in SIZES):
        lines += [f"BF.ADD {prefix}:bloom added", f"CF.DEL {prefix}:cuckoo m1", f"CMS.INCRBY {prefix}:count-min m1 1"]
        lines += [f"TOPK.INCRBY {prefix}:top-k added 9", f"TDIGEST.ADD {prefix}:t-digest -1"]
        lines += [f"TS.ADD {prefix}:series 15 -1", f"TS.ADD {prefix}:series 90000 1", f"TS.DEL {prefix}:series 0 5"]
        lines += [f"ARDEL {prefix}:array 1", f"ARINSERT {prefix}:array added"]
        lines += [f"JSON.DEL {prefix}:json $.object.m1", f"JSON.ARRINSERT {prefix}:json $.list 1 7"]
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
    "ReJSON-RL": ["JSON.GET KEY", "JSON.GET KEY $.object.m2", "JSON.ARRLEN KEY $.list", "JSON.STRLEN KEY $.text"],
    "trietype0": ["FT.SUGLEN KEY", "FT.SUGGET KEY tea WITHPAYLOADS"],
    "MBbloom--": ["BF.DEBUG KEY", "BF.MEXISTS KEY m1 m5 added absent"],
    "MBbloomCF": ["CF.DEBUG KEY", "CF.MEXISTS KEY m1 m5 absent"],
    "CMSk-TYPE": ["CMS.INFO KEY", "CMS.QUERY KEY m1 m2 absent"],
    "TopK-TYPE": ["TOPK.LIST KEY WITHCOUNT", "TOPK.COUNT KEY m1"],
    "TDIS-TYPE": ["TDIGEST.MIN KEY", "TDIGEST.MAX KEY", "TDIGEST.RANK KEY inf"],
    "array": ["ARSCAN KEY 0 9999999999", "ARINFO KEY"],
    "TSDB-TYPE": ["TS.RANGE KEY - + LATEST", "TS.GET KEY"],
    "vectorset": ["VRANGE KEY - +", "VDIM KEY", "VEMB KEY m1", "VGETATTR KEY m1", "VSIM KEY ELE m1 COUNT 1"],
}
# None depends on scores, which a later version may improve.
SEARCHES = ["*", "chai", "walk", '"green tea"', "*ffee", "@tag:{t1}", "ismissing(@tag)", "@number:[1 2]"]
SEARCHES += ["@place:[1 50 10 km]", "@shape:[WITHIN $area]", "*=>[KNN 2 @vector $vector]"]
GROUP_READS = ["XPENDING KEY group - + 100", "XPENDING KEY group - + 100 second", "XINFO CONSUMERS KEY group"]


def search_questions(name: str) -> list[list]:
    parameters = ["PARAMS", 4, "area", "POLYGON((0.5 0, 2.5 0, 2.5 2, 0.5 2, 0.5 0))", "vector", "cc", "DIALECT", 2]
    asked = [["FT.SEARCH", f"{name}-alias", query, "NOCONTENT", "SORTBY", "number", *parameters] for query in SEARCHES]
    lines = [f"FT.SEARCH {name}-json {word} NOCONTENT" for word in ("long", "word")]
    lines += [f"FT.AGGREGATE {name}-hashes * GROUPBY 0 REDUCE SUM 1 @number AS sum", f"FT.DICTDUMP {name}-words"]
    return asked + [line.split() for line in lines]


def questions(client):
    """Commands that read everything that is stored now."""
    asked = []
    for database in reversed(DATABASES):
        client("SELECT", database)
        asked += [["SELECT", database], ["KEYS", "*"], ["DBSIZE"]]
        for key in client("KEYS *"):
            if key.startswith("listed:"):
                continue
            lines = ["TYPE KEY", "PEXPIRETIME KEY", "KV.VERSION KEY", *READS[client("TYPE", key)]]
            lines += GROUP_READS if key.endswith(":stream") else ["PFCOUNT KEY KEY"] if ":hll:" in key else []
            lines += ["HKEYS KEY", "OBJECT ENCODING KEY"] if key.endswith(":ranked") else []
            asked += [[key if word == "KEY" else word for word in line.split()] for line in lines]
    asked += [["CONFIG", "GET", setting] for setting in SETTINGS]
    if "listed" in client("FT._LIST"):
        parameters = ["PARAMS", 2, "vector", long_vector(77), "DIALECT", 2]
        asked += [["FT.SEARCH", "listed", "*=>[KNN 1 @vector $vector]", "NOCONTENT", *parameters]]
    for name in sorted(set(client("ACL USERS")) - {"default"}):
        asked += search_questions(name) + [line.split() for line in once_requests(name)]
        asked += [["EVALSHA", hashlib.sha1(script.encode()).hexdigest(), 0] for script in scripts(name)]
        lines = [f"FCALL_RO {name} 0", f"FUNCTION LIST LIBRARYNAME {name} WITHCODE", f"ACL DRYRUN {name} SET other 1"]
        lines += [
            f"ACL DRYRUN {name} DELEX {name}:number",
            f"AUTH {name} password",
            f"GET {name}:number",
            "GET other",
            "PUBLISH news 1",
            "PUBLISH other 1",
            "SELECT 3",
            "SELECT 15",
            "RESET",
        ]
        asked += [line.split() for line in lines]
    return asked
