"""Finds subcommands, flags, settings, metrics and make targets that a page names, but that do not exist."""

import re

import interface

HOST = "127.0.77.3"
ADMIN = f"{HOST}:13425"
FLAG = re.compile(r"(?<![\w-])--[a-z][\w-]*")
# Flags and names of other programs that pages mention without the program.
FOREIGN = {"--cacert", "--cert", "--force-conflicts", "--functions-rdb", "--key", "--network", "--ulimit"}
FOREIGN |= {"--set", "socket_timeout"}
FOREIGN |= {"idle_timeout", "reconnect_attempts", "redis_exporter", "s_down", "slave_for", "total_system_memory"}
# Keys of ~/.aws/config.
FOREIGN |= {"ca_bundle", "credential_process", "credential_source", "endpoint_url", "role_arn", "source_profile"}
FOREIGN |= {"web_identity_token_file"}
# Fields of FT.INFO, which `interface` does not list.
FOREIGN |= {"inverted_sz_mb", "max_doc_id", "num_docs", "pending_keys", "percent_indexed"}
FOREIGN |= {"last_oversized_key", "oversized_docs"}
# Fields and a function of FT.HYBRID.
FOREIGN |= {"execution_time", "matched_terms", "total_results"}
# Ours, but shown only with a second site, or while an archive is in trouble.
FOREIGN |= {"lag_is_lower_bound", "lag_seconds"}
FOREIGN |= {"dstore_archive0_silent_since_ms", "dstore_archive_log_given_up_timestamp_seconds"}
# What a flag, a metric or a setting looks like among the names of code.
OURS = re.compile(r"^--|^dstore_|_(max|ms|bytes|file|listen)$")


def code(page):
    """Each piece of code in Markdown: its line number, the language of its block or None within text, and the code."""
    for found in re.finditer(r"(?s)```(\w*)[^\n]*\n(.*?)```|`([^`]+)`", page):
        number = page.count("\n", 0, found.start()) + 1
        if found[3]:
            yield number, None, " ".join(found[3].split())
            continue
        for line in re.split(r"(?<!\\)\n", found[2]):
            yield number + 1, found[1], line.replace("\\\n", " ")
            number += 1 + line.count("\n")


class Names:
    """What exists: the items of `interface`, and the targets of the Makefile."""

    def __init__(self, items, root):
        self.items = {item.removesuffix(" VALUE") for item in items}
        self.words = set(re.findall(r"[\w-]+", " ".join(items))) | FOREIGN
        rules = re.findall(r"(?m)^([\w -]+):(?!=)", (root / "Makefile").read_text())
        self.targets = {target for rule in rules for target in rule.split()}
        # Pages on internals also name items of the code, and flags of the test programs.
        patterns = [f"{top}/**/*.rs" for top in ("crates", "tools", "benches", "testing", "tests")]
        patterns += ["scripts/*", "Makefile"]
        sources = " ".join(path.read_text() for pattern in patterns for path in root.glob(pattern) if path.is_file())
        self.in_sources = set(re.findall(r"--[\w-]+|\w+", sources))

    def unknown_in_command(self, words):
        command = "dstore"
        while words and f"subcommand {command} {words[0]}" in self.items:
            command += f" {words.pop(0)}"
        needs_subcommand = command in ("dstore", "dstore cluster", "dstore debug")
        if needs_subcommand and words and re.fullmatch(r"(?!help)[a-z][a-z-]+", words[0]):
            return [f"{command} {words[0]}"]
        flags = (f"{command} {flag}" for flag in FLAG.findall(" ".join(words)))
        return [flag for flag in flags if f"flag {flag}" not in self.items]

    def unknown_in_text(self, text, is_for_users):
        names = FLAG.findall(text) if text.startswith("--") else re.findall(r"^[a-z]+(?:_[a-z0-9]+)+(?=$| = |\{)", text)
        for name in set(names) - self.words:
            is_in_sources = name in self.in_sources or name.lstrip("-").replace("-", "_") in self.in_sources
            if is_for_users or (OURS.search(name) and not is_in_sources):
                yield name

    def unknown(self, page, is_for_users=True):
        for number, language, text in code(page):
            if language not in (None, "console", "sh", "bash", "toml"):
                continue  # a drawing, output, or another language
            names = []
            for command in re.split(r"&&|[|;(]|\$ ", text.split(" #")[0]):
                if found := re.match(r"\s*(?:sudo (?:-u \S+ )?|[A-Z_]+=\S+ )*(?:\S*/)?dstore ([^)]*)", command):
                    names += self.unknown_in_command(found[1].split())
                elif (found := re.match(r"\s*make ([a-z][\w-]*)(?: |$)", command)) and found[1] not in self.targets:
                    names.append(f"make {found[1]}")
            if language is None:
                names += self.unknown_in_text(text, is_for_users)
            elif language == "toml" and is_for_users:
                names += [key for key in re.findall(r"^#? ?(\w+) = ", text) if f"setting {key}" not in self.items]
            yield from ((number, name) for name in names)


# A page with one mistake of each kind, and the mistakes.
EXAMPLE = """`--data-dir`, `clients_max = 1`, `dstore cluster status --json`, `redis-cli --scan`, `make test`;
`--data-folder`, `clients_most`, `dstore cluster state`, `make tea`.
```console
a$ dstore restore /backup --data-dir data \\
    --follow | grep --count x
```
```toml
listen = "a:1"
port = 1
```
"""
MISTAKES = [(2, "--data-folder"), (2, "clients_most"), (2, "dstore cluster state"), (2, "make tea")]
MISTAKES += [(4, "dstore restore --follow"), (9, "port")]


def check(program, root):
    # The first call locks the host for the second.
    names = Names(interface.offered(program, lambda *_: True, HOST) | interface.with_backups(program, ADMIN), root)
    assert list(names.unknown(EXAMPLE)) == MISTAKES, list(names.unknown(EXAMPLE))
    complaints = []
    for path in sorted([*root.glob("*.md"), *root.glob("docs/**/*.md")]):
        is_for_users = path.parent.name != "internals" and path.name not in ("CONTRIBUTING.md", "CHANGELOG.md")
        unknown = names.unknown(path.read_text(), is_for_users)
        complaints += [f"{path.relative_to(root)}:{number}: {name}" for number, name in unknown]
    advice = f"These do not exist. If one belongs to another program, add it to FOREIGN in {__file__}."
    assert not complaints, "\n".join([advice, *complaints])
