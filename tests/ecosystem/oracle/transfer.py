"""Moves JSON, indexes, dictionaries, suggestions, sketches and time series from the oracle into a node, and back. It needs root.

With --record, it also renews what `make test` replays: how the oracle saves and describes each definition, and an append-only file.
"""

import argparse
import pathlib
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress

from servers import ROOT, Server
from wire import Connection, Reply

INDEXES_OF_VERSION_23 = bytes.fromhex("f7817edfe29dd7b1d017")
LANGUAGES = """arabic armenian basque catalan chinese danish dutch finnish french german greek hindi hungarian indonesian irish
    italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish"""
DEFINITIONS = [
    "NOFREQS NOHL MAXTEXTFIELDS STOPWORDS 0 SCHEMA a NUMERIC SORTABLE b GEO SORTABLE c NUMERIC NOINDEX",
    "NOFIELDS STOPWORDS 2 12 Foo SCHEMA a TEXT INDEXEMPTY b TAG WITHSUFFIXTRIE INDEXEMPTY",
    "NOOFFSETS PREFIX 2 p q FILTER @a>1 SCORE 0.25 LANGUAGE_FIELD l SCORE_FIELD s PAYLOAD_FIELD y SCHEMA a NUMERIC",
    "SCHEMA a AS z TEXT WEIGHT 2.3 NOSTEM SORTABLE b TEXT SORTABLE UNF c TEXT NOINDEX d TEXT WITHSUFFIXTRIE INDEXMISSING",
    "SCHEMA a TEXT PHONETIC dm:fr b TAG SEPARATOR / CASESENSITIVE SORTABLE",
    "SCHEMA a TAG SEPARATOR 1 CASESENSITIVE b GEOSHAPE c GEOSHAPE FLAT INDEXMISSING",
    "SCHEMA a VECTOR FLAT 6 TYPE FLOAT64 DIM 5 DISTANCE_METRIC IP INDEXMISSING",
    "SCHEMA a VECTOR HNSW 10 TYPE FLOAT16 DIM 5 DISTANCE_METRIC COSINE M 9 EF_CONSTRUCTION 33",
    "SCHEMA a VECTOR HNSW 8 TYPE BFLOAT16 DIM 5 DISTANCE_METRIC L2 EF_RUNTIME 44",
    "ON JSON SCHEMA $.a TAG SORTABLE $.b TAG SEPARATOR , $.c[*] AS c VECTOR FLAT 6 TYPE FLOAT32 DIM 5 DISTANCE_METRIC L2",
    "SCHEMA a TEXT;FT.ALTER i SCHEMA ADD sortable AS s TAG;FT.SYNUPDATE i 2 X;FT.SYNUPDATE i g x;FT.ALIASADD other i",
    "SCHEMA " + " ".join(f"t{number} TEXT" for number in range(33)),
    *(f"LANGUAGE {language} SCHEMA a GEO" for language in LANGUAGES.split()),
]
SNAPSHOT = """
FT.CREATE books PREFIX 1 b: STOPWORDS 1 red SCHEMA title TEXT WITHSUFFIXTRIE kind TAG INDEXMISSING year NUMERIC SORTABLE
FT.CREATE notes ON JSON PREFIX 1 n: SCHEMA $.t AS t TEXT $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2
FT.CREATE doomed PREFIX 1 d: SCHEMA a TAG
FT.ALIASADD library books
FT.ALIASADD moving books
FT.ALIASADD gone notes
FT.SYNUPDATE books animals dog hound
FT.DICTADD names Zoë bob
FT.SUGADD cities Berlin 2 PAYLOAD de
FT.SUGADD cities Bern 0.3
HSET b:1 title the,dog kind novel year 1990 shelf top
HSET b:2 title red,cats year 2001
HSET d:1 a x
JSON.SET n:1 $ {"t":"running","v":[0,1.5]}
JSON.SET n:2 $ {"t":"walk","v":[12,12]}
"""
CHANGES = """
FT.ALTER books SCHEMA ADD shelf TAG
FT._ALTERIFNX books SCHEMA ADD shelf TAG
FT.ALIASUPDATE moving notes
FT.ALIASDEL gone
FT.CREATE gone PREFIX 1 b: SCHEMA year NUMERIC
FT.ALIASADD years gone
FT.DROPINDEX doomed DD
FT.CREATE doomed PREFIX 1 b: SCHEMA kind TAG
FT.DROP doomed KEEPDOCS
FT.CREATE doomed PREFIX 1 b: SCHEMA kind TEXT
FT.SYNUPDATE notes gaits walk stroll
FT.DICTDEL names bob
FT.SUGADD cities Bergen 7 INCR
JSON.NUMINCRBY n:1 $.v[0] 1
"""
QUESTIONS = """
FT.SEARCH library hound NOCONTENT
FT.SEARCH books the NOCONTENT
FT.SEARCH books *ats NOCONTENT DIALECT 2
FT.SEARCH books ismissing(@kind) NOCONTENT DIALECT 2
FT.SEARCH books @shelf:{top} NOCONTENT
FT.SEARCH years * NOCONTENT SORTBY year DESC
FT.SEARCH doomed novels NOCONTENT
FT.SEARCH moving stroll NOCONTENT
FT.AGGREGATE notes run LOAD 1 @t
FT.DICTDUMP names
FT.SUGGET cities berl WITHPAYLOADS
FT.SUGGET cities ber
JSON.GET n:1
EXISTS d:1
"""
# The first filter of each kind is too large for one payload, and for one chunk of the oracle.
SKETCHES = """
BF.INSERT large CAPACITY 20000000 ITEMS a b c
BF.INSERT grown CAPACITY 2 ITEMS a b c d e f g
CF.RESERVE roomy 30000000 BUCKETSIZE 3
CF.INSERT roomy ITEMS a b c
CF.INSERT crowded CAPACITY 4 ITEMS a b c d e f g
CMS.INITBYDIM counts 300 4
CMS.INCRBY counts a 5 b 2
TOPK.RESERVE top 2
TOPK.INCRBY top a 5 b 9 c 1
TDIGEST.CREATE digest
TDIGEST.ADD digest 1 5 2.5 -7
"""
SKETCH_CHANGES = """
BF.MADD large d e
CF.DEL crowded a
CF.ADD roomy d
CMS.INCRBY counts c 1
TDIGEST.ADD digest 9
"""
SKETCH_QUESTIONS = """
BF.MEXISTS large a b c d e f
BF.INFO large
BF.MEXISTS grown a g h i
BF.DEBUG grown
CF.MEXISTS roomy a b c d e
CF.MEXISTS crowded a b g h
CF.INFO crowded
CMS.QUERY counts a b c d
TOPK.LIST top WITHCOUNT
TOPK.COUNT top a b c
TDIGEST.QUANTILE digest 0 0.5 1
"""
AGGREGATORS = ["min", "max", "sum", "avg", "count", "first", "last", "range", "std.p", "std.s", "var.p", "var.s", "twa"]
SERIES = "\n".join(
    [
        "TS.CREATE cpu RETENTION 5000 DUPLICATE_POLICY SUM CHUNK_SIZE 48 LABELS kind load host a",
        "TS.CREATE raw ENCODING UNCOMPRESSED DUPLICATE_POLICY LAST IGNORE 2 0.5 LABELS kind load",
        *(f"TS.CREATE cpu:{name} LABELS kind bucket" for name in AGGREGATORS),
        *(f"TS.CREATERULE cpu cpu:{name} AGGREGATION {name} 100 7" for name in AGGREGATORS),
        *(f"TS.MADD cpu {time * 9} {time % 13} raw {time} {time / 7}" for time in range(900)),
    ]
)
SERIES_CHANGES = "TS.ADD cpu 8095 3;TS.ALTER raw LABELS kind load host b;TS.INCRBY raw 5 TIMESTAMP 2000"
SERIES_QUESTIONS = """
TS.MRANGE - + WITHLABELS FILTER kind=load
TS.MRANGE - + LATEST FILTER kind=bucket
TS.RANGE long - + AGGREGATION sum 100000
"""
# These show that the rules and options go on working.
SERIES_SEQUEL = "TS.MADD cpu 8095 1 cpu 8100 2 cpu 8300 4 raw 2001 133.5;TS.MRANGE 7900 + LATEST FILTER kind=bucket"
FILL_LARGE_SERIES = "for time = 1, 700000 do redis.call('TS.ADD', 'long', time, math.sin(time)) end"
NEAREST = ["FT.SEARCH", "notes", "*=>[KNN 1 @v $v]", "NOCONTENT", "DIALECT", "2", "PARAMS", "2", "v", "AAAAAAAA"]


def flat(reply: Reply) -> str:
    assert reply.kind != "-", reply
    return " ".join(map(flat, reply.items)) if reply.items else reply.text


def answer(server: Connection, line: str) -> str:
    """The oracle's sums and variances of time series have rounding errors, so only ten digits of aggregates count."""
    text = flat(server.call(line.split()))
    if line.startswith("TS.") and ("kind=bucket" in line or "RANGE long" in line):
        return re.sub(r"\b\d+\.\d+(E-?\d+)?", lambda number: f"{float(number[0]):.10g}", text)
    return text


def send(server: Connection, lines: str) -> list[str]:
    return [f"{line} => {answer(server, line)}" for line in lines.strip().replace(";", "\n").splitlines()]


def description(server: Connection, index: str) -> Reply:
    """FT.INFO without its statistics."""
    info = server.call(["FT.INFO", index]).pairs()
    names = [name for name in info if name.startswith(("index_", "attributes", "stopwords"))]
    return Reply("*", "", tuple(item for name in names for item in (Reply("+", name), info[name])))


def answers(server: Connection) -> list[str]:
    names = sorted(name.text for name in server.call(["FT._LIST"]).items)
    while any(server.call(["FT.INFO", name]).pairs()["indexing"].text != "0" for name in names):
        time.sleep(0.05)
    sketches = (
        send(server, SKETCH_QUESTIONS + SERIES_QUESTIONS[1:]) if server.call(["EXISTS", "top"]).text == "1" else []
    )
    return [
        *send(server, QUESTIONS),
        *sketches,
        flat(server.call(NEAREST)),
        *(flat(description(server, name)) for name in names),
    ]


def check(step: str, server: Connection, expected: list[str]) -> None:
    differences = set(answers(server)) ^ set(expected)
    assert not differences, f"{step}: {sorted(differences)}"
    print(f"{step}: {len(expected)} answers agree")


def encoded(reply: Reply) -> str:
    """RESP2, with a space for each line break."""
    if reply.kind == "*":
        return f"*{len(reply.items)} " + "".join(map(encoded, reply.items))
    return f"${len(reply.text)} {reply.text} " if reply.kind == "$" else f"{reply.kind}{reply.text} "


def saved_definitions(oracle: Connection, data: pathlib.Path) -> Iterator[str]:
    for definition in DEFINITIONS:
        send(oracle, f"FLUSHALL;FT.CREATE i {definition};SAVE")
        dump = (data / "dump.rdb").read_bytes()
        saved = dump[dump.index(INDEXES_OF_VERSION_23) + 1 : dump.rindex(b"\xf7\x81")]
        replies = Reply("*", "", (description(oracle, "i"), oracle.call(["FT.SYNDUMP", "i"])))
        yield f"FT.CREATE i {definition}\n{saved.hex()}\n{encoded(replies).strip()}\n"


def record(oracle: Connection, data: pathlib.Path) -> None:
    (ROOT / "crates/search/tests/queries/saved.txt").write_text("\n".join(saved_definitions(oracle, data)))
    send(oracle, f"FLUSHALL{SNAPSHOT}CONFIG SET appendonly yes")
    while "aof_rewrite_in_progress:1" in oracle.call(["INFO", "persistence"]).text:
        time.sleep(0.05)
    send(oracle, f"{CHANGES}CONFIG SET appendonly no")
    log = b"".join(next(data.glob(f"appendonlydir/*{part}")).read_bytes() for part in ("base.rdb", "incr.aof"))
    answers(oracle)
    lines = [log.hex("\n", -60), "", *send(oracle, QUESTIONS), ""]
    (ROOT / "tests/e2e/backup/import/indexes.txt").write_text("\n".join(lines))


def relay(listener: socket.socket, oracle: str) -> None:
    """Stands for a later Redis: its RDB has the indexes in an unknown version."""

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 20):
                sink.sendall(data.replace(INDEXES_OF_VERSION_23, INDEXES_OF_VERSION_23[:-1] + b"\x63"))
            sink.shutdown(socket.SHUT_RDWR)

    with suppress(OSError):
        while True:
            client, server = listener.accept()[0], socket.socket(socket.AF_UNIX)
            server.connect(oracle)
            for pair in (client, server), (server, client):
                threading.Thread(target=copy, args=pair, daemon=True).start()


def follow(command: list[str], source: Server) -> str:
    """Imports the oracle while it changes. Returns the output."""
    oracle, output, awaited = source.connect(), "", ["following", "ready"]
    send(oracle, f"FLUSHALL{SNAPSHOT}")
    send(oracle, SKETCHES)
    send(oracle, SERIES)
    oracle.call(["EVAL", FILL_LARGE_SERIES, 0])
    for number, definition in enumerate(DEFINITIONS):
        if "PHONETIC" not in definition and ";" not in definition:
            send(oracle, f"FT.CREATE i{number} {definition}")
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or ():
            output += line
            if awaited and line.removeprefix("not ").startswith(awaited[0]):
                if awaited.pop(0) == "following":
                    send(oracle, CHANGES)
                    send(oracle, SKETCH_CHANGES)
                    send(oracle, SERIES_CHANGES)
                process.send_signal(signal.SIGUSR1)
    assert process.returncode == 0 and "repaired" not in output, output
    send(source.connect(), "CLIENT UNPAUSE")
    return output


def repair_series(importer: list[str], source: Server, ours: Connection) -> None:
    """The import repairs a source and a destination by DUMP, which has no rules."""
    oracle, output, awaited = source.connect(), "", ["following", "ready"]
    send(oracle, f"FLUSHALL\n{SERIES}")
    command = [*importer, f"unix://{source.address}"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or ():
            output += line
            if awaited and line.removeprefix("not ").startswith(awaited[0]):
                if awaited.pop(0) == "following":
                    send(ours, "DEL cpu cpu:max")
                process.send_signal(signal.SIGUSR1)
    assert process.returncode == 0 and output.count("repaired:") == 2, output
    oracle = source.connect()
    send(oracle, "CLIENT UNPAUSE")
    assert send(ours, SERIES_SEQUEL) == send(oracle, SERIES_SEQUEL)
    print("repair: the rules of time series go on")


def export_long_series(program: pathlib.Path, target: Server) -> None:
    """A series that is too large for the node's DUMP goes into the running oracle."""
    with closing(Server(program, ["--memory-bytes-max", "16MiB", "--value-bytes-max", "1MiB"])) as node:
        ours = node.connect()
        send(ours, f"{SERIES};TS.CREATE long ENCODING UNCOMPRESSED;TS.CREATE sums")
        send(ours, "TS.CREATERULE long sums AGGREGATION sum 7000")
        for start in range(0, 1_200_000, 2000):
            ours.call(["TS.MADD", *(word for at in range(start, start + 2000) for word in ("long", at, at % 7))])
        assert ours.call(["DUMP", "long"]).kind == "-"
        command = [str(program), "export", f"unix://{target.address}", "--connect", node.address]
        command += ["--existing", "delete"]
        send(target.connect(), "CONFIG SET proto-max-bulk-len 2mb")
        refused = subprocess.run(command, check=False, capture_output=True, text=True)
        assert refused.returncode != 0 and "proto-max-bulk-len" in refused.stdout + refused.stderr, refused
        assert target.connect().call(["EXISTS", "long"]).text == "0"
        send(target.connect(), "CONFIG SET proto-max-bulk-len 512mb")
        subprocess.run(command, check=True)
        sequel = f"{SERIES_QUESTIONS}{SERIES_SEQUEL};TS.ADD long 2000000 1;TS.RANGE sums - +"
        assert send(ours, sequel) == send(target.connect(), sequel)
    print("export into the running oracle: a long series and its rule agree")


def transfer(program: pathlib.Path, source: Server, stack: ExitStack) -> None:
    node = stack.enter_context(closing(Server(program)))
    ours, directory = node.connect(), pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    importer = [str(program), "import", "--connect", node.address, "--existing", "delete", "--work-dir", str(directory)]
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    threading.Thread(target=relay, args=(listener, source.address), daemon=True).start()
    assert "as FT.INFO shows" in follow([*importer, f"redis://127.0.0.1:{listener.getsockname()[1]}"], source)
    expected = answers(source.connect())
    check("import by FT.INFO", ours, expected)
    follow([*importer, f"unix://{source.address}"], source)
    check("import", ours, expected)

    dump = directory / "dump.rdb"
    subprocess.run([program, "export", dump, "--connect", node.address], check=True)
    directory.chmod(0o711)
    dump.chmod(0o644)
    loader = stack.enter_context(closing(Server(options=["--dir", str(directory)])))
    check("export into the oracle", loader.connect(), expected)
    subprocess.run([*importer, dump], check=True)
    check("export into the node", ours, expected)
    sequels = [send(server, SERIES_SEQUEL) for server in (source.connect(), ours, loader.connect())]
    assert sequels[0] == sequels[1] == sequels[2], sequels
    repair_series(importer, source, ours)
    export_long_series(program, source)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dstore", type=pathlib.Path)
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    if not options.dstore and not options.record:
        parser.error("give --dstore or --record")
    with ExitStack() as stack:
        # The relay and the tests change the version of the indexes, so the files have no checksum.
        source = stack.enter_context(
            closing(Server(options=["--rdbchecksum", "no", "--repl-diskless-sync-delay", "0"]))
        )
        if options.record:
            record(source.connect(), pathlib.Path(source.address).parent)
        if options.dstore:
            transfer(options.dstore.resolve(), source, stack)


if __name__ == "__main__":
    main()
