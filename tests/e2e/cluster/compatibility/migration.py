"""Data from below the oldest feature level that is served: it migrates, whenever its nodes are killed."""

import os
import shutil
from pathlib import Path

import stored
from finalization import page
from nodes import LEVEL_MIN, PATIENCE, SECRET, Client, Cluster, Process, Program, level_of, until

# The steps of a migration, as a node logs them.
FENCING = "versions before 0.2.0 cannot open it"
RAISING = "migrating the cluster from feature level"


def files_of(directory: str) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path(directory).rglob("*") if path.is_file()}


def assert_is_whole(node: Process) -> Client:
    """The node serves only at the new level, and has all data."""
    client = stored.connect_when_swept(node)
    assert f"raft_feature_level:{LEVEL_MIN}\r" in client("INFO raft")
    stored.replay(client, "all")
    return client


def assert_is_refused(cluster: Cluster, node: int) -> None:
    before = files_of(f"node{node}")
    process = cluster.node_with(node, SECRET)
    assert process.child.wait(PATIENCE) == 1, process.output.read_text()
    said = process.output.read_text()
    assert "--migrate" in said and "0.2.0" in said and "--finalize" in said, said
    assert files_of(f"node{node}") == before, f"node{node} was changed"


def check_node(program: Program, release: Path) -> None:
    """A single node needs no consent."""
    for step in (FENCING, RAISING):
        stored.unpack(release / "node.tar.xz")
        node = program.node("data")
        node.wait_for(step)
        node.kill()
        node = program.node("data")
        assert_is_whole(node)
        assert level_of("data") == LEVEL_MIN
        node.kill()
        shutil.rmtree("data")


def check_recovered(program: Program, release: Path) -> None:
    """A recovery fences the directory, which migrates at its first start."""
    stored.unpack(release / "node.tar.xz")
    assert level_of("data") < LEVEL_MIN
    program.run("debug recover data --i-know-that-writes-may-be-lost")
    assert level_of("data") == LEVEL_MIN
    assert_is_whole(program.node("data"))


def check_cluster(program: Program, release: Path) -> None:
    """Two nodes migrate without the third, which comes later."""
    stored.unpack(release / "cluster.tar.xz")
    cluster = Cluster(program, stored.HOST)
    for node in range(3):
        assert_is_refused(cluster, node)

    first = cluster.node_with(0, f"{SECRET} --migrate --request-timeout-ms 1000")
    assert Client(first.address()).ask("GET", "logged:number")["error"].startswith("LOADING")
    assert "migrates" in page(cluster.admin(0), "/readyz")
    first.kill()

    # A node that has begun needs the flag no more.
    nodes = [cluster.node_with(0, SECRET), cluster.node_with(1, f"{SECRET} --migrate")]
    until("a leader raises the level", lambda: any(RAISING in node.output.read_text() for node in nodes))
    for node in nodes:
        node.kill()
    cluster.nodes = [cluster.node_with(node, SECRET) for node in range(2)]
    assert_is_whole(cluster.nodes[1])

    assert_is_refused(cluster, 2)
    cluster.nodes.append(cluster.node_with(2, f"{SECRET} --migrate"))
    assert assert_is_whole(cluster.nodes[2])("INCR logged:number") == 42
    assert cluster.status()["upgrade"]["state"] == "open"
    program.run(f"cluster check {cluster.access}")


def check_lost_node(program: Program, release: Path) -> None:
    """The third node never returns. The others migrate, remove it, and finalize the upgrade."""
    stored.unpack(release / "cluster.tar.xz")
    cluster = Cluster(program, stored.HOST)
    cluster.nodes = [cluster.node_with(node, f"{SECRET} --migrate") for node in range(2)]
    assert_is_whole(cluster.nodes[0])

    program.run(f"cluster remove {cluster.peer(2)} --yes {cluster.access}")
    finalize = f"cluster upgrade --finalize {cluster.access}"
    until("the upgrade is final", lambda: program.attempt(finalize).returncode == 0)
    assert all(level_of(f"node{node}") > LEVEL_MIN for node in range(2))
    stored.replay(cluster.nodes[1].connect(), "all")


def check_last_release(program: Program, release: Path) -> None:
    """The program in DSTORE_OLD_BIN leaves its upgrade open. This build migrates the cluster, and that program reads it again."""
    stored.unpack(release / "cluster.tar.xz")
    cluster = Cluster(program, stored.HOST)
    last_release = program.enter_context(Program(os.environ["DSTORE_OLD_BIN"]))

    def restart(with_program: Program, flags: str = "") -> None:
        for node in cluster.nodes:
            node.kill()
        cluster.program = with_program
        cluster.nodes = [cluster.node_with(node, f"{SECRET} {flags}") for node in range(3)]
        cluster.status()

    restart(last_release)
    last_release.run(f"cluster upgrade --finalize-after 7d {cluster.access}")
    cluster.nodes[0].kill()
    cluster.program = program
    assert_is_refused(cluster, 0)

    restart(program, "--migrate")
    assert_is_whole(cluster.nodes[0])
    assert cluster.status()["upgrade"]["finalizes_in_seconds"] is None
    restart(last_release)
    # That release serves before it has replayed the system range.
    client = cluster.nodes[1].connect()
    until("the node knows the level", lambda: f"raft_feature_level:{LEVEL_MIN}\r" in client("INFO raft"))
    assert_is_whole(cluster.nodes[1])
    last_release.run(f"cluster check {cluster.access}")
