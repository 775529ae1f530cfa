"""Lists what a program offers, one item a line: subcommands, flags, settings, commands, routes, metrics and fields.

The list is taken from the running program. A later build may offer more than a release, never less.
"""

import http.client
import json
import re
import time
from pathlib import Path

from nodes import PATIENCE, Cluster, until

HOST = "127.0.77.2"
# `--help` does not show these.
HIDDEN = ["flag dstore start --stop-with-stdin", "flag dstore import --to VALUE"]
OTHER_NAMES_OF_CONNECT = ["--node", "--peer"]
ROUTES = ["GET /", "GET /metrics", "GET /healthz", "GET /readyz", "GET /status", "GET /console/state"]
ROUTES += ["GET /data", "POST /console/login", "POST /console/logout"]
# Commands that answer with names and values.
MAPS = ["HELLO 2", "ACL GETUSER default", "MEMORY STATS", "CONFIG GET *"]
# Items that depend on the machine or on chance.
ACCIDENTAL = re.compile(
    r"(cmdstat|latency_percentiles_usec)_(?!set\b)|errorstat_(?!WRONGPASS)"
    r"|\.(warnings|slow|busy_keys|large_keys|large_prefixes|waits|minutes|causes)\[\]|\.(sync_us|first_\w+_s|age_s) is a"
    r"|\.large_count\.error is a"
)


def command_line(program, path=""):
    """The subcommands below `path`, with their flags, values of flags, and documented exit codes."""
    name, text = f"dstore {path}".strip(), program.run(f"{path} --help")
    yield f"subcommand {name}"
    section = argument = None
    for line in text.splitlines():
        if re.match(r"\S", line):
            section = line
        elif section == "Commands:" and (found := re.match(r"  (?!help\b)(\S+)", line)):
            yield from command_line(program, f"{path} {found[1]}".strip())
        elif section == "Exit codes:" and (found := re.match(r"  (\d+) ", line)):
            yield f"exit-code {name} {found[1]}"
        elif found := re.match(r"  (?:(-\w), |    )(--[\w-]+)( <)?", line):
            argument = found[2]
            yield from (f"flag {name} {flag}{' VALUE' if found[3] else ''}" for flag in found.group(1, 2) if flag)
        if found := re.search(r"\[possible values: (.*?)\]|^ +- ([\w-]+)(?::|$)", line):
            yield from (
                f"value {name} {argument or 'ARGUMENT'} {value}" for value in (found[1] or found[2]).split(", ")
            )


def accepts(program, item):
    """Whether the program takes this flag or subcommand, which may be a hidden alias. It only prints help."""
    kind, _, line = item.removesuffix(" VALUE").partition(" dstore")
    done = program.attempt(f"help {line}" if kind == "subcommand" else f"{line} --help")
    return "a value is required" in done.stderr if item.endswith(" VALUE") else done.returncode == 0


def settings(program):
    """The keys of the configuration file, as the error for an unknown one lists them."""
    Path("unknown.toml").write_text("unknown = 1\n")
    error = program.attempt("start --config unknown.toml").stderr
    assert "expected one of" in error, error
    return [f"setting {name}" for name in re.findall(r"`(\w+)`", error.partition("expected one of")[2])]


def pairs(words):
    return dict(zip(words[::2], words[1::2], strict=True))


def commands(docs):
    def options(parent):
        for argument in map(pairs, parent.get("arguments", [])):
            yield from [argument["token"]] if "token" in argument else []
            yield from options(argument)

    for name, doc in pairs(docs).items():
        yield f"command {name}"
        yield from (f"command {name} {option}" for option in options(pairs(doc)))
        yield from commands(pairs(doc).get("subcommands", []))


def reply_fields(client):
    for section in client("INFO everything").split("# ")[1:]:
        title, *lines = section.strip().splitlines()
        for name, _, value in (line.partition(":") for line in lines):
            yield f"info {title} {name}"
            yield from (f"info {title} {name} {part}" for part in re.findall(r"(?:^|,)([\w.]+)=", value))
    yield from (f"field CLIENT INFO {name}" for name in re.findall(r"(\S+?)=\S*", client("CLIENT INFO")))
    for command in MAPS:
        yield from (f"field {command} {name}" for name in client(command)[::2])
    for master in map(pairs, client("SENTINEL MASTERS")):
        yield from (f"field SENTINEL MASTERS {name}" for name in master)
        for command in ("SENTINEL REPLICAS", "SENTINEL SENTINELS"):
            yield from (f"field {command} {name}" for node in client(command, master["name"]) for name in node[::2])


def json_fields(path, value):
    """Every field, and the type of each that is not null."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield f"json {path}.{name}"
            yield from json_fields(f"{path}.{name}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from json_fields(f"{path}[]", inner)
    elif value is not None:
        yield f"json {path} is a " + {str: "string", bool: "boolean"}.get(type(value), "number")


def metrics(page):
    yield from (f"metric {name} is a {kind}" for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)", page))
    for name, labels in re.findall(r"(?m)^(\w+)(\{.*\})? ", page):
        yield f"metric {name}"
        yield from (f"metric {name} label {label}" for label in re.findall(r'(\w+)="', labels))


def routes(address):
    for route in ROUTES:
        method, path = route.split()
        connection = http.client.HTTPConnection(address, timeout=PATIENCE)
        login = json.dumps({"name": "operator", "password": "password"}) if method == "POST" else None
        connection.request(method, path, login, {"Content-Type": "application/json"})
        response = connection.getresponse()
        kind, body = response.headers.get_content_type(), response.read().decode()
        connection.close()
        yield f"route {route} {response.status} {kind}"
        if kind == "application/json":
            yield from json_fields(f"{path} ", json.loads(body))
        elif path == "/metrics":
            yield from metrics(body)


def look(cluster):
    """What the nodes show now, after some work."""
    yield from json_fields("cluster-status ", cluster.status())
    for number, node in enumerate(cluster.nodes):
        client = node.connect()
        for line in ("ACL SETUSER operator on >password +@all ~key", "CONFIG SET maxmemory 1gb", "SET key 1 EX 1000"):
            client(line)
        for line in ("AUTH operator wrong", "AUTH operator password", "GET key", "GET other", "RESET"):
            client.ask(*line.split())
        yield from reply_fields(client)
        yield from routes(cluster.admin(number))
        for line in Path(f"node{number}.audit").read_text().split("\n")[:-1]:
            event = json.loads(line)
            yield from json_fields(f"audit-log {event['event']} ", event)


def with_tls(program, admin):
    """Some fields and metrics exist only at a node with a certificate."""
    program.run("cert certs")
    files = "--tls-cert-file certs/node.crt --tls-key-file certs/node.key --tls-auth-clients no"
    node = program.node("tls", f"--listen 127.0.0.1:0 --tls-listen 127.0.0.1:0 --admin-listen {admin} {files}")
    client = node.connect()
    client("ACL SETUSER operator on >password +@all")
    return [*reply_fields(client), *(item for item in routes(admin) if not item.startswith("route "))]


def with_backups(program, admin):
    """Some fields and metrics exist only while an archive runs, and keys are written."""
    node = program.node("archive", f"--listen 127.0.0.1:0 --admin-listen {admin} --backup-to {Path('kept').absolute()}")
    client, items = node.connect(), set()

    def has_all():
        client("INCR key")
        items.update(reply_fields(client), routes(admin))
        return {"metric dstore_archive_log_left_seconds", "metric dstore_archive_earliest_timestamp_seconds"} <= items

    until("the node archives", has_all)
    return items


def start_with_cuts(program, admin):
    """Some fields and metrics exist only with several ranges, an index, or a limit for a database."""
    node = program.node("cuts", f"--listen 127.0.0.1:0 --admin-listen {admin}")
    node.connect()("ACL SETUSER operator on >password +@all ~*")
    node.connect()("FT.CREATE index SCHEMA text TEXT")
    node.connect()("CONFIG SET maxmemory-db", "0 1gb noeviction")
    program.run(f"cluster split m --connect {node.address()}")
    until("the metrics show the ranges", lambda: "dstore_ranges" in " ".join(routes(admin)))
    return node


def look_with_cuts(program, node, admin):
    client = node.connect()
    client("MSET a 1 z 1")
    yield from (f"field FT.INFO {name}" for name in client("FT.INFO index")[::2])
    yield from reply_fields(client)
    yield from routes(admin)
    for name in ("status", "ranges", "placement", "operations"):
        printed = program.run(f"cluster {name} --json --connect {node.address()}")
        yield from json_fields(f"cluster-{name} ", json.loads(printed))
    program.run(f"backup backup-with-cuts --keep 1 --connect {node.address()}")
    yield from manifest_fields("backup-with-cuts")


def manifest_fields(backup):
    [manifest] = Path(backup, "backups").iterdir()
    return json_fields("backup-manifest ", json.loads(manifest.read_text().splitlines()[0]))


def offered(program, is_enough, host=HOST):
    """All items. Some appear only after a while, so it looks until `is_enough(items, seconds)`."""
    items = {*command_line(program), *settings(program)}
    connecting = [item for item in items if item.endswith(" --connect VALUE")]
    hidden = HIDDEN + [item.replace("--connect", name) for item in connecting for name in OTHER_NAMES_OF_CONNECT]
    items.update(item for item in hidden if accepts(program, item))
    cluster = Cluster(program, host)
    cluster.start()
    items.update(commands(cluster.nodes[0].connect()("COMMAND DOCS")), look(cluster))
    items.update(with_tls(program, cluster.admin(3)))
    program.run(f"backup backup --connect {cluster.nodes[0].address()}")
    with_cuts = start_with_cuts(program, cluster.admin(4))
    items.update(manifest_fields("backup"), look_with_cuts(program, with_cuts, cluster.admin(4)))
    began = time.monotonic()
    while not is_enough(items, time.monotonic() - began):
        time.sleep(0.3)
        items.update(look(cluster), look_with_cuts(program, with_cuts, cluster.admin(4)))
    return items


def record(program, release):
    items = offered(program, lambda _, seconds: seconds > 3)
    (release / "interface.txt").write_text(
        "".join(f"{item}\n" for item in sorted(items) if not ACCIDENTAL.search(item))
    )


def check(program, release):
    promised = set((release / "interface.txt").read_text().splitlines())

    def missing(items):
        unlisted = sorted(promised - items)
        return [item for item in unlisted if not (item.startswith(("flag ", "subcommand ")) and accepts(program, item))]

    gone = missing(offered(program, lambda items, seconds: not missing(items) or seconds > 30))
    assert not gone, f"Release {release.name} offered these, and programs rely on them:\n" + "\n".join(gone)
