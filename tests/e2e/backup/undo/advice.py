"""Undoes mistakes at once, with only the printed commands. The node has `backup_to`, and is otherwise idle."""

import re
import subprocess

from data import FAR_MS, now, run, until
from scenario import client, do, paste, program


def advice(*words: str) -> tuple[str, list[str]]:
    """The output of `dstore backup`, and the commands in it."""
    output = program.run("backup", *words)
    print(output)
    return output, re.findall(r"^  dstore .*", output, re.MULTILINE)


def nothing_is_too_early() -> None:
    do("SET key 1", "FLUSHALL")
    [command] = advice("events", "--since", "5m")[1]
    paste(command)
    to = now()
    assert do("GETDEL key") == b"1"
    program.run("undo", "--to", to)
    assert do("GET key") == b"1" and "complete and undamaged" in program.run("backup", "verify")
    assert "with its offset" in program.run("undo", "--to", "2201-01-01", code=1)


def a_later_flush_stays_unless_it_is_named_as_a_mistake_too() -> None:
    since = now()
    # These share a log entry, whose count of keys is that from after the flush.
    do("MSET lost 1 other 1", "FLUSHDB")
    do("SET newer 1")
    do("FLUSHDB")
    command = advice("events", "--since", since)[1][0]
    output = paste(command, code=1)
    assert do("DBSIZE") == 0
    after = re.search(r"mistake too, give (--keep-after '.*')", output)[1]
    paste(re.sub(r"--keep-after '.*?'", after, command))
    assert do("MGET lost other newer") == [b"1", b"1", None]
    do("DEL lost other")


def the_history_finds_the_mistake_among_later_writes() -> None:
    run(client, (("XADD", "jobs", "*", "n", number) for number in range(50)))
    for line in "XGROUP CREATE jobs g 0", "XTRIM jobs MAXLEN 30", "XADD jobs * n a", "XGROUP DESTROY jobs g":
        do(line)
    do("XTRIM jobs MAXLEN 5")
    do("XADD jobs * n b")
    paste(advice("history", "jobs")[1][0])
    assert do("XLEN jobs") == 52 and len(do("XINFO GROUPS jobs")) == 1


def a_wrong_deadline_is_named_and_its_key_comes_back() -> None:
    do("SADD set a b", "SET other 1", f"PEXPIREAT other {FAR_MS}")
    to = now()
    do(f"PEXPIREAT set {FAR_MS}")
    assert re.search(r'WILL EXPIRE.*: 1\n +db0 "set"', program.run("undo", "--to", to, "--merge", code=1))

    do("MULTI", "PEXPIRE set 100", "SADD set c", "EXEC")
    until("the key is removed", lambda: "expired" in advice("history", "set")[0])
    [command] = advice("history", "set")[1]
    assert "1 left alone" in paste(command.replace("--persist-expired", ""))
    paste(command.replace("--match set", ""))
    assert sorted(do("SMEMBERS set")) == [b"a", b"b", b"c"] and do("TTL set") == -1
    assert do("PEXPIRETIME other") == FAR_MS


def a_swap_is_told_from_a_deletion() -> None:
    since = now()
    client.mset({f"{prefix}:{number}": 1 for prefix in "ab" for number in range(100)})
    client.delete(*client.keys("a:*"))
    do("SWAPDB 0 2")
    output, _ = advice("events", "--since", since)
    swaps = [line for line in output.splitlines() if "send SWAPDB 0 2" in line]
    assert 'prefix "a:"' in output and len(swaps) == 1 and 'prefix "b:"' in swaps[0]


def the_password_may_come_from_a_pipe() -> None:
    do("ACL SETUSER ann on >secret ~* +@all")
    to = now()
    do("SET key 2")
    words = [program.path, "undo", "--to", to, "--overwrite", "--user", "ann", "--password-file", "/dev/stdin"]
    subprocess.run(words, input=b"secret", check=True)


until("there is a backup", lambda: re.search(rb"dstore_backup_last_ms:[1-9]", do("INFO persistence")))
nothing_is_too_early()
a_later_flush_stays_unless_it_is_named_as_a_mistake_too()
the_history_finds_the_mistake_among_later_writes()
a_wrong_deadline_is_named_and_its_key_comes_back()
a_swap_is_told_from_a_deletion()
the_password_may_come_from_a_pipe()
