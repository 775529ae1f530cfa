"""FT.AGGREGATE over hashes and JSON, and FILTER of FT.CREATE.

Documents are written in the order of their keys, so both servers read them in the same order. The order of groups has no
meaning, so no step depends on it. docs/reference/aggregation.md lists the differences that the requests avoid.
"""

import itertools
import json
import re
import struct
from collections.abc import Iterator
from random import Random

from generators._expressions import Expressions
from wire import Reply, Request

# The type of each field, and its kind for expressions.
FIELDS = {
    "title": ("TEXT", "text"),
    "color": ("TAG", "text"),
    "size": ("NUMERIC", "number"),
    "price": ("NUMERIC", "number"),
    "made": ("NUMERIC", "time"),
    "place": ("GEO", "point"),
    "note": ("TAG", "text?"),
    "rank": ("NUMERIC", "number?"),
}
WORDS = ["Apple", "pear", "plum", "Fig", "kiwi"]
QUERIES = ["*"] * 5 + ["pear", "plum|fig", "-kiwi", "@color:{red}", "@size:[1 3]", "@price:[(20 +inf]", "nothing"]
VECTOR_QUERIES = [
    "*=>[KNN 4 @vector $near AS distance]",
    "@size:[0 2]=>[KNN 3 @vector $near AS distance]",
    "@vector:[VECTOR_RANGE 50 $near]=>{$YIELD_DISTANCE_AS: distance}",
]
MISTAKES = [
    "LOAD",
    "LOAD 2 size AS",
    "APPLY",
    "APPLY 1 AS",
    "APPLY 1+",
    "APPLY (1",
    "APPLY @size@size",
    "APPLY what",
    "APPLY what(1)",
    "FILTER",
    "FILTER @what",
    "LIMIT 1",
    "LIMIT 0 -1",
    "LIMIT a b",
    "SORTBY",
    "SORTBY x",
    "SORTBY 1 size",
    "SORTBY 1 @what",
    "SORTBY 1 @size MAX",
    "GROUPBY",
    "WHAT",
    "GROUPBY 1 size",
    "GROUPBY 1 @what",
    "GROUPBY 2 @size @size",
    "GROUPBY 0 LOAD *",
    "GROUPBY 0 SORTBY 1 @size",
    "RETURN 1 size",
    "SORTBY 1 @size SORTBY 1 @size",
    "WITHCURSOR COUNT 0",
    "WITHCURSOR MAXIDLE x",
    "DIALECT 9",
    "PARAMS 1 a",
    "TIMEOUT x",
]
ERRORS_OF_VALUES = re.compile("Invalid type|[cC]onvert|has no value")
TEXT_EQUALS_PROPERTY = re.compile(r"""(['"]|(upper|lower|substr|format|to_str|timefmt)\(.*\)) == @""")
BAD_REDUCERS = [
    "COUNT",
    "COUNT 1 size",
    "COUNT 0 AS",
    "WHAT 0",
    "SUM 0",
    "SUM 1 what",
    "QUANTILE 2 size x",
    "QUANTILE 2 size 2",
    "RANDOM_SAMPLE 1 size",
    "RANDOM_SAMPLE 2 size 1001",
    "FIRST_VALUE 2 size BY",
    "FIRST_VALUE 2 size DESC",
]


def document(random: Random, position: float, is_json: bool) -> dict[str, object]:
    fields = {
        "title": " ".join(random.choices(WORDS, k=random.randint(1, 3))),
        "color": random.choice(["red", "Red", "green", "red,blue", "blue, green"]),
        "size": random.randrange(5),
        "price": random.randrange(-40, 400) / 4,
        "made": random.randrange(1_600_000_000, 1_700_000_000),
        "place": f"{random.randint(-179, 179)}.5,{random.randint(-80, 80)}",
        "vector": [position] if is_json else struct.pack("<f", position),
    }
    others = ["x", 1.5, True, None, [2, "y"], {"a": 1}] if is_json else ["x", "05", ""]
    optional = {"note": random.choice(WORDS), "rank": random.randrange(9), "other": random.choice(others)}
    return fields | {name: value for name, value in optional.items() if random.random() < 0.7}


def episode(random: Random) -> Iterator[Request]:
    is_json = random.random() < 0.5
    sortable = [name for name in FIELDS if random.random() < 0.4]
    schema = ["SCHEMA", "$.vector" if is_json else "vector", *["AS", "vector", "VECTOR", "FLAT", "6"]]
    schema += ["TYPE", "FLOAT32", "DIM", "1", "DISTANCE_METRIC", "L2"]
    for name, (field_type, _) in FIELDS.items():
        schema += [f"$.{name}", "AS", name, field_type] if is_json else [name, field_type]
        schema += random.choice([["SORTABLE"], ["SORTABLE", "UNF"]]) if name in sortable else []
    source = ["ON", "JSON" if is_json else "HASH"]
    # The oracle indexes a new document for which the filter fails, but not an old one. So this filter never fails.
    condition = Expressions(random, {name: kind for name, (_, kind) in FIELDS.items()} | {"__key": "text"}, mistyped=0)
    yield ["FT.CREATE", "all", *source, *schema]
    yield ["FT.CREATE", "some", *source, "FILTER", condition.of_kind("truth"), *schema]
    for number, position in enumerate(random.sample(range(20), random.choice([2, 5, 8, 13]))):
        key, fields = f"key:{number:02}", document(random, position, is_json)
        yield ["JSON.SET", key, "$", json.dumps(fields)] if is_json else ["HSET", key, *sum(fields.items(), ())]
    yield ["FT.AGGREGATE", "some", "*", "LOAD", 1, "__key"]
    yield ["FT.AGGREGATE", "all", "*", *random.choice(MISTAKES).split()]
    yield ["FT.AGGREGATE", "all", "*", "GROUPBY", 0, "REDUCE", *random.choice(BAD_REDUCERS).split()]
    for _ in range(40):
        yield Aggregation(random, is_json, sortable).request()


class Aggregation:
    """Builds one request, and tracks the properties of its rows."""

    def __init__(self, random: Random, is_json: bool, sortable: list[str]) -> None:
        self._random, self._is_json = random, is_json
        self._words: list[str | bytes | int] = ["FT.AGGREGATE", "all"]
        self._properties = {name: FIELDS[name][1] for name in sortable}
        # GROUPBY and SORTBY can use these without a LOAD.
        self._implicit = {name: kind for name, (_, kind) in FIELDS.items()}
        # The properties that tell rows apart, if the servers break ties differently.
        self._identity: list[str] | None = None

    def request(self) -> Request:
        random = self._random
        if random.random() < 0.1:
            near = struct.pack("<f", random.randrange(20) + 0.25)
            self._words += [random.choice(VECTOR_QUERIES), "PARAMS", 2, "near", near, "DIALECT", random.choice([2, 3])]
            self._properties["distance"] = "number"
            self._identity = ["distance"]
        else:
            self._words += [random.choice(QUERIES), *random.choice([[], [], ["DIALECT", 2], ["DIALECT", 3]])]
            if random.random() < 0.03:
                return [*self._words, "APPLY", "matched_terms()"]
            if random.random() < 0.05:
                self._words += ["SCORER", "DOCSCORE", "ADDSCORES"]
                self._properties["__score"] = "number"
        if random.random() < 0.03:
            return [*self._words, "LOAD", "*", "LIMIT", random.randrange(3), 2]
        self._load()
        for grouping in range(random.choice([1, 1, 2, 2, 3])):
            if grouping:
                self._group()
            steps = [self._apply, self._apply, self._filter, self._arrange]
            for step in random.sample(steps, random.randint(0, 2 if grouping else 3)):
                step()
        # After a full window, the oracle keeps a cursor for one more, empty page.
        if random.random() < 0.1 and not {"SORTBY", "LIMIT"} & set(self._words):
            self._words += ["WITHCURSOR", "MAXIDLE", 1000]
        return self._words

    def _some(self, count: int, *kinds: str) -> list[str]:
        names = [name for name, kind in (self._implicit | self._properties).items() if kind in kinds]
        return self._random.sample(names, min(count, len(names)))

    def _name(self) -> str:
        return f"p{len(self._words)}"

    def _load(self) -> None:
        random, words = self._random, []
        for name, kind in random.sample([*self._implicit.items(), ("__key", "text")], random.randrange(5)):
            alias = random.choice([name, name, f"my_{name}"])
            words += [random.choice(["", "@"]) + name, *(["AS", alias] if alias != name else [])]
            self._properties[alias] = kind
        if random.random() < 0.2:
            words += [random.choice(["$.other", "$.other[*]", "$..a"]) if self._is_json else "other", "AS", "other"]
            self._properties["other"] = "any?"
        self._words += ["LOAD", len(words), *words]

    def _expression(self, kind: str) -> str:
        if self._is_json and ("DIALECT", 3) in itertools.pairwise(self._words):
            # In this dialect, the oracle computes with a value from JSON only where it expects a number.
            numbers = {name: its for name, its in self._properties.items() if its in ("number", "time")}
            return Expressions(self._random, numbers, mistyped=0).of_kind(kind)
        return Expressions(self._random, self._properties).of_kind(kind)

    def _apply(self) -> None:
        kind = self._random.choice(["number", "number", "text", "truth", "list"])
        name, expression = self._name(), self._expression(kind)
        self._words += ["APPLY", expression, "AS", name]
        # The oracle has no order for NaN and for copied texts, and tells -0 from 0 in groups.
        is_odd = kind == "number" and re.search(r"[-/%^*]|log|sqrt|ceil|['\"]", expression)
        is_odd = is_odd or re.fullmatch(r"\(*@\w+\)*", expression)
        self._properties[name] = "any" if is_odd else "number" if kind == "truth" else kind

    def _filter(self) -> None:
        self._words += ["FILTER", self._expression("truth")]

    def _arrange(self) -> None:
        random = self._random
        names = self._some(random.randint(0, 2), "number", "text", "time", "number?", "text?")
        names += [name for name in self._identity or [] if name not in names]
        order = [word for name in names for word in ["@" + name, *random.choice([[], ["ASC"], ["DESC"]])]]
        limit = ["LIMIT", random.randrange(3), random.choice([1, 3, 20])]
        sort = ["SORTBY", len(order), *order, *random.choice([[], [], ["MAX", random.randint(1, 4)]])] if order else []
        self._words += random.choice([sort, sort + limit, limit + sort])

    def _group(self) -> None:
        random = self._random
        keys = self._some(random.choice([0, 1, 1, 2]), "number", "text", "list", "number?", "text?")
        kinds = self._implicit | self._properties
        properties = {name: kinds[name].replace("list", "text?") for name in keys}
        self._words += ["GROUPBY", len(keys), *("@" + name for name in keys)]
        for _ in range(random.randrange(4)):
            (function, *args), kind = self._reducer()
            self._words += ["REDUCE", function, len(args), *args]
            if random.random() < 0.9:
                properties[self._name()] = kind
                self._words += ["AS", self._name()]
        self._properties, self._implicit, self._identity = properties, {}, keys

    def _reducer(self) -> tuple[list[str], str]:
        random = self._random
        choices = [(["COUNT"], "number")]
        for name in self._some(1, "number", "time"):
            choices += [([function, "@" + name], "number") for function in ("SUM", "MIN", "max")]
            choices += [(["AVG", name], "any"), (["STDDEV", name], "any")]
            choices += [(["QUANTILE", name, random.choice(["0", "0.25", "0.5", "0.9", "1"])], "number")]
        for name in self._some(1, "number", "text", *(["number?", "text?"] if self._implicit else [])):
            choices += [(["COUNT_DISTINCT", name], "number")]
            choices += [(["TOLIST", name], "set"), (["RANDOM_SAMPLE", name, "1000"], "set")]
            if self._identity is None:
                by = ["BY", *self._some(1, "number", "text"), *random.choice([[], ["ASC"], ["DESC"]])]
                choices += [(["FIRST_VALUE", name], "any"), (["FIRST_VALUE", *self._some(1, "text"), *by], "any")]
        return random.choice(choices)


def is_read(request: Request) -> bool:
    return request[0] == "FT.AGGREGATE"


def parts_of(request: Request, reply: Reply) -> tuple[Reply, list[Reply], object]:
    """The total, the rows, and the rest of a reply that is no error."""
    page, cursor = reply.items if "WITHCURSOR" in request else (reply, None)
    if page.kind == "*":
        return page.items[0], list(page.items[1:]), cursor
    rest = page.pairs()
    return rest.pop("total_results"), [row.items[1] for row in rest.pop("results").items], (rest, cursor)


def error_of(request: Request, reply: Reply) -> str | None:
    first = reply.items[0] if "WITHCURSOR" in request and reply.items else reply
    return first.text if first.kind == "-" else None


def comparable(request: Request, reply: Reply) -> object:
    if not is_read(request) or error_of(request, reply):
        return error_of(request, reply) or reply
    total, rows, rest = parts_of(request, reply)

    def plain(value: Reply) -> str:
        items = list(map(plain, value.items))
        is_set = "TOLIST" in request or "RANDOM_SAMPLE" in request
        return value.kind + value.text.replace("-nan", "nan") + str(sorted(items) if is_set else items)

    table = [[(name, plain(value)) for name, value in row.pairs().items()] for row in rows]
    if "*" in request[3:]:
        table = list(map(sorted, table))
    steps = [word for word in request if word in ("GROUPBY", "SORTBY")]
    # Otherwise the oracle's total is the number of documents that it read for the first row.
    has_total = steps and "FILTER" not in request
    return total if has_total else None, sorted(table) if steps[-1:] == ["GROUPBY"] else table, rest


def rows_with_zeros(request: Request, reply: Reply) -> list[str]:
    """The rows in a fixed order, with 0 for each number that is not finite."""
    return sorted(re.sub(r"\$-?(nan|inf)\b", "$0", repr(row)) for row in parts_of(request, reply)[1])


def excuse(request: Request, expected: Reply, actual: Reply) -> str | None:
    if not is_read(request):
        return None
    theirs, ours = error_of(request, expected), error_of(request, actual)
    if theirs and ours and theirs.startswith("Invalid type") and ours.startswith("Invalid type"):
        return "another text for an argument of the wrong type"
    if ours and ERRORS_OF_VALUES.search(ours):
        if theirs and theirs.split("'")[0] == ours.split("'")[0] and "GROUPBY" in request:
            return "another group fails first"
        # Only RESP3 has a place for the oracle's warning.
        if not theirs and parts_of(request, expected)[1] and "+warning, *[]" not in repr(expected):
            return "the oracle returns the rows before an error"
    if theirs or ours:
        return None
    has_statistic = {"SUM", "AVG", "MIN", "max", "QUANTILE"} & set(request)
    has_more_zeros = repr(expected).count("$0") > repr(actual).count("$0")
    if has_statistic and has_more_zeros and rows_with_zeros(request, expected) == rows_with_zeros(request, actual):
        return "the oracle reduces no numbers to 0"
    compares_text = any(isinstance(word, str) and TEXT_EQUALS_PROPERTY.search(word) for word in request)
    if compares_text and ("DIALECT", 3) in itertools.pairwise(request):
        return "in dialect 3, the oracle compares a number from JSON as an empty text"
    return None
