"""A release's cluster under this build: the upgrade is open, and shown as that, until the operator finalizes it."""

import http.client
import json
from pathlib import Path

import stored
from nodes import LEVEL_MIN, PATIENCE, Cluster, Process, Program, level_of, until

REMEDY = "dstore cluster upgrade --finalize"


def page(address: str, path: str) -> str:
    connection = http.client.HTTPConnection(address, timeout=PATIENCE)
    connection.request("GET", path)
    return connection.getresponse().read().decode()


def restored_level(program: Program, connect: str, name: str) -> int:
    """The level of a node that is restored from a new backup."""
    program.run(f"backup {name}-backup {connect}")
    program.run(f"restore {name}-backup --data-dir {name}")
    level, node = level_of(name), program.node(name)
    assert f"raft_feature_level:{level}\r" in node.connect()("INFO raft")
    node.stop()
    assert level_of(name) == level
    return level


def check(program: Program, release: Path) -> None:
    stored.unpack(release / "cluster.tar.xz")
    cluster = Cluster(program, stored.HOST)
    cluster.start()
    connect = f"--connect {cluster.nodes[0].address()}"

    def state() -> dict:
        return json.loads(program.run(f"cluster upgrade --json {connect}"))

    until("the cluster has migrated", lambda: state()["feature_level"] == LEVEL_MIN)
    assert cluster.status()["upgrade"]["state"] == "open"
    assert all(REMEDY in program.run(f"cluster {name} {connect}") for name in ("status", "upgrade"))
    until("the metric says so", lambda: "dstore_upgrade_open 1" in page(cluster.admin(0), "/metrics"))
    until("the console says so", lambda: REMEDY in page(cluster.admin(0), "/console/state"))
    program.run(f"cluster upgrade --finalize-after 7d {connect}")
    until("the delay is set", lambda: (state()["finalizes_in_seconds"] or 0) > 6 * 86_400)
    program.run(f"cluster upgrade --keep-open {cluster.access}")
    until("the delay is withdrawn", lambda: state()["finalizes_in_seconds"] is None)
    assert {restored_level(program, connect, "open"), *map(level_of, stored.NODES)} == {LEVEL_MIN}

    # The level waits for a node that cannot replace its identity.
    obstacle = Path("node1/IDENTITY.new")
    obstacle.mkdir()
    finalizer = Process(program, "finalizer", f"cluster upgrade --finalize {connect}")
    cluster.nodes[1].wait_for("cannot record feature level")
    waiting = state()
    assert (waiting["state"], waiting["feature_level"]) == ("finalizing", LEVEL_MIN), waiting
    obstacle.rmdir()
    assert finalizer.child.wait(PATIENCE) == 0, finalizer.output.read_text()
    newest = waiting["feature_level_max"]
    assert {*map(level_of, stored.NODES), state()["feature_level"]} == {newest}
    assert "upgrade" not in program.run(f"cluster status --wait=80 {connect}")
    until("the metric says so", lambda: "dstore_upgrade_open 0" in page(cluster.admin(0), "/metrics"))

    # The conversion has kept the data and its copies, and has given no consent to sharding.
    stored.replay(stored.connect_when_swept(cluster.nodes[1]), "all")
    [only] = json.loads(program.run(f"cluster ranges --json {connect}"))
    assert len(only["replicas"]) == len(stored.NODES), only
    refused = program.attempt(f"cluster split logged:m {connect}")
    assert refused.returncode == 1 and "enable-sharding" in refused.stderr, refused
    program.run(f"cluster check {cluster.access}")
