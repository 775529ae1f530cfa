"""Data directories and backups of a release: records them, and checks that a program reads all that they hold.

Each archive also has transcripts: commands with the answers that the release gave on that data, as lines of JSON.
"""

import json
import re
import shutil
import tarfile
import time
from datetime import UTC, datetime
from pathlib import Path

import sample
from nodes import Cluster, Process, until

HOST = "127.0.77.1"
NODES = ["node0", "node1", "node2"]
BACKUP = ["backup", "time", "at-backup.jsonl", "at-time.jsonl", "all.jsonl"]


def answer(client, words):
    """The part of an answer that depends on the stored data alone: no order of members, idle time or error text."""
    found = client.ask(*words)
    if isinstance(found, dict):
        return {"error": found["error"].split()[0]}
    match words:
        case ["KEYS" | "SMEMBERS", _]:
            return sorted(found)
        case ["HGETALL", _]:
            return dict(zip(found[::2], found[1::2], strict=True))
        case ["XPENDING", *_]:
            return [[entry, consumer, deliveries] for entry, consumer, _idle, deliveries in found]
        case ["XINFO", "CONSUMERS", *_]:
            return [consumer[:4] for consumer in found]
        case ["XINFO", "GROUPS", _]:
            return [group[:10] for group in found]
        case ["XREADGROUP", "GROUP", _, _, "CLAIM", *_]:
            return [[entry, fields, deliveries] for entry, fields, _idle, deliveries in found[0][1]]
    return found


def transcribe(client, name, commands=None):
    with open(f"{name}.jsonl", "a") as file:
        for words in commands or sample.questions(client):
            found = answer(client, words)
            assert not isinstance(found, dict) or found.get("error", "NOPERM") == "NOPERM", f"{words}: {found}"
            print(json.dumps([words, found]), file=file)


def replay(client, name):
    lines = Path(f"{name}.jsonl").read_text().splitlines()
    assert len(lines) > 100, f"{name}.jsonl is incomplete"
    # Receipts expire, and a repeat would then run again. `check_receipts` finds them at any date.
    has_receipts = time.time() < Path(f"{name}.jsonl").stat().st_mtime + sample.RECEIPT_SECONDS - 86400
    for words, expected in map(json.loads, lines):
        if words[0] == "KV.ONCE" and not has_receipts:
            continue
        if words == ["DBSIZE"]:  # it counts expired keys until they are swept
            until(f"there are {expected} keys", lambda expected=expected: client("DBSIZE") == expected)
        found = answer(client, words)
        assert found == expected, f"{name}: {words}\n  the release: {expected!r:.500}\n  this build:  {found!r:.500}"


def pack(archive, names):
    def anonymous(member):
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        # RocksDB's text logs describe the machine, and are never read.
        return None if Path(member.name).name.startswith("LOG") else member

    with tarfile.open(archive, "w:xz", preset=9) as tar:
        for name in names:
            tar.add(name, filter=anonymous)


def unpack(archive):
    with tarfile.open(archive) as tar:
        tar.extraction_filter = getattr(tarfile, "tar_filter", None)  # Debian 12's Python has no filters
        tar.extractall()


def lasting_questions(client):
    """The removal of an expired field gives its hash a new version, which differs from run to run."""
    return [words for words in sample.questions(client) if words != ["KV.VERSION", "partly-expired"]]


def write_last(client):
    """Changes flushed data, and leaves a key and a field that expire while no node runs."""
    for words in sample.changes("flushed"):
        client(*words)
    client("HSET partly-expired stays 1")
    transcribe(client, "all", lasting_questions(client))
    client("SET expired 1 EX 10")
    client("HSETEX partly-expired EX 10 FIELDS 1 expired 1")


def note_time(client):
    """Notes a time for `restore --to`, and the data at that time."""
    transcribe(client, "at-time")
    time.sleep(1)  # `restore --to` gets whole seconds
    Path("time").write_text(f"{datetime.now(UTC):%F %T}")
    time.sleep(1)


def record_changes(program):
    """What the release answers when the data of `node` is changed further."""
    client = connect_when_swept(program.node("node"))
    replay(client, "all")
    transcribe(client, "changed", sample.changes("logged"))
    transcribe(client, "changed", [words for words in sample.questions(client) if words[0] != "KV.VERSION"])


def record_node(program, release):
    """A node without peers. It was killed: most of its data is in RocksDB's tables, its last changes only in its log."""
    node = program.node("node")
    sample.write(node.connect(), "flushed")
    sample.write_vector_lists(node.connect())
    node.stop()
    node = program.node("node")
    sample.write(node.connect(), "logged")
    write_last(node.connect())
    node.kill()
    shutil.copytree("node", "data")
    record_changes(program)
    pack(release / "node.tar.xz", ["data", "all.jsonl", "changed.jsonl"])


def record_cluster(program, release):
    """Three killed nodes, of which one lags; a removed node and an open invitation; a backup with archived log."""
    cluster = Cluster(program, HOST)
    cluster.start()
    tokens = [re.search(r"\b[0-9a-f]{48}\b", program.run(f"cluster invite {cluster.access}"))[0] for _ in range(2)]
    cluster.node(3, f"--join {cluster.peer(0)} --join-token {tokens[0]}").connect()
    program.run(f"cluster remove {cluster.peer(3)} {cluster.access}")
    # Writes through a follower leave records of requests.
    client = cluster.followers()[0].connect()
    sample.write(client, "flushed")
    transcribe(client, "at-backup")
    program.run(f"cluster check {cluster.access}")
    for node in cluster.nodes:
        node.stop()

    cluster.start()
    follower, lagging = cluster.followers()
    archiver = Process(program, "archiver", f"backup backup --follow --connect {follower.address()}")
    archiver.wait_for("archiving")
    client = follower.connect()
    sample.write(client, "logged")
    note_time(client)
    lagging.kill()
    write_last(client)
    archiver.stop()
    for node in cluster.nodes:
        node.kill()
    pack(release / "cluster.tar.xz", [*NODES, "all.jsonl"])
    pack(release / "backup.tar.xz", BACKUP)


def record_encrypted_backup(program, release):
    """An encrypted backup of one node, with archived log and its key."""
    Path("key").touch(0o600)
    Path("key").write_text(bytes(range(32)).hex())
    node = program.node("node")
    client = node.connect()
    sample.write(client, "flushed")
    transcribe(client, "at-backup")
    archiver = Process(program, "archiver", f"backup backup --follow --key-file key --connect {node.address()}")
    archiver.wait_for("archiving")
    sample.write(client, "logged")
    note_time(client)
    write_last(client)
    archiver.stop()
    pack(release / "encrypted-backup.tar.xz", [*BACKUP, "key"])


def connect_when_swept(node):
    client = node.connect()
    until("the expired field is swept", lambda: client("HLEN partly-expired") < 2)
    return client


def check_expiring_counts(client):
    """Releases below feature level 9 did not store how many keys have an expiry. The leaders count them once."""

    def are_exact():
        told = re.findall(r"^db(\d+):keys=\d+,expires=(\d+)", client("INFO keyspace"), re.MULTILINE)
        counted = {}
        for database, _ in told:
            client("SELECT", database)
            counted[database] = str(sum(client("PTTL", key) >= 0 for key in client("KEYS *")))
        return dict(told) == counted and any(count != "0" for count in counted.values())

    until("INFO counts the keys with an expiry", are_exact)


def check_receipts(program, release):
    """No node opens these directories, so their receipts are there at any date."""

    def count(directory):
        return int(re.search(r"(?m)^receipts +(\d+)", program.run(f"debug data {directory}"))[1])

    written = len(sample.once_requests("flushed") + sample.once_requests("logged"))
    unpack(release / "node.tar.xz")
    assert count("data") == written
    for archive in ("backup", "sharded-backup"):
        unpack(release / f"{archive}.tar.xz")
        program.run(f"restore backup --data-dir restored-{archive}")
        assert count(f"restored-{archive}") == written, archive
        shutil.rmtree("backup")


def check_node(program, release):
    unpack(release / "node.tar.xz")
    program.run("debug log data --ops")
    program.run("debug data data --checksum")
    node = program.node("data")
    replay(connect_when_swept(node), "all")
    node.stop()
    client = program.node("data").connect()
    replay(client, "all")
    replay(client, "changed")
    check_expiring_counts(client)


def check_cluster(program, release):
    unpack(release / "cluster.tar.xz")
    cluster = Cluster(program, HOST)
    cluster.start()
    assert len(cluster.status()["nodes"]) == 3, "the removed node is back"
    client = connect_when_swept(cluster.followers()[0])
    replay(client, "all")
    assert client("INCR logged:number") == 42
    program.run(f"cluster check {cluster.access}")


def check_sharding(program, release):
    """Splits need consent, and keep all data, scripts, functions and users; also through a restart and the merges."""
    unpack(release / "cluster.tar.xz")
    cluster = Cluster(program, HOST)
    cluster.start()
    node = cluster.followers()[0]
    connect = f"--connect {node.address()}"
    connect_when_swept(node)
    refused = program.attempt(f"cluster split logged:m {connect}")
    assert refused.returncode == 1 and "enable-sharding" in refused.stderr, refused
    consent = program.attempt(f"cluster enable-sharding {connect}").stdout
    assert "unique only within a range" in consent, consent
    cuts = ["flushed:l", "logged:", "logged:m"]
    for cut in cuts:
        program.run(f"cluster split {cut} {connect}")
    ranges = json.loads(program.run(f"cluster ranges --json {connect}"))
    assert [each["start"] for each in ranges] == ["", *cuts] and all(each["keys"] for each in ranges), ranges
    replay(node.connect(), "all")
    for each in cluster.nodes:
        each.kill()
    cluster.start()
    replay(cluster.nodes[0].connect(), "all")
    for cut in cuts:
        program.run(f"cluster merge {cut} {connect}")
    replay(cluster.nodes[1].connect(), "all")
    program.run(f"cluster check {cluster.access}")


def check_undo(program) -> None:
    """An undo into an empty node gives the same keys as a restore. Versions, users, scripts and settings differ."""
    node = program.node("undone")
    client, time = node.connect(), Path("time").read_text()
    line = f"undo backup --connect {node.address()} --work-dir ."
    assert "add --other-cluster" in program.attempt(line, "--to", time).stderr
    program.run(line, "--other-cluster", "--skip-changed", "--to", time)
    for words, expected in map(json.loads, Path("at-time.jsonl").read_text().splitlines()):
        if words[0] in ("AUTH", "ACL"):
            break
        if re.match("SELECT|KEYS|TYPE|GET|PEXPIRETIME|SMEMBERS|JSON|[HLVXZ]", words[0]):
            assert answer(client, words) == expected, words
    assert client("DBSIZE") > 0
    node.kill()


def check_backup(program, release, archive="backup.tar.xz"):
    def restore(transcript, directory, *flags):
        program.run(f"restore backup --data-dir {directory}", *flags)
        node = program.node(directory)
        replay(connect_when_swept(node), transcript)
        return node

    unpack(release / archive)
    program.run("backup verify backup")
    [name] = [manifest.name for manifest in Path("backup/backups").iterdir()]
    assert name in program.run("backup list backup")
    # Valkey has no vector sets.
    target = "redis" if "vectorset" in Path("all.jsonl").read_text() else "valkey"
    program.run(f"export backup dump.rdb --skip-stream-extras --for {target}")
    check_undo(program)
    restore("at-time", "until-a-time", "--to", Path("time").read_text()).kill()
    node = restore("all", "everything")
    # The directory takes new backups, which do not harm the old one.
    program.run(f"backup backup --connect {node.address()}")
    restore("at-backup", "old-backup", "--at", name).kill()
    program.run(f"backup remove backup {name}")
    restore("all", "new-backup")


def check_encrypted_backup(program, release):
    program.variables["DSTORE_BACKUP_KEY_FILE"] = "key"
    check_backup(program, release, "encrypted-backup.tar.xz")
    assert "encrypted" in Path("backup/FORMAT").read_text()
