"""Checks `dstore undo` with values that a node with `--value-bytes-max 1MiB` does not take in one command."""

import json
import random

from data import FAR_MS, assert_equal, run, state
from scenario import client, do, kill_undo, mistake, program, run_cases, undo_counts

chance = random.Random(1)


def values_beyond_a_log_entry_appear_at_once() -> None:
    run(client, (("RPUSH", "list", f"{number:03}" * 20_000) for number in range(100)))
    do(f"PEXPIREAT list {FAR_MS}")
    before, to = state(client, "list"), mistake("DEL list")
    kill_undo(to, "--match list", b"\r\n$60000\r\n020", 0)
    assert do("EXISTS list") == 0
    assert undo_counts(to, "--match list") == {"brought": 1}
    assert_equal(state(client, "list"), before)
    assert not client.keys("dstore:*")


def values_that_cannot_be_renamed_are_written_in_place_exactly_once() -> None:
    # A node at feature level 20 refuses a RENAME of more than 2 GiB. The proxy has this one refuse every RENAME.
    refusal = b"return redis.error_reply('ERR a command or transaction that writes may not read so much')"
    program.rewrite = b"*3\r\n$8\r\nRENAMENX", b"*5\r\n$4\r\nEVAL\r\n$%d\r\n%b\r\n$1\r\n0" % (len(refusal), refusal)
    do("DEL list")
    run(client, (("RPUSH", "list", f"{number:03}" * 20_000) for number in range(100)))
    do(f"PEXPIREAT list {FAR_MS}")
    before, to = state(client, "list"), mistake("DEL list")
    kill_undo(to, "--match list", b"RPUSH\r\n$4\r\nlist\r\n$60000\r\n020", 0)
    assert 0 < do("LLEN list") < 100
    loses_reply = program.proxy(b"RPUSH\r\n$4\r\nlist\r\n$60000\r\n060", None)
    assert undo_counts(to, f"--match list --connect {loses_reply}") == {"brought": 1}
    assert_equal(state(client, "list"), before)
    assert not client.keys("dstore:*")


def large_groups_and_documents_come_back() -> None:
    do("XGROUP CREATE k:stream group 0 MKSTREAM", "JSON.SET k:json $ {}")
    for number in range(1, 25):
        client.xadd("k:stream", {"n": number}, number)
        client.xreadgroup("group", chance.randbytes(50_000), {"k:stream": ">"})
    rows = [{"n": number, "text": "t" * 500, "none": None} for number in range(1300)]
    document = {'a "name"\n\\': [1.5, rows, "end"], "é": {"": []}}
    client.execute_command("JSON.SET", "k:json", "$", json.dumps(document))
    before, to = state(client, "k:*"), mistake("DEL k:stream k:json")
    assert undo_counts(to, "--match k:*") == {"brought": 2}
    assert_equal(state(client, "k:*"), before)


def a_large_array_comes_back_with_its_cursor() -> None:
    run(client, (("ARSET", "array", number**7, f"{number:03}" * 10_000, number) for number in range(2, 200)))
    do("ARSET array 18446744073709551614 last", "ARSEEK array 77", f"PEXPIREAT array {FAR_MS}")
    before, to = state(client, "array"), mistake("DEL array")
    assert undo_counts(to, "--match array") == {"brought": 1}
    assert_equal(state(client, "array"), before)
    assert undo_counts(to, "--match array --overwrite") == {"already": 1}
    do("ARSEEK array 0")
    assert undo_counts(to, "--match array --overwrite") == {"set back": 1}
    assert_equal(state(client, "array"), before)


def either_series_of_a_rule_comes_back_with_that_rule() -> None:
    do("TS.CREATE load LABELS kind cpu", "TS.CREATE counts", "TS.CREATERULE load counts AGGREGATION count 100000")
    for start in range(0, 150_000, 5_000):
        client.execute_command(
            "TS.MADD", *(word for at in range(start, start + 5_000) for word in ("load", at, chance.random()))
        )
    for key in ("load", "counts"):
        assert undo_counts(mistake(f"DEL {key}"), f"--match {key}") == {"brought": 1}
    do("TS.ADD load 200000 1")
    assert_equal({at: float(count) for at, count in do("TS.RANGE counts - +")}, {0: 100_000, 100_000: 50_000})
    assert [float(row[1]) for row in do("TS.RANGE load - + AGGREGATION count 1000000")] == [150_001]
    assert list(do("TS.QUERYINDEX kind=cpu")) == [b"load"]


def a_series_whose_payload_is_far_larger_than_its_records_comes_back() -> None:
    do("TS.CREATE plain ENCODING UNCOMPRESSED")
    for start in range(0, 100_000, 5_000):
        client.execute_command("TS.MADD", *(word for at in range(start, start + 5_000) for word in ("plain", at, 1)))
    before, to = do("DUMP plain"), mistake("DEL plain")
    assert undo_counts(to, "--match plain") == {"brought": 1} and do("DUMP plain") == before
    assert undo_counts(to, "--match plain --overwrite") == {"already": 1}


run_cases(
    values_beyond_a_log_entry_appear_at_once,
    values_that_cannot_be_renamed_are_written_in_place_exactly_once,
    large_groups_and_documents_come_back,
    a_large_array_comes_back_with_its_cursor,
    either_series_of_a_rule_comes_back_with_that_rule,
    a_series_whose_payload_is_far_larger_than_its_records_comes_back,
)
