"""JSON documents, paths of both dialects, and all JSON commands. Some documents grow large enough for sub-records.

It avoids the differences in docs/reference/data-types.md that would leave the two servers with different documents.
"""

import json
from collections.abc import Iterator
from random import Random

from wire import Reply, Request, to_bytes

# No name begins with another, and none looks like an index: the oracle confuses those when it writes.
NAMES = ["a", "b", "c", "d"] * 6 + ["x y", "é", 'q"', "\\", "70", "$", "x-y", "\n"]
STRINGS = ["", "a", "b", "ab", "Ab", "é€😀", 'q"\\', "\n\x01\x7f", ",:]}", "1"]
NUMBERS = [0, 1, 2, 3, -1, -7, 100, 0.0, 1.0, 2.5, -0.5, 1e-7, 1e16, 0.1]
SPELLINGS = ["-0", "1E2", " 1 ", "18446744073709551616", '{"a":1,"b":2,"\\u0061":3}', '"\\/"', "[ ]", "1.50"]
INVALID_VALUES = ["", "x", "[1,]", '{"a"}', '"\\ud800"', "{a:1}", "1e999", '"a', "nul", "-", "[01]"]
INVALID_PATHS = ["$.", "$..", "$[", "a[", "$.a b", "$[a]", "$[1", "$[::0]", "$[?()]", "$[?(@=1)]", "$['a", ""]
READS = ["TYPE", "STRLEN", "ARRLEN", "OBJLEN", "OBJKEYS", "RESP", "ARRINDEX", "MGET", "DEBUG", "GET", "GET", "GET"]
WRITES = ["SET", "SET", "MSET", "MERGE", "DEL", "FORGET", "CLEAR", "TOGGLE", "STRAPPEND", "NUMINCRBY", "NUMMULTBY",
          "NUMPOWBY", "ARRAPPEND", "ARRINSERT", "ARRPOP", "ARRTRIM"]  # fmt: skip
WANTED = {"ARR": (list,), "OBJ": (dict,), "MER": (dict,), "STR": (str,), "NUM": (int, float), "TOG": (bool,)}
# The oracle keeps the first changes of a command that fails later. This script undoes them.
ATOMICALLY = """redis.call('COPY',KEYS[1],KEYS[2],'REPLACE') local r=redis.pcall(unpack(ARGV))
if type(r)=='table' and r.err then redis.call('RENAME',KEYS[2],KEYS[1]) return 'failed' end return r"""
GROW = """local t={} for i=1,ARGV[2] do t[i]=ARGV[3]:gsub('#',i) end
return redis.pcall('JSON.SET',KEYS[1],ARGV[1],ARGV[4]..table.concat(t,',')..ARGV[5])"""
DIGEST = "return redis.sha1hex(redis.call('JSON.GET',KEYS[1]) or '')"
LARGE_SHARE = 0.05

Steps = list[str | int]


def value(random: Random, depth: int) -> object:
    kind = random.random()
    if depth and kind < 0.15 * depth:
        return {random.choice(NAMES): value(random, depth - 1) for _ in range(random.randrange(depth + 4))}
    if depth and kind < 0.32 * depth:
        return [value(random, depth - 1) for _ in range(random.randrange(5))]
    return random.choice(random.choice([STRINGS, NUMBERS, NUMBERS, [True, False, None]]))


def text(random: Random, depth: int = 2) -> str:
    if random.random() < 0.07:
        return random.choice(SPELLINGS + INVALID_VALUES)
    return json.dumps(value(random, depth), ensure_ascii=random.random() < 0.5)


def places(inner: object, steps: Steps) -> Iterator[tuple[Steps, object]]:
    yield steps, inner
    if isinstance(inner, dict | list):
        for step, child in inner.items() if isinstance(inner, dict) else enumerate(inner):
            yield from places(child, [*steps, step])


def quoted(random: Random, name: str) -> str:
    quote = random.choice("'\"")
    return quote + name.replace("\\", "\\\\").replace(quote, "\\" + quote) + quote


def condition(random: Random, depth: int = 2) -> str:
    kind, space = random.random(), random.choice(["", " "])
    if depth and kind < 0.25:
        both = space.join([condition(random, depth - 1), random.choice(["&&", "||"]), condition(random, depth - 1)])
        return random.choice([both, f"({both})"])
    paths = ["@", "@", "@", "@.a", "@.b", "@['c']", "@[0]", "@[-1]", "@.*", "@..a", "$.a", "$[0]", "@[?(@>1)]"]
    left = random.choice(paths)
    if kind < 0.35:
        return left
    if kind < 0.45:
        return f"{left}{space}=~{space}" + quoted(
            random, random.choice(["a", "^a", "(?i)^a", "b$", "[é1]", "^...$", "("])
        )
    right = random.choice(["0", "1", "2", "1.0", "-0.5", "'a'", '"b"', "''", "true", "false", "null", *paths[2:8]])
    one, other = random.sample([left, right], 2)
    return space.join([one, random.choice(["==", "!=", "<", "<=", ">", ">="]), other])


def segment(random: Random, step: str | int, is_single: bool) -> str:
    if random.random() < 0.08:
        step = random.choice([*NAMES[18:], -9, -2, -1, 0, 1, 7])
    inside = str(step) if isinstance(step, int) else quoted(random, step)
    is_plain = step in ("a", "b", "c", "d", "70", "x-y") and random.random() < 0.8
    if is_single or random.random() < 0.4:
        return f".{step}" if is_plain else f"[{inside}]"
    choices = [".*", "[*]", "..*", f"..{step}" if is_plain else f"..[{inside}]", *[f"[?({condition(random)})]"] * 2]
    if isinstance(step, str):
        return random.choice([*choices, f"[{inside}, '{'b' if step == 'a' else 'a'}']"])
    start, end = random.choices(["", "", -9, -2, -1, 0, 1, 2, 9], k=2)
    return random.choice([*choices, f"[{abs(step) + 1},0]", f"[{start}:{end}]", f"[{start}:{end}:2]"])


def path(random: Random, document: object, name: str, is_single: bool) -> str:
    """Mostly a path to a value that the command works on."""
    if random.random() < 0.02:
        return random.choice(INVALID_PATHS)
    found = list(places(document, []))
    fitting = [place for place in found if type(place[1]) in WANTED.get(name[:3], ())]
    steps, _ = random.choice(fitting if fitting and random.random() < 0.85 else found)
    if name.endswith(("SET", "MERGE")) and random.random() < 0.3:
        steps = [*steps, random.choice(NAMES)]
    rest = "".join(segment(random, step, is_single) for step in steps)
    if name in WRITES:
        # The oracle cannot write through a filter on an object: see `filtered_write`.
        rest = rest.partition("[?")[0]
    if name.endswith(("SET", "MERGE")) and ".." in rest:
        # The oracle can crash if it has replaced an object around the next selected value.
        rest = rest.replace("..[", "[").replace("..", ".")
    if name in WRITES and "\\" in rest:
        # The oracle does not undo the escapes in a name when it writes.
        rest = ".a"
    if name in ("DEL", "FORGET") and ".." in rest:
        # The oracle does not delete a value that is selected twice.
        rest = random.choice(["..a", "..b", "..[0]", "..*", "..a.*"])
    return random.choice(["$" + rest, "$" + rest, rest or ".", rest.removeprefix(".") or "."])


def arguments(random: Random, name: str, document: object) -> Request:
    """What follows the path."""
    indexes = random.choices([-9, -3, -2, -1, -1, 0, 0, 0, 1, 1, 2, 3, 9] * 4 + ["x"], k=2)
    some_indexes, values = indexes[: random.randrange(3)], [text(random) for _ in range(random.randint(1, 3))]
    other_path = path(random, document, name, False)
    layout = ["INDENT", "\t", "newline", "\n", "SPACE", " "][random.choice([0, 2, 4]) :]
    choices: dict[str, list[Request]] = {
        "GET": [[], [], [], [], ["NOESCAPE"], [other_path], layout, [other_path, *layout]],
        "SET": [[values[0], *more] for more in [[], [], ["NX"], ["xx"]] * 5 + [["NX", "XX"], ["FORMAT", "JSON"]]],
        "MSET": [values[:1], [values[0], "other", "$", values[-1]]],
        "MERGE": [values[:1], [json.dumps({random.choice(NAMES): None, "b": {"a": None, "c": value(random, 1)}})]],
        "STRAPPEND": [["[1, 2]"], ["x"], *([json.dumps(string)] for string in STRINGS)],
        "NUMINCRBY": [values[:1], *([number] for number in NUMBERS)],
        "NUMMULTBY": [values[:1], *([number] for number in NUMBERS)],
        "NUMPOWBY": [[0], [1], [2], [2.0]],
        "ARRAPPEND": [values],
        "ARRINSERT": [[indexes[0], *values]],
        "ARRINDEX": [[one, *some_indexes] for one in [values[0], *(json.dumps(v) for _, v in places(document, []))]],
        "ARRPOP": [some_indexes],
        "ARRTRIM": [indexes],
    }
    return random.choice(choices.get(name, [[]]))


def command(random: Random, name: str, document: object, is_large: bool) -> Request:
    key, is_single = random.choice(["k"] * 30 + ["missing", "string"]), random.random() < 0.45
    # The oracle takes element 10 for a part of element 1.
    is_single |= is_large and name in ("DEL", "FORGET")
    before = {"DEBUG": ["MEMORY", key], "MGET": [key, "other", "string"]}.get(name, [key])
    if name in ("GET", "ARRPOP") and random.random() < 0.2:
        before += ["FORMAT", random.choice(["EXPAND", "EXPAND1", "STRINGS", "STRING"])]
    request = [f"JSON.{name}", *before, path(random, document, name, is_single), *arguments(random, name, document)]
    if random.random() < 0.03 and name != "DEBUG":
        request = request[: random.randint(1, len(request))]
    if name in WRITES and name.startswith("ARR") and not is_single and key == "k":
        return ["EVAL", ATOMICALLY, 2, "k", "before", *request]
    return request


def filtered_write(random: Random, document: object) -> Request:
    """A write to the elements of arrays that pass a filter, or to values at any depth."""
    name = random.choice([name for name in WRITES if name != "ARRINSERT"])
    arrays = [steps for steps, inner in places(document, []) if isinstance(inner, list) and "\\" not in repr(steps)]
    if not arrays or random.random() < 0.2:
        return ["JSON.SET", "k", random.choice(["$..a", "..b", "$..[0]"]), random.choice(NUMBERS)]
    array = "".join(f"[{step!r}]" for step in random.choice(arrays))
    selected = f"${array}[?({condition(random)})]" + random.choice(["", "", ".a", ".*"])
    return [f"JSON.{name}", "k", selected, *arguments(random, name, document)]


def episode(random: Random) -> Iterator[Request]:
    yield ["SET", "string", "1"]
    document, is_large = value(random, 3), random.random() < LARGE_SHARE
    for _ in range(3):
        yield ["JSON.SET", "k", "$", json.dumps(document)]
        yield filtered_write(random, document)
        for _ in range(3 * is_large):
            pattern = random.choice(
                [('"item number #"', *"[]"), ('"name #.":{"a":#}', *"{}"), ("é and a word #", *'""')]
            )
            yield ["EVAL", GROW, 1, "k", path(random, document, "CLEAR", True), 1100, *pattern]
        for name in random.choices(READS + WRITES, k=15):
            yield command(random, name, document, is_large)
            if name in WRITES and random.random() < 0.3:
                yield ["EVAL", DIGEST, 1, "k"]
        yield ["JSON.GET", "k"]


def comparable(request: Request, reply: Reply) -> object:
    """The oracle gives maps, and the results of several paths, in a random order."""
    if reply.kind == "%":
        return {name: comparable([], inner) for name, inner in reply.pairs().items()}
    if reply.kind == "*":
        return [comparable([], inner) for inner in reply.items]
    has_paths = len(request) > 3 and request[0] == "JSON.GET" and any(not str(word).isupper() for word in request[3:])
    if has_paths and reply.text.startswith("{"):
        return len(reply.text), {name: json.dumps(inner) for name, inner in json.loads(reply.text).items()}
    return reply


def excuse(request: Request, expected: Reply, actual: Reply) -> str | None:
    if all(reply.text.startswith("Error occurred on position") for reply in (expected, actual)):
        return "a syntax error in a path has other details"
    if expected.kind == actual.kind == "-" and to_bytes(expected.text) == actual.text.encode("latin-1", "replace"):
        return "the oracle's errors are not UTF-8"
    if request[0] == "JSON.MSET" and expected.kind == actual.kind == "-":
        return "JSON.MSET names another of several mistakes"
    if request[0] in ("JSON.ARRLEN", "JSON.OBJKEYS", "JSON.OBJLEN", "JSON.STRLEN") and "\\" in str(request[-1]):
        return "the oracle does not find a name with escapes"
    if request[0] == "JSON.DEBUG" and expected.kind == actual.kind != "-" and len(expected.items) == len(actual.items):
        return "JSON.DEBUG MEMORY gives the length of the text"
    return None


def is_read(request: Request) -> bool:
    return str(request[0]).removeprefix("JSON.") in READS and len(request) > 2
