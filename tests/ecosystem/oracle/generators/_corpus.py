"""A random index with documents, for search.py."""

import json
import struct
from collections.abc import Iterator
from random import Random

from wire import Request

WORDS = [
    *("dog", "dogs", "Dog", "cat", "cats", "run", "runs", "running", "RUNNER", "jump", "jumped", "quick", "quickly"),
    *("john", "jon", "smith", "smyth", "boy", "child", "kinder", "kind", "café", "x_1", "42", "e\\-mail", "go"),
]
STOP_WORDS = ["the", "of", "is"]
TAGS = ["red", "Red", "green", "greenish", "dark blue", "a-b", "user:1", "x@y.z", "7", "1.5", "naïve", "the"]
NUMBERS = [-5, -1.5, 0, 0.25, 1, 2, 3, 10, 99.99, 1700000000123]
TEXT_FIELDS, TAG_FIELDS, NUMERIC_FIELDS = ["title", "body"], ["colour", "label"], ["price", "year"]
PACKING = {"FLOAT32": "f", "FLOAT64": "d", "FLOAT16": "e", "BFLOAT16": "f"}


class Corpus:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.is_json = self.chance(0.5)
        self.has_arrays = self.is_json and self.chance(0.5)
        self.has_vectors = self.chance(0.5)
        self.has_empty_values = self.chance(0.4)
        self.element = random.choice(list(PACKING))
        # The oracle rounds normalized vectors to their type, which leaves only three digits of a short float's cosine.
        self.metric = random.choice(["L2", "IP"] + ["COSINE"] * ("16" not in self.element))
        self.dimensions = random.choice([3, 5, 19])
        self.keys = [f"doc:{number:02}" for number in range(random.randint(4, 16))]
        self.fields = self._fields()
        self.has_sounds = any("PHONETIC" in options for options in self.fields.values())
        # The oracle gives a short word the sound of the word before it.
        self._words = [word for word in WORDS + STOP_WORDS if len(word) > 2 or not self.has_sounds]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, probability: float, *options: str) -> list[str]:
        """The words of some of the options."""
        return [word for option in options if self.chance(probability) for word in option.split()]

    def _fields(self) -> dict[str, list[str]]:
        pick = self.random.choice
        fields, indexes_empty = {}, self.chance(0.5)
        for name in TEXT_FIELDS:
            fields[name] = ["TEXT", *self.some(0.2, "NOSTEM", f"WEIGHT {pick([0.5, 2, 12.5])}", "PHONETIC dm:en")]
        for name in TAG_FIELDS:
            fields[name] = ["TAG", *self.some(0.3, f"SEPARATOR {pick(',|')}", "CASESENSITIVE")]
        for options in fields.values():
            options += ["INDEXEMPTY"] * indexes_empty
        fields |= {name: ["NUMERIC"] for name in NUMERIC_FIELDS} | {"place": ["GEO"]}
        for options in fields.values():
            options += self.some(0.4, "INDEXMISSING", pick(["SORTABLE", "SORTABLE UNF"]))
        if self.has_vectors:
            shape = f"TYPE {self.element} DIM {self.dimensions} DISTANCE_METRIC {self.metric}"
            fields["vector"] = f"VECTOR {pick(['FLAT 6', 'HNSW 10 M 40 EF_RUNTIME 200'])} {shape}".split()
        return fields

    def setup(self) -> Iterator[Request]:
        """Documents come last and in the order of their keys, since the oracle breaks ties by age."""
        root = "$." if self.is_json else ""
        options = self.some(0.15, "LANGUAGE german", "SCORE 0.5", f"SCORE_FIELD {root}rank", "STOPWORDS 2 the of")
        options += self.some(0.15, f"LANGUAGE_FIELD {root}tongue", "" if self.is_json else "PAYLOAD_FIELD note")
        *first, last = ([root + name, "AS", name, *kind] for name, kind in self.fields.items())
        schema = [word for field in first for word in field]
        yield ["FT.CREATE", "i", "ON", "JSON" if root else "HASH", "PREFIX", 1, "doc:", *options, "SCHEMA", *schema]
        yield ["FT.ALTER", "i", "SKIPINITIALSCAN", "SCHEMA", "ADD", *last]
        if self.chance(0.3):
            yield ["FT.SYNUPDATE", "i", "group0", "SKIPINITIALSCAN", "boy", "Child", "kind"]
        for key in [*self.keys, "other"]:
            values = {name: self._value(name) for name in self.fields if self.chance(0.85)}
            values |= {"rank": self.random.choice([0.25, 1]), "tongue": self.random.choice(["english", "german"])}
            values["note"] = self.random.choice(["ab", "ac", "xyz"])
            if self.chance(0.04):
                values["price"] = "free"
            if self.is_json:
                yield ["JSON.SET", key, "$", json.dumps(values)]
            else:
                yield ["HSET", key, *(word for pair in values.items() for word in pair)]

    def _value(self, name: str) -> object:
        if name == "vector":
            return self.vector() if self.is_json else self.blob()
        if self.has_arrays and self.chance(0.4):
            return [self._scalar(name) for _ in range(self.random.randint(1, 3))]
        return None if self.has_arrays and self.chance(0.1) else self._scalar(name)

    def _scalar(self, name: str) -> str | float:
        pick = self.random.choice
        if name in NUMERIC_FIELDS:
            return pick(NUMBERS)
        if name in TAG_FIELDS:
            return pick([",", "|", " , "]).join(self.random.sample(TAGS, pick([0, 1, 1, 1, 2, 3])))
        if name in TEXT_FIELDS:
            words = self.random.choices(self._words, k=pick([1, 3, 5, 8, 25] + [0] * self.has_empty_values))
            return "".join(pick([" ", " ", " ", ", ", "-", ".  "]) * (at > 0) + word for at, word in enumerate(words))
        return self.point(",")

    def point(self, separator: str) -> str:
        return f"{self.random.uniform(-2, 2):.3f}{separator}{self.random.uniform(50, 52):.3f}"

    def vector(self) -> list[float]:
        """Its elements are exact in every type."""
        return [self.random.randint(-255, 255) / 128 for _ in range(self.dimensions)]

    def blob(self) -> bytes:
        start = 2 if self.element == "BFLOAT16" else 0
        return b"".join(struct.pack("<" + PACKING[self.element], number)[start:] for number in self.vector())
