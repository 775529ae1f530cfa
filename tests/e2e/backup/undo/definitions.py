"""Checks that `dstore undo` brings back what is not a key, and that the tools find the archive by themselves."""

import socket
import threading

from data import now, run
from scenario import client, do, events, mistake, paste, program, run_cases, undo


def load_library(result: int) -> None:
    client.function_load(f"#!lua name=tools\nredis.register_function('f', function() return {result} end)", True)


def libraries_and_users_are_listed_and_come_back() -> None:
    since = now()
    load_library(0)
    load_library(1)
    do("ACL SETUSER ann on >secret ~a:* &news +@read -get", "SET key 1")
    client.execute_command("ACL", "SETUSER", "ann", "(~b:* +set)")
    do("CONFIG SET acl-pubsub-default allchannels")
    user, to = do("ACL GETUSER ann"), now()
    do("FUNCTION FLUSH")
    mistake("ACL DELUSER ann", "DEL key")
    listed = events(since)
    assert [what for what, _ in listed] == ['removed: library "tools"', 'removed: user "ann"']
    for _, command in listed:
        paste(command)
    assert do("FCALL f 0") == 1 and do("ACL GETUSER ann") == user and not client.exists("key")

    do("FUNCTION FLUSH", "ACL DELUSER ann")
    assert "--definition user:ann" in undo(to, code=1)
    assert do("FCALL f 0") == 1 and do("ACL GETUSER ann") is None and client.exists("key")

    load_library(2)
    do("ACL SETUSER ann off", "CONFIG SET acl-pubsub-default resetchannels notify-keyspace-events KEA")
    flags = "--definition user:ann --definition library:tools"
    flags += " --definition setting:acl-pubsub-default --definition setting:notify-keyspace-events"
    assert undo(to, flags, code=1).count("is NOT set back") == 2 and do("FCALL f 0") == 2
    assert do("CONFIG GET acl-pubsub-default")[1] == b"allchannels" and not do("CONFIG GET notify-keyspace-events")[1]
    after = mistake("ACL SETUSER ann resetpass")
    assert "changed or deleted after" in undo(to, f"{flags} --overwrite --keep-after '{after}'", code=1)
    assert do("FCALL f 0") == 1 and do("ACL GETUSER ann")[1] == [b"off"]
    undo(to, "--definition user:ann --overwrite")
    assert do("ACL GETUSER ann") == [b"flags", [b"on", b"sanitize-payload"], *user[2:]]
    assert 'had no user "bob"' in undo(to, "--definition user:bob", code=1)


def an_index_comes_back_with_its_documents_aliases_and_synonyms() -> None:
    do("FT.CREATE few PREFIX 1 few: SCHEMA text TEXT", "HSET few:1 text a", "HSET few:2 text b")
    [(what, command)] = events(mistake("FT.DROPINDEX few DD"))
    assert what == 'removed: index "few", 2 keys with the prefix "few:"'
    paste(command)
    assert do("FT.SEARCH few * LIMIT 0 0") == [2]

    create = "FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT"
    do(create, "FT.ALIASADD current docs", "FT.SYNUPDATE docs group car auto", "FT.DICTADD terms one two")
    run(client, (("HSET", f"doc:{number}", "text", "car") for number in range(120)))
    [(what, command), _] = sorted(events(mistake("FT.DROPINDEX docs DD")))
    assert what.startswith('120 keys with the prefix "doc:"')
    paste(command)
    assert do("FT.SEARCH current auto LIMIT 0 0") == [120]

    [(_, command)] = events(mistake("FLUSHALL", create, "FT.DICTADD terms three"))
    paste(command)
    assert do("FT.SEARCH current auto LIMIT 0 0") == [120] and do("FT.DICTDUMP terms") == [b"one", b"three", b"two"]

    undo(mistake("FT.SYNUPDATE docs group bus"), "--definition index:docs --overwrite")
    assert do("FT.SEARCH current auto LIMIT 0 0") == [120] and do("FT.SEARCH current bus LIMIT 0 0") == [0]


def node_with_backups_in(place: str) -> str:
    """The address of a mock that answers one INFO."""
    listener, text = socket.create_server(("127.0.0.1", 0)), f"# Persistence\r\ndstore_backup_to:{place}\r\n"

    def answer() -> None:
        with listener.accept()[0] as connection:
            connection.recv(1024)
            connection.sendall(f"${len(text)}\r\n{text}\r\n".encode())

    threading.Thread(target=answer, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


def the_cluster_names_the_place() -> None:
    assert "FLUSHALL removed" in program.run("backup", "events", "--connect", node_with_backups_in("backup"))
    assert "flushed" in program.run("backup", "history", "key", "--connect", node_with_backups_in("backup"))
    assert "cannot read" in program.run("backup", "events", "--connect", node_with_backups_in("elsewhere"), code=1)
    assert "no setting backup_to" in program.run("undo", "--to", now(), code=1)


run_cases(
    libraries_and_users_are_listed_and_come_back,
    an_index_comes_back_with_its_documents_aliases_and_synonyms,
    the_cluster_names_the_place,
)
