"""Checks `dstore undo` case by case, against an empty node with `--value-bytes-max 1MiB`: cases.py PROGRAM ADDRESS."""

import sys
import threading
import time
from pathlib import Path

from data import FAR_MS, Command, Program, assert_equal, connect, counts, every_type, now, run, state, until

program = Program(*sys.argv[1:3])
client, proxy = connect(program.address), program.proxy


def do(*lines: str) -> None:
    run(client, (tuple(line.split()) for line in lines))


def words(to: str, flags: str, address: str = program.address) -> list[str]:
    return ["undo", "backup", "--to", to, "--connect", address, "--work-dir", "work", *flags.split()]


def undo(to: str, flags: str = "", address: str = program.address, code: int = 0) -> dict[str, int]:
    output = program.run(*words(to, flags, address), code=code)
    print(output)
    return counts(output)


def mistake(*lines: str) -> str:
    """Returns a time just before it."""
    before = now()
    do(*lines)
    program.wait_for_archive()
    return before


def large(key: str) -> list[Command]:
    return [("RPUSH", key, f"{number}" * 100_000) for number in range(7)]


def every_type_and_database_comes_back_after_a_flush() -> None:
    clients = [connect(program.address, db) for db in range(4)]
    run(client, [*every_type("large:", 60, 10_000), ("MSET", b"\0\xff", "", "", "no name")])
    # It is larger than a log entry.
    run(client, (("HSET", "huge", number, "h" * 200_000) for number in range(50)))
    do("COPY old:set copied DB 1", "SWAPDB 1 2", "MOVE old:list 3", "RENAME old:hash renamed", "COPY old:set gone DB 1")
    clients[1].flushdb()
    do("FT.CREATE index PREFIX 1 renamed SCHEMA 1 TEXT", "FT.ALIASADD alias index", "FT.DICTADD terms one")
    before = [state(each) for each in clients]
    total, to = sum(map(len, before)), mistake("FLUSHALL")
    listed = program.run(*words(to, "--dry-run"))
    assert counts(listed) == {"brought": total} and 'add db0 "\\x00\\xff"' in listed and not state(client), listed
    assert undo(to, "--db 3") == {"brought": 1}
    assert 'index "index" is missing' in program.run(*words(to, "--match ren?med"), code=1)
    assert undo(to) == {"brought": total - 2, "already": 2}
    assert undo(to, "--overwrite --remove-newer") == {"already": total}
    for each, expected in zip(clients, before, strict=True):
        assert_equal(state(each), expected)
    assert run(client, [("FT.SEARCH", "alias", "*", "NOCONTENT"), ("FT.DICTDUMP", "terms")]) == [
        [1, b"renamed"],
        [b"one"],
    ]
    do("XACK large:stream group 1-1", "HPERSIST large:hash FIELDS 1 2", "VREM large:vectors 1", "PERSIST large:json")
    now()
    assert undo(to, "--match large:* --overwrite") == {"set back": 4, "already": 5}
    assert_equal(state(client), before[0])


def changed_and_newer_keys_need_their_flags() -> None:
    do("HSET a:hash f 1 g 2", "MSET a:same 1 a:deadline 1 a:late 1 a:deleted 1")
    before = state(client, "a:*")
    to = mistake("DEL a:hash", "HSET a:hash g 3", f"PEXPIREAT a:deadline {FAR_MS}", "MSET a:new 1 a; 1")
    after = mistake("MSET a:late 2 a:later 2", "DEL a:deleted")
    output = program.run(*words(to, "--match a:*"), "--keep-after", after, code=1)
    assert counts(output) == {"already": 1, "another value": 2, "meanwhile": 2} and '"a:hash"' in output, output
    output = program.run(*words(to, "--match a:* --overwrite --remove-newer"), "--keep-after", after)
    assert counts(output) == {"already": 1, "set back": 2, "removed": 1, "meanwhile": 3}, output
    assert "only in the backup" in output
    assert undo(to, "--match a:* --overwrite --remove-newer") == {
        "brought": 1,
        "set back": 1,
        "removed": 1,
        "already": 3,
    }
    assert_equal(state(client, "a:*"), before)
    assert client.exists("a;")


def what_has_expired_since_stays_away() -> None:
    for lifetime in 0.5, 5, 50:
        ms = int((time.time() + lifetime) * 1000)
        do(
            f"SET b:key 1 PXAT {ms}",
            "HSET b:some g 1",
            *(f"HSETEX b:{it} PXAT {ms} FIELDS 1 f 1" for it in ("all", "some")),
        )
        to = now()
        if time.time() * 1000 < ms:
            break
    mistake("DEL b:key b:all b:some")
    until("the deadline has passed", lambda: time.time() * 1000 > ms + 1)
    assert undo(to, "--match b:* --dry-run") == undo(to, "--match b:*") == {"brought": 1, "deadlines": 2}
    assert (client.keys("b:*"), client.hkeys("b:some")) == ([b"b:some"], [b"g"])


def writes_meanwhile_win_and_lost_replies_are_counted_once() -> None:
    run(client, [("MSET", "c:1", "old", "c:2", "old"), *large("c:large")])
    before, to, flags = state(client, "c:*"), mistake(), "--overwrite --remove-newer --db 0 --match "
    for pattern, wrong, trigger, meanwhile, others in [
        ("c:?", "DEL c:1 c:2", b"RESTORE", "SET c:1 new", {"brought": 1}),
        ("c:?", "MSET c:1 x c:2 x", b"KV.VERSION", "SET c:1 new", {"set back": 1}),
        ("c:?", "MSET c:1 x c:2 x", b"WATCH", "SET c:1 new", {"set back": 1}),
        ("c:?", "MSET c:1 x c:2 x", b"EXEC", "SET c:1 new", {"set back": 1}),
        ("c:?", "MSET c:1 x c:2 x", b"EXEC", "DEL c:1", {"set back": 1}),
        ("c:[34]", "MSET c:3 x c:4 x", b"EXEC", "SET c:3 new", {"removed": 1}),
        ("c:large", "DEL c:large", b"RENAMENX", "SET c:large new", {}),
        ("c:large", "SET c:large x", b"RENAME", "DEL c:large", {}),
    ]:
        do(wrong)
        address = proxy(trigger, lambda meanwhile=meanwhile: (now(), do(meanwhile)))
        # A newer key that stays has no old value to lack.
        code = 0 if "removed" in others else 1
        assert undo(to, flags + pattern, address, code) == {"meanwhile": 1, **others}, (wrong, trigger)
        assert client.get(meanwhile.split()[1]) == (b"new" if "SET" in meanwhile else None)
    for pattern, wrong, address, expected in [
        ("c:[12]", "DEL c:1 c:2", proxy(b"RESTORE", None), {"brought": 2}),
        ("c:[12]", "MSET c:1 x c:2 x", proxy(b"EXEC", None), {"set back": 2}),
        ("c:3", "SET c:3 x", proxy(b"EXEC", None), {"removed": 1}),
        ("c:large", "DEL c:large", proxy(b"EXEC", None, 1), {"brought": 1}),
        ("c:large", "DEL c:large", proxy(b"RENAMENX", None), {"brought": 1}),
        ("c:large", "DEL c:large", proxy(b"EXEC", lambda: client.delete(*client.keys("dstore:*")), 1), {"brought": 1}),
    ]:
        do(wrong)
        assert undo(to, flags + pattern, address) == expected, (pattern, wrong)
        assert_equal(state(client, "c:[12]"), {key: before[key] for key in (b"c:1", b"c:2")})
        assert pattern != "c:large" or state(client, "c:*") == before
    assert not client.keys("dstore:*")


def a_second_run_cleans_up_and_keeps_the_writes_since_the_first() -> None:
    run(client, [*large("d:large"), ("MSET", "d:written", "old", "d:deleted", "old")])
    before, to, flags = state(client, "d:large"), mistake("DEL d:large"), "--match d:* --overwrite"
    child = program.start(*words(to, flags + " --connections 1", proxy(b"EXEC", lambda: child.kill(), 1)))
    assert child.wait() == -9 and not client.exists("d:large") and any(Path("work").glob("*/*/data"))
    assert client.ttl(*client.keys("dstore:undo:*")) > 0
    mistake("SET d:written new", "DEL d:deleted")
    assert undo(to, flags, code=1) == {"brought": 1, "meanwhile": 2}
    assert_equal(state(client, "d:large"), before)
    assert not client.keys("dstore:*") and not any(Path("work").glob("*/*"))


def a_large_transaction_is_whole_at_any_time() -> None:
    run(client, (("RPUSH", "a:moved", f"{number:03}" * 20_000) for number in range(60)))
    [before], times = state(client, "a:moved").values(), [now()]
    renaming = threading.Thread(target=do, args=["RENAME a:moved z:moved"])
    renaming.start()
    while renaming.is_alive():
        times.append(now())
    mistake()
    for to in [*times[1 :: len(times) // 3 + 1], times[-1]]:
        do("DEL a:moved z:moved")
        assert undo(to, "--match ?:moved") == {"brought": 1}
        assert list(state(client, "?:moved").values()) == [before]


def an_archived_deletion_wins_in_the_first_run() -> None:
    do("MSET f:1 old f:2 old")
    to = mistake("DEL f:1")
    address = proxy(b"databases", lambda: mistake("DEL f:2"))
    assert undo(to, "--match f:*", address, code=1) == {"brought": 1, "meanwhile": 1}


def eviction_needs_consent() -> None:
    do("SET g old")
    to = mistake("DEL g", "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru")
    output = program.run(*words(to, "--match g"), "--keep-after", after := now(), code=1)
    assert "--allow-eviction" in output and f"add --keep-after '{after}'" in output and not client.exists("g")
    output = program.run(*words(to, "--match g --allow-eviction"))
    assert counts(output) == {"brought": 1} and f"after {after}" not in output, output
    client.config_set("maxmemory-db", "0 0 noeviction")
    assert undo(to, "--match g") == {"already": 1}


def changes_without_a_version_are_kept_also_behind_a_gap() -> None:
    do("FLUSHALL", "MSET lost 1 deleted 1", "XADD stream 1 a b", "FT.CREATE dropped SCHEMA a TEXT")
    with program.following():
        to, after = mistake("DEL lost"), now()
    do("SET gap 1")
    # Without the earlier backups, the archive does not resume.
    hidden = Path("backup/backups").rename("hidden")
    with program.following():
        for manifest in hidden.iterdir():
            manifest.rename(Path("backup/backups", manifest.name))
        mistake("DEL deleted", "XGROUP CREATE stream new 0", "FT.DROPINDEX dropped")
    command = [*words(to, "--overwrite --allow-unarchived"), "--keep-after", after]
    assert "has a gap" in program.run(*command, code=1) and not client.exists("lost")
    output = program.run(*command, "--allow-gap", "--skip-changed")
    assert counts(output) == {"brought": 1, "meanwhile": 2} and "has a gap" in output and "index" not in output, output


def refusals_are_explained() -> None:
    run(client, [("SET", "e:small", 1), *large("e:large")])
    to, address = mistake("DEL e:small", "RENAME e:large e:copy"), f"redis://tenant:secret@{program.address}"
    do("ACL SETUSER tenant on >secret ~e:* +@read +@write +@transaction +@connection +info +time")
    assert undo(to, "--match e:* --remove-newer", address, code=1) == {"brought": 1, "FAILED": 1}
    for line, text in [
        (words("2001-01-01", ""), "from before 2001-01-01"),
        (words("2201-01-01", ""), "is not archived"),
        (words(to, "", address.replace("secret", "wrong")), "WRONGPASS"),
        (words(to, "", address), "NOPERM"),
    ]:
        assert text in (output := program.run(*line, code=1)), output
    do("ACL SETUSER tenant ~dstore:undo:*")
    assert undo(to, "--match e:* --remove-newer", address) == {"brought": 1, "already": 1, "removed": 1}
    assert "No such key" in program.run(*words(to, "--match nothing"), code=1)


run(client, every_type("old:", 5))
with program.following():
    every_type_and_database_comes_back_after_a_flush()
    # The other cases need not replay the large values.
    do("FLUSHALL")
    program.run("backup", "backup", "--connect", program.address)
    changed_and_newer_keys_need_their_flags()
    what_has_expired_since_stays_away()
    writes_meanwhile_win_and_lost_replies_are_counted_once()
    a_second_run_cleans_up_and_keeps_the_writes_since_the_first()
    refusals_are_explained()
    a_large_transaction_is_whole_at_any_time()
    an_archived_deletion_wins_in_the_first_run()
    eviction_needs_consent()
changes_without_a_version_are_kept_also_behind_a_gap()
