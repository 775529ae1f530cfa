"""Checks `dstore undo --merge` and `--into-db`."""

import math
import re
import threading
from itertools import count

import redis
from data import FAR_MS, assert_equal, connect, every_type, now, run, state, until
from scenario import client, counts, do, events, kill_undo, mistake, paste, program, run_cases, undo, undo_counts


def next_step(output: str) -> str:
    [command] = re.findall(r"^  dstore undo .*", output, re.MULTILINE)
    return command


def the_next_step_returns_what_an_application_has_written_over() -> None:
    run(client, (each for n in range(1000) for each in [("XADD", "jobs", "*", "n", n), ("HSET", "hash", n, "old")]))
    do("XGROUP CREATE jobs workers 0", "XREADGROUP GROUP workers ann COUNT 3 STREAMS jobs >")
    do(f"HPEXPIREAT hash {FAR_MS} FIELDS 1 7", "ZADD zset 1 a 2 b", "SET counter 50", "RPUSH list a b", "SADD set a")
    before, entries = state(client), do("XRANGE jobs - +")
    groups = do("XINFO STREAM jobs FULL")[-1]
    to = mistake(
        *("FLUSHALL", "XADD jobs * n new", "HSET hash new new 5 newer", "ZADD zset 9 a"),
        *("INCR counter", "RPUSH list c", "SET set of-another-type"),
    )
    assert undo_counts(to, "--merge --dry-run", code=1) == {"merged": 3, "another value": 3} and do("HLEN hash") == 2
    output = undo(to, code=1)
    assert counts(output) == {"another value": 6}
    assert counts(paste(next_step(output))) == {"merged": 3, "copied": 3}

    assert do("XLEN jobs") == 1001 and do("XRANGE jobs - + COUNT 1000") == entries
    groups[0][groups[0].index(b"lag") + 1] += 1
    assert do("XINFO STREAM jobs FULL")[-1] == groups
    assert do("HLEN hash") == 1001 and do("HMGET hash 4 5 new") == [b"old", b"newer", b"new"]
    assert do("HPEXPIRETIME hash FIELDS 2 7 8") == [FAR_MS, -1]
    assert do("ZRANGE zset 0 -1 WITHSCORES") == [b"b", b"2", b"a", b"9"]
    assert do("MGET counter set") == [b"1", b"of-another-type"] and do("LRANGE list 0 -1") == [b"c"]
    assert_equal(state(connect(program.address, 15)), {key: before[key] for key in (b"counter", b"list", b"set")})


def a_flush_under_a_writing_application_loses_nothing() -> None:
    do("FLUSHALL")
    acknowledged: list[bytes] = []
    has_ended = threading.Event()

    def write(own: redis.Redis, writer: int) -> None:
        for number in count():
            name = b"%d:%d" % (writer, number)
            commands = [("XADD", "jobs", "*", "n", name), ("HSET", "hash", name, 1), ("SADD", "set", name)]
            run(own, [*commands, ("ZADD", "zset", number, name)])
            acknowledged.append(name)
            if has_ended.wait(0.01):
                return

    since = now()
    writers = [threading.Thread(target=write, args=(connect(program.address), n), daemon=True) for n in range(3)]
    for writer in writers:
        writer.start()
    until("the keys are large", lambda: len(acknowledged) > 300)
    # These commands share a log entry, and the two entries of the stream may get the same id.
    mistake("XADD jobs * n before", "SADD set before", "FLUSHALL", "XADD jobs * n after")
    [(_, command)] = events(since)
    assert counts(paste(command)) == {"merged": 4} and all(writer.is_alive() for writer in writers)
    has_ended.set()
    for writer in writers:
        writer.join()
    assert sorted(fields[1] for _, fields in do("XRANGE jobs - +")) == sorted([*acknowledged, b"after", b"before"])
    assert sorted(do("SMEMBERS set")) == sorted([*acknowledged, b"before"])
    assert sorted(do("HKEYS hash")) == sorted(do("ZRANGE zset 0 -1")) == sorted(acknowledged)


def what_the_application_has_removed_stays_away() -> None:
    run(client, (("SADD", "r:large", f"{number:0100}") for number in range(3000)))
    do("SADD r:set a b c", "SADD r:emptied a b", f"PEXPIREAT r:emptied {FAR_MS}", "SADD r:unharmed a b")
    do("XADD r:jobs * n 1", "XADD r:jobs * n 2", "XADD r:jobs * n 3", "XGROUP CREATE r:jobs g 0")
    do("XREADGROUP GROUP g ann COUNT 2 STREAMS r:jobs >")
    to = mistake("DEL r:large r:set r:emptied r:jobs")
    for line in "SADD r:set a x", "SREM r:set a", "SADD r:emptied a", "SREM r:emptied a", "SREM r:unharmed a":
        do(line)
    do("SADD r:large new", "XGROUP CREATE r:jobs g $ MKSTREAM", "XADD r:jobs * n 4")
    mistake("XREADGROUP GROUP g bob NOACK STREAMS r:jobs >")

    flags = "--match r:* --merge=recreated"
    kill_undo(to, flags, b"EXISTS\r\n$7\r\nr:large", 1)
    assert 1 < do("SCARD r:large") < 3001
    pending = do("XPENDING r:jobs g - + 9")
    assert [row[1] for row in pending] == [b"ann", b"ann", b""]
    removed = [member for member in do("SRANDMEMBER r:large 3") if member != b"new"]
    client.srem("r:large", *removed)
    client.xack("r:jobs", "g", pending[0][0])
    client.xdel("r:jobs", pending[1][0])

    assert undo_counts(to, flags, code=1) == {"merged": 4, "another value": 1}
    assert do("SCARD r:large") == 3001 - len(removed) and not any(client.smismember("r:large", removed))
    assert [row[0] for row in do("XPENDING r:jobs g - + 9")] == [row[0] for row in pending[1:]]
    assert do("XLEN r:jobs") == 3 and sorted(do("SMEMBERS r:set")) == [b"b", b"c", b"x"]
    assert do("SMEMBERS r:emptied") == do("SMEMBERS r:unharmed") == [b"b"] and do("PEXPIRETIME r:emptied") == FAR_MS


def removed_members_come_back_until_the_mistake_has_ended() -> None:
    run(client, (("HSET", "m:hash", number, 1) for number in range(300)))
    do("XADD m:jobs 1 n 1", "XADD m:jobs 2 n 2", "XGROUP CREATE m:jobs g 1", "XADD m:ids 5 n old", "SADD m:gone a")
    do(f"HSET m:whole 1 {'v' * 2000} 2 v 3 v")
    to = now()
    do("HDEL m:whole 2")
    do("HDEL m:hash 1 2", "XTRIM m:jobs MAXLEN 0", "XGROUP DESTROY m:jobs g", "DEL m:ids", "XADD m:ids 1 n new")
    after = mistake("HDEL m:hash 3", "HDEL m:whole 3", "DEL m:gone")
    output = undo(to, f"--match m:* --merge --keep-after '{after}'", code=1)
    assert counts(output) == {"merged": 3, "another value": 1, "meanwhile": 1}
    assert re.search("left out.*: 2$", output, re.MULTILINE) and "--into-db" in next_step(output)
    assert do("HMGET m:hash 1 2 3") == [b"1", b"1", None] and not client.exists("m:gone")
    assert do("HMGET m:whole 2 3") == [b"v", None]
    assert do("XLEN m:jobs") == 2 and do("XREADGROUP GROUP g ann STREAMS m:jobs >")[0][1] == [[b"2-0", [b"n", b"2"]]]
    assert do("XADD m:ids 2 n newer") == b"2-0" and do("XLEN m:ids") == 2


def samples(key: str, *options: str | int) -> dict[int, float]:
    return {at: float(value) for at, value in client.execute_command("TS.RANGE", key, "-", "+", *options)}


def a_series_that_a_writer_has_created_again_gets_its_history_and_rules() -> None:
    do("TS.CREATE s:load LABELS kind cpu", "TS.CREATE z:sums", "TS.CREATERULE s:load z:sums AGGREGATION sum 1000")
    for start in range(0, 20_500, 500):
        client.execute_command("TS.MADD", *(word for at in range(start, start + 500) for word in ("s:load", at, at)))
    to = mistake("DEL s:load z:sums")
    do("TS.ADD s:load 7 -1", "TS.ADD s:load 8 -1", "TS.ADD s:load 20700 1", "TS.ADD s:load 22000 2")
    mistake("TS.ADD s:load 23000 3", "TS.DEL s:load 8 8")
    output = undo(to, "--match [sz]:* --merge")
    assert counts(output) == {"merged": 1, "brought": 1} and re.search("left out.*: 1$", output, re.MULTILINE)
    do("TS.ADD s:load 24000 4")
    old = {at: float(at) for at in range(20_500) if at != 8}
    assert_equal(samples("s:load"), old | {7: -1.0, 20_700: 1.0, 22_000: 2.0, 23_000: 3.0, 24_000: 4.0})
    # The first bucket keeps its old value.
    assert_equal(samples("z:sums", "LATEST"), samples("s:load", "AGGREGATION", "sum", 1000) | {0: 499_500.0})
    assert list(do("TS.QUERYINDEX kind=cpu")) == [b"s:load"]


def deleted_samples_come_back_and_deleted_labels_do_not() -> None:
    do("TS.CREATE d:load LABELS kind disk", "TS.CREATE d:sums", "TS.CREATERULE d:load d:sums AGGREGATION sum 100")
    run(client, (("TS.ADD", "d:load", at, at) for at in range(2000)))
    to = mistake("TS.DEL d:load 150 1249")
    after = mistake("TS.ALTER d:load LABELS", "TS.DEL d:load 1300 1599")
    assert undo_counts(to, f"--match d:* --merge --keep-after '{after}'") == {"merged": 2}
    assert_equal(samples("d:load"), {at: float(at) for at in (*range(1300), *range(1600, 2000))})
    assert_equal(samples("d:sums", "LATEST"), samples("d:load", "AGGREGATION", "sum", 100))
    assert not do("TS.QUERYINDEX kind=disk")


def a_rule_that_has_stayed_writes_the_buckets_that_it_has_missed() -> None:
    for prefix, wrong in (("e", "TS.DEL e:load 500 +"), ("f", "DEL f:sums")):
        load, sums = f"{prefix}:load", f"{prefix}:sums"
        do(f"TS.CREATE {load}", f"TS.CREATE {sums}", f"TS.CREATERULE {load} {sums} AGGREGATION sum 100")
        run(client, (("TS.ADD", load, at, at) for at in range(1000)))
        to = mistake(wrong)
        mistake(*(f"TS.ADD {load} {at} 1" for at in range(1000, 2000, 40)))
        undo(to, f"--match {prefix}:* --merge")
        assert len(samples(load)) == 1025
        assert_equal(samples(sums, "LATEST"), samples(load, "AGGREGATION", "sum", 100))


def a_killed_merge_of_a_series_is_finished_by_the_next_run() -> None:
    # The undo dies among the samples, or after them and before the rule has written its missed buckets.
    for prefix, trigger, skipped in (("k", b"EXISTS\r\n$6\r\nk:load", 1), ("l", b"KV.TSDUMP", 0)):
        load, sums = f"{prefix}:load", f"{prefix}:sums"
        do(f"TS.CREATE {load} LABELS run {prefix}", f"TS.CREATE {sums}")
        do(f"TS.CREATERULE {load} {sums} AGGREGATION max 700")
        old = {at: math.sin(at) for at in range(60_000)}
        for start in range(0, len(old), 500):
            client.execute_command(
                "TS.MADD", *(word for at in range(start, start + 500) for word in (load, at, old[at]))
            )
        to = mistake(f"DEL {load} {sums}")
        new = dict.fromkeys(range(60_000, 63_000, 100), 0.5)
        mistake(*(f"TS.ADD {load} {at} {value}" for at, value in new.items()))
        kill_undo(to, f"--match {prefix}:* --merge", trigger, skipped)
        assert not client.exists(sums) or 61_600 not in samples(sums)
        undo(to, f"--match {prefix}:* --merge")
        assert_equal(samples(load), old | new)
        assert_equal(samples(sums, "LATEST"), samples(load, "AGGREGATION", "max", 700))
        assert list(do(f"TS.QUERYINDEX run={prefix}")) == [load.encode()]


def the_history_finds_deleted_samples_and_the_undo_corrects_later_buckets() -> None:
    for load in "g:load", "twin":
        do(f"TS.CREATE {load}", f"TS.CREATE {load}:mean", f"TS.CREATERULE {load} {load}:mean AGGREGATION twa 1000")
        do(f"TS.MADD {load} 100 10 {load} 900 100")
    since = mistake("TS.DEL g:load - +")
    for load in "g:load", "twin":
        mistake(f"TS.MADD {load} 1500 0 {load} 2100 0 {load} 3100 0", f"TS.ALTER {load} RETENTION 9000")
    history = program.run("backup", "history", "backup", "g:load", "--since", since)
    assert "samples: from 2 to 0" in history and "both series" in history, history
    output = paste(re.findall(r"largest loss.*\n(.*)", history)[0], code=1)
    assert re.search(r"corrected: 3\n.*ANOTHER RETENTION.*: 1\n +db0 \"g:load\"", output), output
    assert samples("g:load:mean", "LATEST") == samples("twin:mean", "LATEST")


def another_database_gets_every_type_and_keeps_its_own_keys() -> None:
    run(client, [*every_type("t:", 5), ("COPY", "t:set", "t:set", "DB", 1), ("COPY", "t:list", "t:hash", "DB", 3)])
    before, to = state(client, "t:*"), mistake("DEL t:stream", "SET t:hash new")
    after = state(client, "t:*")
    assert "choose one with --db" in undo(to, "--match t:* --into-db 2", code=1)
    assert undo_counts(to, "--match t:* --db 0 --into-db 3", code=1) == {"copied": 8, "FAILED": 1}
    connect(program.address, 3).delete("t:hash")
    assert undo_counts(to, "--match t:* --db 0 --into-db 3") == {"copied": 9}
    assert_equal(state(connect(program.address, 3)), before)
    assert_equal(state(client, "t:*"), after)


run_cases(
    the_next_step_returns_what_an_application_has_written_over,
    a_flush_under_a_writing_application_loses_nothing,
    what_the_application_has_removed_stays_away,
    removed_members_come_back_until_the_mistake_has_ended,
    a_series_that_a_writer_has_created_again_gets_its_history_and_rules,
    deleted_samples_come_back_and_deleted_labels_do_not,
    a_rule_that_has_stayed_writes_the_buckets_that_it_has_missed,
    a_killed_merge_of_a_series_is_finished_by_the_next_run,
    the_history_finds_deleted_samples_and_the_undo_corrects_later_buckets,
    another_database_gets_every_type_and_keeps_its_own_keys,
)
