"""FT.SEARCH, FT.EXPLAIN, FT.INFO and FT.TAGVALS on random indexes of hashes and JSON."""

import math
import re
from collections.abc import Iterator
from random import Random

from generators._corpus import NUMERIC_FIELDS, TAG_FIELDS, TEXT_FIELDS, Corpus
from generators._queries import PLAIN_WORDS, Query
from wire import Reply, Request

QUERIES = 120
EVEN_INDEX = "even"
# The default scorer of Redis 8 is not the oracle's.
UNSCORED = ["SCORER", "DOCSCORE"]
ALL_KEYS = ["NOCONTENT", "LIMIT", 0, 99]
INFO_ENTRIES = {"index_name", "index_options", "index_definition", "attributes", "num_docs", "hash_indexing_failures"}
MISTAKES = [
    *("LIMIT -1 1", "LIMIT 0 9999999", "SORTBY nothing", "RETURN 2 title AS", "DIALECT 5", "PARAMS 1 a", "TIMEOUT x"),
    *("SLOP x", "SCORER x", "LANGUAGE x", "FILTER price x 1", "GEOFILTER place 1 x 3 m", "SUMMARIZE LEN x", "WRONG"),
]
BAD_QUERIES = [
    "(dog",
    "dog)",
    "dog |",
    "@title:",
    "@colour:{}",
    "@price:[1 2 3]",
    "%dog",
    "$x",
    "dog=>{$slop: x}",
    "* dog",
]


def matching(query: Query) -> Request:
    keys = " ".join(query.corpus.random.sample(query.corpus.keys, 3))
    options = query.corpus.some(0.06, "VERBATIM", "LANGUAGE german", f"INKEYS 3 {keys}", "INFIELDS 1 body")
    text = query.tree(3, query.clause)
    return [text, *options, *UNSCORED, *ALL_KEYS]


def filtering(query: Query) -> Request:
    option = query.pick(["FILTER price (0 10", "FILTER year -inf 2", f"GEOFILTER place {query.circle()}"])
    return [query.pick(["*", query.tags()]), *option.split(), *UNSCORED, *ALL_KEYS]


def nearness(query: Query) -> Request:
    """VERBATIM, because inside an intersection the oracle loses some forms of a word."""
    slop, in_order = query.pick([0, 1, 3, 10, 99]), query.chance(0.5)
    if query.chance(0.5):
        return [f"({query.words()})=>{{$slop: {slop}; $inorder: {in_order}}}", "VERBATIM", *UNSCORED, *ALL_KEYS]
    return [query.words(), "SLOP", slop, *["INORDER"] * in_order, "VERBATIM", *UNSCORED, *ALL_KEYS]


def scoring(query: Query, standard_share: float = 0.5) -> Request:
    # The oracle counts a vector as a word for TFIDF.
    others = ["DISMAX", "BM25", "TFIDF.DOCNORM", "HAMMING"] + ["TFIDF"] * (not query.corpus.has_vectors)
    scorer = "BM25STD" if query.chance(standard_share) else query.pick(others)
    first, second, *_ = query.words().split()
    choices = [[first], [f"{first} {second}", "VERBATIM"]]
    if scorer in ("BM25STD", "DISMAX"):
        clauses = [query.exact_clause() for _ in range(query.pick([1, 2, 3]))]
        choices += [["*"], [f"({first} {second})=>{{$weight: 2.5}}", "VERBATIM"], [f"{first} ~{second}", "VERBATIM"]]
        choices += [
            [" | ".join(sorted(clauses, key=lambda clause: "@" not in clause))],
            [" ".join(clauses), "VERBATIM"],
        ] * 3
    return [*query.pick(choices), "SCORER", scorer, "PAYLOAD", "ab", "WITHSCORES", *ALL_KEYS]


def shaping(query: Query) -> Request:
    corpus, fields = query.corpus, TEXT_FIELDS + TAG_FIELDS + NUMERIC_FIELDS
    options = [*corpus.some(0.2, "WITHSCORES", "WITHPAYLOADS"), "LIMIT", *query.pick([(0, 0), (0, 3), (2, 2)])]
    field = query.pick(fields)
    if not corpus.has_arrays and query.chance(0.8):
        options += ["SORTBY", field, *corpus.some(0.5, "DESC", "WITHSORTKEYS" * ("SORTABLE" in corpus.fields[field]))]
    if query.chance(0.8):
        returned = corpus.some(
            0.2, *fields, "note", "$.note", "$.price AS cost", "title AS name", "place", "$.colour[*]"
        )
        options += ["RETURN", len(returned), *returned]
    return [query.pick(["*", query.clause()]), *options, *UNSCORED]


def marking(query: Query) -> Request:
    # After an empty text, the oracle marks the wrong words.
    if query.corpus.is_json or query.corpus.has_empty_values:
        return shaping(query)
    if query.chance(0.5):
        options = ["HIGHLIGHT", *query.corpus.some(0.5, "FIELDS 1 body", "TAGS [ ]"), "RETURN", 2, *TEXT_FIELDS]
        return [query.words().replace(" ", "|"), *options, *UNSCORED, "LIMIT", 0, 3]
    options = ["SUMMARIZE", "LEN", query.pick([1, 2, 5, 20]), *query.corpus.some(0.5, "SEPARATOR |", "HIGHLIGHT")]
    return [f"@body:{query.word()}", *options, "RETURN", 1, "body", *UNSCORED, "LIMIT", 0, 3]


def nearest(query: Query) -> Request:
    if not query.corpus.has_vectors or query.dialect == 1:
        return matching(query)
    vector = query.parameter(query.corpus.blob())
    if query.chance(0.3):
        text = f"@vector:[VECTOR_RANGE {query.pick([0.7, 1.1, 9, 50])} {vector}]=>{{$yield_distance_as: d}}"
        text += query.pick(["", " " + query.numeric(), " | " + query.tags()])
    else:
        # Before KNN, the oracle loses documents that match a union. The forms of a word are a union too.
        clauses = " ".join(query.exact_clause() for _ in range(query.pick([0, 1, 1, 2]))) or "*"
        text = f"({clauses})=>[KNN {query.pick([1, 3, 20])} @vector {vector} AS d]"
    return [text, "VERBATIM", *query.corpus.some(0.7, "SORTBY d"), "RETURN", 2, "year", "d", *UNSCORED]


def mistaken(query: Query) -> Request:
    return ["dog", *query.pick(MISTAKES).split()] if query.chance(0.5) else [query.pick(BAD_QUERIES)]


def scoring_with_even_lengths(corpus: Corpus) -> Iterator[Request]:
    """BM25STD has b = 0.5 in the oracle and 0.75 in Redis 8. With documents of one length, b has no effect."""
    random, schema = corpus.random, ["body", "TEXT", "colour", "TAG", "price", "NUMERIC", "year", "NUMERIC"]
    yield ["FT.CREATE", EVEN_INDEX, "PREFIX", 1, "even:", "SKIPINITIALSCAN", "SCHEMA", *schema]
    for number in range(5):
        body, colour = " ".join(random.choices(PLAIN_WORDS, k=12)), random.choice(["red", "green"])
        yield ["HSET", f"even:{number}", "body", body, "colour", colour, "price", number, "year", -number]
    for _ in range(10):
        query = Query(corpus, random.choice([1, 2]))
        yield ["FT.SEARCH", EVEN_INDEX, *scoring(query, standard_share=1), *query.options()]


def episode(random: Random) -> Iterator[Request]:
    corpus = Corpus(random)
    yield from corpus.setup()
    yield from (["FT.INFO", "i"], ["FT.SYNDUMP", "i"], ["FT.TAGVALS", "i", "colour"])
    kinds = {matching: 30, scoring: 20, shaping: 15, nearest: 20, nearness: 6, marking: 6, filtering: 2, mistaken: 1}
    for kind in random.choices(list(kinds), list(kinds.values()), k=QUERIES):
        query = Query(corpus, random.choice([1, 1, 2, 2, 2, 3]))
        if corpus.chance(0.07):
            text = query.tree(2, query.clause_without_tags)
            yield [random.choice(["FT.EXPLAIN", "FT.EXPLAINCLI"]), "i", text, *query.options()]
        else:
            yield ["FT.SEARCH", "i", *kind(query), *query.options()]
    yield from scoring_with_even_lengths(corpus)


def is_read(request: Request) -> bool:
    return request[0] not in ("FT.CREATE", "FT.ALTER", "FT.SYNUPDATE", "HSET", "JSON.SET")


class About(float):
    """A score or distance. Its last digits depend on the order of a sum in single precision."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, float) and math.isclose(self, other, rel_tol=1e-6, abs_tol=1e-6)

    __hash__ = None


def rows(request: Request, reply: Reply) -> tuple[Reply, list[dict[str, Reply]]]:
    """The count and the rows of a search, with the names that RESP3 has for their parts."""
    if reply.kind == "%":
        return reply.pairs()["total_results"], [row.pairs() for row in reply.pairs()["results"].items]
    total, *rest = reply.items
    names = ["id", *(name for name in ("score", "payload", "sortkey") if f"WITH{name.upper()}S" in request)]
    names += ["extra_attributes"] * any(item.kind == "*" for item in rest)
    return total, [dict(zip(names, rest[at:], strict=False)) for at in range(0, len(rest), len(names))]


def comparable(request: Request, reply: Reply) -> object:
    if reply.kind == "-" or not reply.items:
        return reply
    if request[0] == "FT.INFO":
        entries = [entry for entry in reply.pairs().items() if entry[0] != "pending_keys"]
        return [(name, value if name in INFO_ENTRIES else value.kind) for name, value in entries]
    if request[0] == "FT.SYNDUMP":
        return reply.pairs()
    if request[0] == "FT.TAGVALS":
        return reply.kind, sorted(reply.items)
    if request[0] != "FT.SEARCH":
        return reply
    total, found = rows(request, reply)
    for row in found:
        if "score" in row:
            row["score"] = About(row["score"].text)
        if "extra_attributes" in row:
            values = row["extra_attributes"].pairs().items()
            row["extra_attributes"] = {name: About(value.text) if name == "d" else value for name, value in values}
    if "PAYLOAD" in request:
        # Scores that differ only in their last digits may be in any order.
        return total, [row["score"] for row in found], {row["id"]: row for row in found}
    return total, found


def differs_by_length_normalization(request: Request, expected: Reply, actual: Reply) -> bool:
    """Raising b from 0.5 to 0.75 multiplies a score by a factor between 2/3 and 2."""
    theirs, ours = ({row["id"]: float(row["score"].text) for row in rows(request, it)[1]} for it in (expected, actual))
    is_sorted = list(ours.values()) == sorted(ours.values(), reverse=True)
    has_same_keys = theirs.keys() == ours.keys() and rows(request, expected)[0] == rows(request, actual)[0]
    return is_sorted and has_same_keys and all(score * 2 / 3 <= ours[key] <= score * 2 for key, score in theirs.items())


def excuse(request: Request, expected: Reply, actual: Reply) -> str | None:
    if "-" in (expected.kind, actual.kind):
        return None
    if request[0] in ("FT.EXPLAIN", "FT.EXPLAINCLI"):
        theirs, ours = (reply.text.split("\n") + [line.text for line in reply.items] for reply in (expected, actual))
        theirs = [line.replace("@NULL:NUMERIC", "NUMERIC") for line in theirs if "@NULL:<" not in line]
        return "the oracle prints more about parts whose fields exclude each other" if theirs == ours else None
    if request[0] != "FT.SEARCH":
        return None
    if "BM25STD" in request and request[1] != EVEN_INDEX and differs_by_length_normalization(request, expected, actual):
        return "the oracle's BM25STD has b = 0.5"
    # For `x -y`, the oracle may lack a document that it finds both for `x` and for `-y`. So `-(x -y)` gains it.
    text, negation = str(request[2]), r"(?<![^ (:])-(?!\d|inf)|!="
    lost = int(rows(request, actual)[0].text) - int(rows(request, expected)[0].text)
    if lost != 0 and re.search(negation, text if lost > 0 else text.partition("-(")[2]):
        return "the oracle loses documents in an intersection with a negation"
    return None
