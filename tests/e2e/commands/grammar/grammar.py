"""Random requests, drawn from the oracle's COMMAND DOCS. This file knows good values for arguments, but no command's syntax."""

from random import Random
from typing import Any

from connection import Connection, Request

Docs = dict[str, Any]

# The first letter of a key tells what it starts as. All scores in `e` are equal, and all in `g` are places.
LETTERS = {"string": "an", "bitmap": "a", "hash": "h", "list": "l", "set": "s", "sorted-set": "z", "hyperloglog": "p",
           "geo": "g", "stream": "x", "generic": "anhlszx", "server": "a"}  # fmt: skip
KEYS = [letter + digit for letter in "anhlszxpge" for digit in "123"]
OF_THE_SERVER = {"swapdb", "dbsize", "flushdb", "restore-asking"}
# Stream ids lie in the future, so that `*` does not depend on the clock.
FUTURE = "9000000000000"
ODD = ["", "x", "0", "-1", "1", "2", "1.5", "-0", "+1", " 1", "01", "1e2", "inf", "-inf", "nan", "0x10", "(", "(1", "\xff\r\n",
       "4294967296", "9223372036854775807", "-9223372036854775808", "9223372036854775808"]  # fmt: skip
INTEGERS = ["0", "0", "1", "1", "1", "2", "2", "3", "5", "10", "100", "-1", "-1", "-2", "-7"]
DOUBLES = ["0", "1", "1", "2", "3", "-1", "1.5", "0.1", "-0.25", "10", "1e3", "1e20", "inf", "-inf"]
BY_NAME = {
    "group": "one one one two", "consumer": "ann bob", "min-idle-time": "0 0 100000000000000", "cursor": "0",
    "pattern": "* *1 m* [a-h]? \\*", "by-pattern": "nosort n* h*->m1", "get-pattern": "# n* h*->m1",
    "encoding": "u1 u8 i5 i16 u63 i64", "bit": "0 1", "type": "string hash zset list", "timeout": "0",
    "db": "0 1 16", "destination-db": "0 1 16", "index1": "0 1", "index2": "0 1 16", "ttl": "0 0 4102444800000",
    "unix-time-seconds": "4102444800 4202444800 4302444800 1", "idmp-duration": "1000 2000",
    "unix-time-milliseconds": "4102444800000 4202444800123 4302444800999 1", "pid": "p q", "iid": "i j k",
    "radius": "0 100 500 3000 400000", "width": "100 900 400000", "height": "100 900 400000",
    "lowerbound": "-10 0 0 2 0.5", "upperbound": "3 10 100 7.5", "subcommand": "encoding getreg",
}  # fmt: skip


def tokens(docs: Docs) -> list[str]:
    own = [docs["token"]] if "token" in docs else []
    return own + [token for inner in docs.get("arguments", []) for token in tokens(inner)]


class Grammar:
    def __init__(self, oracle: Connection, random: Random) -> None:
        self.random = random
        self.members = 8
        self.commands: Docs = {}
        for name, docs in sorted(oracle.call("COMMAND", "DOCS").plain().items()):
            if docs["group"] in LETTERS and (docs["group"] != "server" or name in OF_THE_SERVER):
                self.commands.update(sorted(docs.get("subcommands", {name: docs}).items()))
        self.flags = {info[0]: info[2] for info in oracle.call("COMMAND", "INFO", *self.commands).plain()}
        self._payloads = []
        for key, *request in ["a", "SET", "1"], ["l", "RPUSH", "1", "m2"], ["h", "HSET", "m1", "2"]:
            oracle.call(request[0], key, *request[1:])
            self._payloads.append(oracle.call("DUMP", key).text)
        self._digests = [oracle.call("DIGEST", "a").text, "0123456789ABCDEF"]
        # Of the request that is being drawn: its name, group, the letters of its keys, and how often arguments repeat.
        self._name = self._group = self._letters = ""
        self._repeats = 1

    def request(self, name: str, damaged: bool) -> Request:
        docs, random = self.commands[name], self.random
        self._name, self._group = name, docs["group"]
        self._letters = "lsz" if name.startswith("sort") else LETTERS[self._group]
        if self._group == "sorted-set" and ("lex" in name or ("BYLEX" in tokens(docs) and random.random() < 0.3)):
            self._letters = "e"
        self._repeats = random.choice([1, 1, 2, 2, 3, 4])
        parts = [part for argument in docs.get("arguments", []) if (part := self._argument(argument))]
        if damaged and parts and random.random() < 0.4:
            # An option comes again, or elsewhere.
            part = random.choice([parts.pop, lambda: self._once(random.choice(docs["arguments"]))])()
            parts.insert(random.randint(1, len(parts) + 1), part)
            damaged = False
        words = [word for part in parts for word in part]
        if damaged:
            at = random.randint(0, len(words))
            word = random.choice(random.choice([ODD, ODD, tokens(docs) or ODD])).lower()
            words[at : at + random.choice([0, 1, 1, 1, 9])] = random.choice([[word], [word], []])
        return name.split("|") + words

    def _argument(self, argument: Docs) -> Request:
        flags = argument.get("flags", [])
        if "optional" in flags and self.random.random() < 0.6:
            return []
        words = self._once(argument)
        for _ in range(self._repeats - 1 if "multiple" in flags else 0):
            words += self._once(argument)["token" in argument and "multiple_token" not in flags :]
        return words

    def _once(self, argument: Docs) -> Request:
        token = [argument["token"]] if "token" in argument else []
        match argument["type"]:
            case "pure-token":
                return token
            case "oneof":
                return token + self._argument(self.random.choice(argument["arguments"]))
            case "block":
                return token + [word for inner in argument["arguments"] for word in self._argument(inner)]
        return [*token, self._value(argument["name"].lower(), argument["type"])]

    def _value(self, name: str, kind: str) -> str:
        choice, random = self.random.choice, self.random
        if kind == "key":
            is_free = random.random() < 0.1 or (self._letters in "ge" and ("store" in name or name[0] == "d"))
            return choice(LETTERS["generic"] if is_free else self._letters) + choice("111223")
        if name in ("numkeys", "numfields", "numids", "num-vertices"):
            return str(self._repeats)
        if name in BY_NAME:
            return choice(BY_NAME[name].split())
        if name in ("seconds", "milliseconds"):
            return choice(["0", *[str(random.randrange(1, 10**6) * 10**4 + 10**7)] * 7])
        if name in ("longitude", "latitude"):
            return f"{random.uniform(-6, 6) * choice([1, 1, 1, 15]):.5f}"
        if name == "serialized-value":
            return choice(self._payloads)
        if name.endswith("digest"):
            return choice(self._digests)
        if self._group == "stream" and (name.endswith("id") or name in ("start", "end", "threshold")):
            special = {"start": ["-"], "end": ["+"], "threshold": INTEGERS}.get(name, [])
            special = {"xreadgroup": [">"], "xread": ["$", "+"], "xadd": special or [f"{FUTURE}-*"]}.get(
                self._name, special
            )
            usual = [f"{FUTURE}-{random.randrange(self.members + 3)}"] * 9 + ["0", FUTURE, f"({FUTURE}-2"]
            return choice(choice([usual, special or usual]))
        if self._group == "sorted-set" and name in ("min", "max", "start", "stop") and kind != "integer":
            if self._letters == "e":
                return choice(["-", "+", "[" + self.member(), "(" + self.member()])
            return choice(["", "", "", "("]) + choice(DOUBLES if kind == "double" else INTEGERS)
        return choice({"integer": INTEGERS, "double": DOUBLES}.get(kind) or [self.member()])

    def member(self) -> str:
        number = self.random.randrange(self.members)
        return self.random.choice(["", "m"]) + str(number) + ("-" * 70 if number % 50 == 49 else "")

    def filling(self, key: str) -> list[Request]:
        """Requests that add to a key what its name stands for."""
        choice, count = self.random.choice, self.random.randint(1, self.members)
        members = [self.member().lstrip("m" if key[1] == "2" else "") for _ in range(count)]
        match key[0]:
            case "a" | "n":
                return [["set", key, "".join(members) if key[0] == "a" else choice(INTEGERS)]]
            case "x":
                return [
                    *(["xadd", key, f"{FUTURE}-*", "f", member] for member in members),
                    ["xgroup", "create", key, "one", "0"],
                    ["xreadgroup", "GROUP", "one", "ann", "COUNT", "3", "STREAMS", key, ">"],
                ]
        name, before = {
            "l": ("rpush", []), "s": ("sadd", []), "p": ("pfadd", []), "h": ("hset", [("field", "string")]),
            "z": ("zadd", [("score", "double")]), "e": ("zadd", [("cursor", "")]),
            "g": ("geoadd", [("longitude", ""), ("latitude", "")]),
        }[key[0]]  # fmt: skip
        return [[name, key, *(word for member in members for word in [*(self._value(*one) for one in before), member])]]
