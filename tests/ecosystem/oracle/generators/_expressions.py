"""Random expressions for APPLY and FILTER. Most are well typed.

They leave out what Redis 8 has changed or added: `^` without parentheses, and `case`. A divisor of `%` is an integer,
since a fraction crashes the oracle. `upper(1)` stands for NULL, which the oracle gets right only in the first row.
"""

from random import Random

NUMBERS = ["0", "1", "2", "3", "7", "10", "-1", "-4", "0.5", "2.25", "1e3", "1E-3", "86400", "1234567.891"]
TEXTS = ['""', '"a"', "'red'", '"Red, green"', "'12'", '"1.50"', r"'it\'s'", '"é"', '"aaa"', r'"a\\b\.c"', '" x "']
FORMATS = ["%F", "%Y-%m-%d %H:%M:%S", "%d %b %Y", "%D %R", "%FT%TZ", "%A, %e %B %Y", "%Y %j", "%F %I:%M %p", "%Y-%m"]
CALENDAR = ["minute", "hour", "day", "month", "dayofweek", "dayofmonth", "dayofyear", "monthofyear", "year"]

# In a rule, `{kind}` stands for an expression of that kind.
RULES = {
    "number": [
        *(f"{{number}} {sign} {{number}}" for sign in "+-*/"),
        *(f"({{number}}{sign}{{number}})" for sign in "+*/"),
        *(f"{name}({{number}})" for name in ("abs", "ceil", "FLOOR", "log", "log2", "sqrt")),
        "(strlen({text}) * 7.5 % {small})",
        "(({number}) ^ {small})",
        "exp({small})",
        "({truth})",
        "strlen({text})",
        "contains({text}, {text})",
        "to_number(to_str({number}))",
        "{calendar}({time})",
        "parsetime(timefmt({time}, '{format}'), '{format}')",
        "geodistance({point}, {point})",
    ],
    "text": [
        "upper({text})",
        "lower({text})",
        "substr({text}, {small}, {small})",
        "format('%s: %s%%', {text}, {small} / 3)",
        "to_str({small} / 7)",
        "timefmt({time})",
        "timefmt({time}, '{format}')",
        "timefmt({time}, '%c|%x|%X|%r|%s|%z|%U|%V|%u|%C|%-d')",
    ],
    "truth": [
        *(
            f"{{{kind}}} {sign} {{{kind}}}"
            for kind in ("number", "text")
            for sign in ["==", "!=", "<", "<=", ">", ">="]
        ),
        *["{truth} && {truth}", "{truth} || {truth}", "!{truth}", "({truth})"] * 2,
        "{text} == {number}",
        "upper(1) != {text}",
        "startswith({text}, {text})",
        "exists({property})",
    ],
    "list": ["split({text})", "split({text}, ' ,e')", "split({text}, ',', 'r ')"],
}


class Expressions:
    def __init__(self, random: Random, properties: dict[str, str], mistyped: float = 0.02) -> None:
        """`properties` gives the kind of each property. A kind ends with `?` if rows may lack the property."""
        self._random, self._properties, self._mistyped = random, properties, mistyped
        self._format = random.choice(FORMATS)
        self._depth = random.randint(1, 3)

    def __getitem__(self, kind: str) -> str:
        random = self._random
        if kind in RULES and random.random() < self._mistyped:
            return random.choice([self._leaf("property"), self._leaf("text"), self._leaf("number")])
        if kind not in RULES or self._depth == 0 or random.random() < 0.2:
            return self._leaf(kind)
        return self.of_kind(kind)

    def of_kind(self, kind: str) -> str:
        self._depth -= 1
        text = self._random.choice(RULES[kind]).format_map(self)
        self._depth += 1
        return text

    def _leaf(self, kind: str) -> str:
        random = self._random
        names = [name for name, its in self._properties.items() if kind in (its, "property") and its != "set"]
        if names and random.random() < 0.7:
            return "@" + random.choice(names)
        choices = {
            "text": TEXTS,
            "small": ["0", "1", "2", "3", "5", "-1", "-2"],
            "time": [str(random.randrange(3_000_000_000))],
            "point": ["'13.4,52.5'", "-0.12, 51.5", '"151.2 -33.9"'],
            "format": [self._format],
            "calendar": CALENDAR,
        }
        return random.choice(choices.get(kind, NUMBERS))
