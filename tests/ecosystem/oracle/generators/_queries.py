"""Random queries, for search.py. They avoid the differences that docs/reference/search.md lists."""

import re
from collections.abc import Callable

from generators._corpus import NUMBERS, NUMERIC_FIELDS, STOP_WORDS, TAG_FIELDS, TAGS, TEXT_FIELDS, WORDS, Corpus

PLAIN_WORDS = [word.lower() for word in WORDS if word.isascii() and word.isalpha()]


class Query:
    """Makes the parts of one query, and collects its parameters."""

    def __init__(self, corpus: Corpus, dialect: int) -> None:
        self.corpus, self.dialect = corpus, dialect
        self.pick, self.chance = corpus.random.choice, corpus.chance
        self._parameters: list[str | bytes] = []
        self._has_sign = self._has_text_after_sign = False

    def options(self) -> list[str | bytes | int]:
        parameters = ["PARAMS", len(self._parameters), *self._parameters] if self._parameters else []
        # Unlike Redis 8, the oracle does not expand the words after `-` and `~`.
        return [*parameters, *["VERBATIM"] * self._has_text_after_sign, "DIALECT", self.dialect]

    def parameter(self, value: str | bytes) -> str:
        name = f"p{len(self._parameters)}"
        self._parameters += [name, value]
        return "$" + name

    def _value(self, text: str) -> str:
        return self.parameter(text) if self.dialect > 1 and self.chance(0.15) else text

    def word(self) -> str:
        word = self._value(self.pick([*PLAIN_WORDS, "Dogs", "café"]))
        if self.chance(0.04):
            # From dialect 2 on, the oracle misreads a union that has a stop word as an operand.
            return self.pick(STOP_WORDS) if self.dialect == 1 else f"({self.pick(STOP_WORDS)} {word})"
        return f"({word})" if word[0] == "$" else word

    def words(self) -> str:
        return " ".join(self.corpus.random.sample(PLAIN_WORDS, self.pick([2, 2, 3])))

    def _pattern(self, word: str) -> str:
        patterns = [f"{word[: self.pick([1, 2, 3])]}*", f"*{word[-2:]}", f"*{word[1:3]}*"]
        return self.pick(patterns + [f"w'{word[0]}?{word[2:3]}*'", f"w'*{word[-1]}'"] * (self.dialect > 1))

    def text(self) -> str:
        self._has_text_after_sign |= self._has_sign
        word, marks = self.pick(PLAIN_WORDS), "%" * self.pick([1, 1, 2]) * (not self.corpus.has_sounds)
        if self.chance(0.55):
            return self.word()
        if self.chance(0.3):
            return f'"{self.pick([word, self.words()])}"'
        other = self.pick([self._pattern(word), self._pattern(word), marks + word + marks, self.pick(WORDS)])
        return other if self.dialect == 1 else f"({other})"

    def _tag(self) -> str:
        tag = self.pick(TAGS)
        if self.chance(0.15):
            return self._pattern(self.pick(["green", "red", "Red"]))
        if self.dialect > 1 and self.chance(0.3):
            return self.parameter(tag) if self.chance(0.5) else f'"{tag}"'
        return re.sub(self.pick([r"(\W)", r"([^\w ])"]), r"\\\1", tag)

    def exact_clause(self) -> str:
        """A clause with one term or tag, or with none."""
        word, tag = self.pick(PLAIN_WORDS), f"@colour:{{{self.pick(['red', 'green', '7'])}}}"
        negation = f'-"{word}"'
        return f"({self.pick([word, word, '@body:' + word, tag, self.numeric(), negation])})"

    def tags(self) -> str:
        clause = f"@{self.pick(TAG_FIELDS)}:{{{' | '.join(self._tag() for _ in range(self.pick([1, 1, 2, 3])))}}}"
        return f"({clause})" if self.dialect == 1 else clause

    def numeric(self) -> str:
        field = self.pick(NUMERIC_FIELDS)
        numbers = sorted(self.corpus.random.sample([*NUMBERS, float("inf"), -float("inf")], k=2))
        low, high = (self._value(str(number)) for number in numbers)
        if self.dialect > 1 and self.chance(0.3):
            number = self._value(str(self.pick(NUMBERS)))
            return self.pick(
                [f"@{field}{sign}{number} " for sign in ("==", "!=", "<", "<=", ">", ">=")] + [f"@{field}:[{number}]"]
            )
        return f"@{field}:[{'(' * self.chance(0.3)}{low} {'(' * self.chance(0.3)}{high}]"

    def circle(self) -> str:
        return f"{self.corpus.point(' ')} {self.pick(['100 km', '70 MI', '50000 m', '400000 ft'])}"

    def _absence(self) -> str:
        clauses = [self.numeric()]
        for name, options in self.corpus.fields.items() if self.dialect > 1 else []:
            if "INDEXMISSING" in options:
                clauses.append(f"ismissing(@{name})")
            if "INDEXEMPTY" in options:
                clauses.append(f'@{name}:""' if name in TEXT_FIELDS else f'@{name}:{{""}}')
        return self.pick(clauses)

    def _in_field(self) -> str:
        inner = self.text() if self.chance(0.5) else f"({self.tree(1, self.text)})"
        return f"@{self.pick([*TEXT_FIELDS, 'title|body'])}:{inner}"

    def clause(self) -> str:
        if self.chance(0.07):
            return f"@place:[{self.circle()}]"
        return self.pick([self.text, self.text, self._in_field, self.tags, self.tags, self.numeric, self._absence])()

    def clause_without_tags(self) -> str:
        return self.pick([self.text, self.text, self._in_field, self.numeric])()

    def tree(self, depth: int, leaf: Callable[[], str], signs: str = "--~") -> str:
        def operand() -> str:
            sign = self.pick(signs) if signs and self.chance(0.2) else ""
            self._has_sign |= bool(sign)
            return sign + (f"({self.tree(depth - 1, leaf, signs)})" if depth > 1 and self.chance(0.3) else leaf())

        text, *others = (operand() for _ in range(self.pick([1, 2, 2, 3])))
        for other in others:
            operator = self.pick([" ", " | "])
            # The oracle misreads `a | b | @field:c`.
            is_third = self.dialect > 1 and operator == " | " and operator in text and "@" in other
            text = f"({text}){operator}{other}" if is_third else text + operator + other
        return text
