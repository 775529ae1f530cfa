"""A release's cluster with several ranges, killed amid transactions and a move: records it, and checks a program."""

import json
import re
import shutil
import signal
from pathlib import Path

import sample
import stored
from nodes import SECRET, Cluster, Process, until

HOST = "127.0.77.4"
NODES = [*stored.NODES, "node3"]
CUTS = ["flushed:l", "logged:", "logged:m"]
# Each transaction has a key in two ranges. The value of such a key is its name, by which it is found in a log.
COMMITTED = ["committed-in-first", "large-committed-in-second"]
ABORTED = ["large-aborted-in-second", "would-be-in-last"]
# A leader finishes a prepared transaction after an election timeout. The nodes must be killed before that.
UNHURRIED = "--election-timeout-ms 6000"


class Sharded(Cluster):
    """Three founders, and a fourth node that has joined. Only commands move their replicas."""

    def __init__(self, program):
        super().__init__(program, HOST)

    def launch(self, flags=""):
        self.launch_founders(flags)
        self.launch_fourth(flags)

    def launch_founders(self, flags=""):
        super().launch(f"--placement-paused {flags}")

    def launch_fourth(self, flags=""):
        self.nodes.append(self.node(3, f"--join {self.peer(0)} {SECRET} {flags}"))
        for node in self.nodes:
            node.connect()

    def command(self, line):
        return f"cluster {line} --connect {self.nodes[0].address()}"

    def run(self, line):
        return self.program.run(self.command(line))

    def ranges(self):
        return json.loads(self.run("ranges --json"))

    def replicas(self):
        return {each["start"]: sorted(each["replicas"]) for each in self.ranges()}

    def move(self, position, source, target):
        """The command that moves a replica of the range at this position."""
        return f"move {self.ranges()[position]['id']} --from {self.peer(source)} --to {self.peer(target)}"

    def steer_leaders(self, wanted):
        """Asks each range's leader to hand over to the wanted node. True if none had to."""
        ids = [node.wait_for("(node ").rstrip(")") for node in self.nodes]
        leaders = [each["leader"] for each in self.ranges()]
        for leader, node in zip(leaders, wanted, strict=True):
            if leader in ids and leader != ids[node]:
                address = self.nodes[ids.index(leader)].address()
                self.program.attempt(f"cluster transfer-leader --to {ids[node]} --connect {address}")
        return leaders == [ids[node] for node in wanted]

    def signal(self, number, *nodes):
        for node in nodes:
            self.nodes[node].child.send_signal(number)

    def kill(self):
        for node in self.nodes:
            node.kill()


def wait_until_logged(values, *nodes):
    def has_all(node):
        log = b"".join(path.read_bytes() for path in Path(NODES[node], "log").glob("*.log"))
        return all(value.encode() in log for value in values)

    until(f"nodes {nodes} have logged {values}", lambda: all(map(has_all, nodes)))


def write_and_archive(program, cluster):
    """Half of the data is flushed. The archive has the other half, with a split, a merge and transactions."""
    cluster.launch_founders()
    cluster.status()
    sample.write(cluster.followers()[0].connect(), "flushed")
    for cut in CUTS:
        cluster.run(f"split {cut}")
    cluster.run("placement --together flushed:doc:")
    # A node that joins after the first split gets no keys.
    cluster.launch_fourth()
    # Node 0 keeps the marker of a dropped replica.
    cluster.run(cluster.move(3, 0, 3))
    stored.transcribe(cluster.nodes[3].connect(), "at-backup")
    for node in cluster.nodes:
        node.stop()

    cluster.launch(UNHURRIED)
    cluster.status()
    archiver = Process(program, "archiver", f"backup backup --follow --connect {cluster.nodes[3].address()}")
    archiver.wait_for("archiving")
    client = cluster.nodes[3].connect()
    cluster.run("split logged:h")
    sample.write(client, "logged")
    cluster.run("merge logged:h")
    stored.note_time(client)
    stored.write_last(client)
    archiver.stop()


def begin_move(program, cluster):
    """The third range gets a learner at node 3, whose snapshot would take hours."""
    cluster.run("placement --move-bytes-per-second 1")
    Process(program, "mover", cluster.command(cluster.move(2, 2, 3)))
    until("the move has begun", lambda: cluster.ranges()[2]["learners"])


def prepare_transactions(cluster):
    """Leaves two transactions in doubt. Node 0 leads the first two ranges, and node 3 the last."""
    committing, aborting = (cluster.nodes[node].connect() for node in (0, 1))
    # The last range never hears of this one.
    cluster.signal(signal.SIGSTOP, 3)
    aborting.send("MSET", *sample.flat(zip(ABORTED, ABORTED, strict=True)))
    wait_until_logged(ABORTED[:1], 0, 1, 2)

    # All replicas log this one, so it is committed. But their leader never learns that.
    committing("MULTI")
    committing("MSET", *sample.flat(zip(COMMITTED, COMMITTED, strict=True)))
    # No sweep can run before Finish, so the new build gets the detached pages.
    committing("ZREMRANGEBYRANK flushed:large:zset 100 999")
    cluster.signal(signal.SIGSTOP, 1, 2)
    committing.send("EXEC")
    wait_until_logged(COMMITTED, 0)
    cluster.signal(signal.SIGSTOP, 0)
    cluster.signal(signal.SIGCONT, 1, 2)
    wait_until_logged(COMMITTED, 1, 2)


def assert_unfinished(program, directory):
    """The node's log ends with the three prepared parts, and with the learner of the move."""
    log = program.run(f"debug log {directory} --ops")
    # The last value of each record of a transaction: field 0x0c of a range.
    records = dict(re.findall(r'(?m)^ +put ("\\x01(?:\\x00){7}\\x0.\\x0c.*?") = (.*)', log))
    for key in (*COMMITTED, ABORTED[0]):
        assert any(key in record for record in records.values()), f"{directory} has not prepared {key}"
        assert f'put db0 "{key}"' not in log, f"{directory} has written {key}"
    members = [
        re.findall(r"voters .*", entries)[-1:] for entries in log.split("\nentries of ")[1:] if "(user)" in entries[:20]
    ]
    assert any("learners" in line for line in sample.flat(members)), f"{directory} has no learner"


def finish(cluster):
    """Waits until the transactions have ended, and lets the move end."""
    client = cluster.nodes[0].connect()
    found = until(
        "the locks are gone", lambda: isinstance(got := client.ask("MGET", *COMMITTED, *ABORTED), list) and got
    )
    assert found == [*COMMITTED, None, None], found
    until("the policy is back", lambda: json.loads(cluster.run("placement --json"))["move_bytes_per_second"] == 1)
    cluster.run("placement --move-bytes-per-second 0")
    until("the move has ended", lambda: all(each["state"] == "active" for each in cluster.ranges()))
    cluster.status()


def record(program, release):
    cluster = Sharded(program)
    write_and_archive(program, cluster)
    [manifest] = Path("backup/backups").iterdir()
    assert json.loads(manifest.read_text().splitlines()[0])["format"] == 3
    stored.pack(release / "sharded-backup.tar.xz", stored.BACKUP)
    until("the leaders are in place", lambda: cluster.steer_leaders([0, 0, 0, 3]))
    before = cluster.replicas()
    begin_move(program, cluster)
    # After a restart, the move may end before its leader has replayed the limit on its speed.
    assert cluster.ranges()[2]["state"] == "moving", cluster.ranges()
    prepare_transactions(cluster)
    cluster.kill()
    for directory in stored.NODES:
        assert_unfinished(program, directory)

    # The release itself continues on a copy, and gives the answers.
    for directory in NODES:
        shutil.copytree(directory, f"killed/{directory}")
    cluster.launch()
    finish(cluster)
    replicas = cluster.replicas()
    assert [start for start in replicas if replicas[start] != before[start]] == [CUTS[1]], (before, replicas)
    Path("replicas.json").write_text(json.dumps(replicas))
    client = stored.connect_when_swept(cluster.nodes[0])
    stored.transcribe(client, "finished", stored.lasting_questions(client))
    cluster.kill()
    for directory in NODES:
        shutil.rmtree(directory)
        Path("killed", directory).rename(directory)
    stored.pack(release / "sharded.tar.xz", [*NODES, "replicas.json", "finished.jsonl"])


def check(program, release):
    stored.unpack(release / "sharded.tar.xz")
    # One has dropped a replica, and the other is getting one.
    for directory in (NODES[0], NODES[3]):
        program.run(f"debug log {directory} --ops")
        program.run(f"debug data {directory} --checksum")
    cluster = Sharded(program)
    cluster.launch()
    finish(cluster)
    until("the replica has moved", lambda: cluster.replicas() == json.loads(Path("replicas.json").read_text()))
    stored.replay(stored.connect_when_swept(cluster.nodes[3]), "finished")
    # A merge waits until the records of the old transactions are forgotten.
    cluster.run(f"merge {CUTS[0]}")
    stored.replay(cluster.nodes[0].connect(), "finished")
    stored.check_expiring_counts(cluster.nodes[0].connect())
    cluster.run("check")


def check_backup(program, release):
    stored.check_backup(program, release, "sharded-backup.tar.xz")
