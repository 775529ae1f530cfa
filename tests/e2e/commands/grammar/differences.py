"""What is not compared, and why. Everything else must be equal to the byte."""

import re
from itertools import groupby, pairwise

from connection import Reply, Request

LEFT_OUT = {
    "migrate": "not supported",
    "wait": "counts replicas, and the oracle has none",
    "waitaof": "the same",
    "pfselftest": "takes long",
    "pfdebug": "shows internals",
    "object|help": "our own words",
    "xgroup|help": "our own words",
    "xinfo|help": "our own words",
}
# The servers get a request at different moments, but not further apart than this.
MOMENT_MS = 120_000
FIELD_DEADLINE_MS_MAX = 2**46
# These miss the same keys, but not as often or in the same order: Redis's XREAD looks twice, its SORT follows a hash
# table, and a key that is named again behind an error counts again here.
REPEATS_MISSES = re.compile(r"xread.*|sort.*|[sz](inter|union|diff).*|pfcount|pfmerge|bitop")


def is_between(word: str, least: float, most: float) -> bool:
    return re.fullmatch(r"[+-]?\d+", word) is not None and least <= int(word) <= most


def depends_on_chance(request: Request) -> bool:
    """Whether two runs of Redis may differ in what the request does."""
    name, *words = (word.lower() for word in request)
    times = [after for word, after in pairwise(words) if word in ("ex", "px", "idle", "claim", "idmp-duration")]
    if re.fullmatch("h?p?expire|p?setex|restore.*", name):
        times += words[1:2]
    if name in ("xclaim", "xautoclaim"):
        times += words[3:4]
    if any(is_between(time, 1, 999) for time in times):
        return True
    if name == "spop":
        return len(words) == 1 or any(is_between(word, 1, 999) for word in words)
    if name.startswith("sort") and "by" in words:
        # Equal texts have no order, and neither has a set.
        return (
            "alpha" in words
            or any(word == "by" and "*" not in by for word, by in pairwise(words))
            and "store" not in words
        )
    if "bypolygon" in words and "any" in words:
        return True
    # Ranges by name are defined only among equal scores, and the order of places only among different ones.
    source = "".join(words[name.endswith("store") :][:1])
    if re.fullmatch("z.*lex.*", name) or "bylex" in words:
        return not source.startswith("e")
    return name.startswith("geo") and not source.startswith("g")


def differs_on_purpose(request: Request) -> bool:
    """Whether the reference names a difference in what the request does."""
    name, *words = (word.lower() for word in request)
    if re.fullmatch("hp?expire(at)?|h[gs]etex", name):
        # Fields take later deadlines, for imports; and XX with GT or LT, as in Valkey.
        in_seconds = name in ("hexpire", "hexpireat") or "ex" in words or "exat" in words
        is_late = any(is_between(word, FIELD_DEADLINE_MS_MAX / (1000 if in_seconds else 1), 2**63) for word in words)
        return is_late or ("xx" in words and ("gt" in words or "lt" in words))
    if name.endswith("scan"):
        # Empty and negative cursors are valid, as in Redis 7.0.
        return any(word == "" or word.startswith("-") for word in words[:2])
    if name == "set" and "get" in words:
        # Redis answers twice if the digest is malformed.
        return any(word in ("ifdeq", "ifdne") and len(digest) != 16 for word, digest in pairwise(words))
    if name == "pfcount":
        # Redis writes the count into the value. Only the keys `p` are safe from the commands for strings.
        return len(words) == 1 and not words[0].startswith("p")
    if name == "lset":
        # Redis cuts the index to 32 bits.
        return any(is_between(word.lstrip("-"), 2**31, 2**63) for word in words)
    # Redis stores these keys although they have expired, and reports that at some later time.
    return name == "msetex" and any(
        word[-3:] == "xat" and is_between(time, 1, 10**12 if word[0] == "p" else 10**9)
        for word, time in pairwise(words)
    )


def comparable_events(requests: list[Request], events: list[tuple[Reply, ...]]) -> list[tuple[Reply, ...]]:
    """Redis has no event for a BITFIELD that lengthens a string and then fails by overflow."""
    may_fail = any("bitfield" in request and "fail" in map(str.lower, request) for request in requests)
    events = [event for event in events if not (may_fail and any(part.text.endswith("setbit") for part in event))]
    if not any(REPEATS_MISSES.fullmatch(word) for request in requests for word in request[:5]):
        return events
    runs = groupby(events, key=lambda event: event[-1].text == "keymiss")
    return [event for are_misses, run in runs for event in (sorted({*run}) if are_misses else run)]


def unordered(reply: Reply, each: int = 1) -> Reply:
    groups = sorted(reply.items[at : at + each] for at in range(0, len(reply.items), each))
    return reply._replace(items=tuple(item for group in groups for item in group))


def shape(reply: Reply) -> Reply:
    return Reply(reply.kind, "", tuple(map(shape, reply.items)))


def unsigned_zeros(reply: Reply) -> Reply:
    """Redis drops the sign of a score of -0 in its compact encoding."""
    return Reply(reply.kind, "0" if reply.text == "-0" else reply.text, tuple(map(unsigned_zeros, reply.items)))


def with_short_numbers(reply: Reply) -> Reply:
    text = (
        f"{float(reply.text):.11g}" if re.fullmatch(r"-?\d[\d.]+(e[+-]\d+)?|-?\de[+-]\d+", reply.text) else reply.text
    )
    return Reply(reply.kind, text, tuple(map(with_short_numbers, reply.items)))


def is_near(theirs: Reply, ours: Reply, distance: int) -> bool:
    if theirs.kind == ours.kind == ":" and min(int(theirs.text), int(ours.text)) >= 0:
        return abs(int(theirs.text) - int(ours.text)) < distance
    pairs = zip(theirs.items, ours.items, strict=False)
    return theirs.text == ours.text and shape(theirs) == shape(ours) and all(is_near(*pair, distance) for pair in pairs)


def without_clock(reply: Reply) -> Reply:
    """A reply about a stream, without its times and the size of Redis's tree."""
    items = [without_clock(item) for item in reply.items]
    for at, item in enumerate(items[:-1]):
        if (
            item.text in ("idle", "inactive", "seen-time", "active-time", "radix-tree-nodes")
            and items[at + 1].text != "-1"
        ):
            items[at + 1] = shape(items[at + 1])
    # A pending entry ends with a time and the number of its deliveries.
    if len(items) in (3, 4) and re.fullmatch(r"\d+-\d+", items[0].text) and items[-2].kind == ":":
        items[-2] = shape(items[-2])
    return reply._replace(items=tuple(items))


def agree(request: Request, theirs: Reply, ours: Reply) -> bool:
    if theirs == ours or "-" in (theirs.kind, ours.kind):
        return theirs == ours
    name, *words = (word.lower() for word in request)
    if re.match("b?z", name):
        theirs, ours = unsigned_zeros(theirs), unsigned_zeros(ours)
    if name == "zscan":
        # Redis writes the scores of a skip list with 17 digits, in this command only.
        theirs = with_short_numbers(theirs)
        ours = with_short_numbers(ours)
    match name:
        case "ttl" | "expiretime" | "httl" | "hexpiretime":
            return is_near(theirs, ours, MOMENT_MS // 1000)
        case "pttl" | "pexpiretime" | "hpttl" | "hpexpiretime":
            return is_near(theirs, ours, MOMENT_MS)
        case "xinfo" | "xpending" | "xreadgroup":
            return without_clock(theirs) == without_clock(ours)
        # Redis's order is that of a hash table.
        case "keys" | "smembers" | "sinter" | "sunion" | "sdiff" | "spop" | "hkeys" | "hvals":
            return unordered(theirs) == unordered(ours)
        case "hgetall":
            return unordered(theirs, 2) == unordered(ours, 2)
        case "scan" | "sscan" | "hscan" | "zscan":
            each = 2 if name[0] in "hz" and not {"novalues", "noscores"} & {*words} else 1
            is_whole = words[name != "scan"] == theirs.items[0].text == ours.items[0].text == "0"
            return not is_whole or unordered(theirs.items[1], each) == unordered(ours.items[1], each)
        # These are random, or tell how a value is stored.
        case "randomkey" | "srandmember" | "hrandfield" | "zrandmember" | "dump" | "object":
            return shape(theirs) == shape(ours)
    return theirs == ours
