"""Checks that changes of leader and rolling restarts double no INCR of real libraries in Sentinel mode.

Each client increments the key with its name until the key "stop" exists. Then it adds its number of replies to the hash
"replies". Run it after run.py, which installs the packages of Node.js.
"""

import argparse
import contextlib
import os
import pathlib
import secrets
import socket
import subprocess
import sys
import tempfile
import threading
import time

import redis
from run import HERE, PATIENCE_S, spawn

HOST = "127.0.0.1"
CLIENTS = ["redis-py", "ioredis", "ioredis-failoverDetector", "go-redis"]
LEADER_CHANGES = 20
ROLLING_RESTARTS = 3


def count(ports: list[int]) -> None:
    """Counts with redis-py. It does not retry in this mode, so the loop does."""
    client = redis.Sentinel([(HOST, port) for port in ports]).master_for("mymaster")
    replies = 0
    while True:
        try:
            if replies % 50 == 0 and client.exists("stop"):
                break
            client.incr("redis-py")
            replies += 1
        except redis.ConnectionError:
            time.sleep(0.01)
    client.hincrby("replies", "redis-py", replies)


def wait_for_progress(client: redis.Redis) -> None:
    deadline = time.monotonic() + PATIENCE_S
    for name in CLIENTS:
        wanted = int(client.get(name) or 0) + 50
        while int(client.get(name) or 0) < wanted:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{name} has stopped counting")
            time.sleep(0.1)


def run(stack: contextlib.ExitStack, dstore: str) -> bool:
    stack.enter_context(contextlib.chdir(stack.enter_context(tempfile.TemporaryDirectory())))
    with contextlib.ExitStack() as sockets:
        free = [sockets.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(6)]
    ports = free[:3]
    addresses, peers = ([f"{HOST}:{port}" for port in some] for some in (ports, free[3:]))
    pathlib.Path("secret").touch(mode=0o600)
    pathlib.Path("secret").write_text(secrets.token_hex())

    def start(node: int) -> subprocess.Popen[str]:
        flags = f"--data-dir {node} --listen {addresses[node]} --peer-listen {peers[node]} --peers {','.join(peers)}"
        flags += " --cluster-secret-file secret --memory-bytes-max 128MiB --ballast-bytes 0"
        flags += " --election-timeout-ms 2500 --disk-stall-ms 60000 --log-level error"
        return spawn(stack, [dstore, "start", *flags.split()], stdout=subprocess.DEVNULL)

    def operate(*words: str) -> None:
        subprocess.run([dstore, "cluster", *words, "--connect", ",".join(addresses)], check=True, capture_output=True)

    nodes = [start(node) for node in range(3)]
    operate("status", f"--wait={PATIENCE_S}")
    k6 = [str(HERE.parents[2] / "scripts/tool"), "k6", "run", "--quiet", "--no-usage-report", "--address="]
    programs = [
        spawn(stack, ["node", str(HERE / "counting.js"), *addresses]),
        spawn(stack, [*k6, "--no-summary", f"--env=NODES={','.join(addresses)}", str(HERE / "counting.k6.js")]),
    ]
    thread = threading.Thread(target=count, args=[ports], daemon=True)
    thread.start()
    client = redis.Redis(HOST, ports[0], protocol=2)
    for _ in range(LEADER_CHANGES):
        wait_for_progress(client)
        operate("transfer-leader")
    for node in [0, 1, 2] * ROLLING_RESTARTS:
        nodes[node].terminate()
        nodes[node].wait(PATIENCE_S)
        nodes[node] = start(node)
        operate("status", f"--wait={PATIENCE_S}")
        wait_for_progress(client)
    client.set("stop", 1)
    thread.join(PATIENCE_S)
    is_right = all(program.wait(PATIENCE_S) == 0 for program in programs)
    for name in CLIENTS:
        executed, replies = int(client.get(name)), int(client.hget("replies", name) or 0)
        print(f"{name}: {executed} executed, {replies} answered")
        is_right &= executed == replies
    return is_right


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dstore", type=pathlib.Path, required=True)
    parser.add_argument("--cache", type=pathlib.Path, required=True, help="directory with the packages of Node.js")
    arguments = parser.parse_args()
    os.environ["NODE_PATH"] = str(arguments.cache.resolve() / "node_modules")
    with contextlib.ExitStack() as stack:
        sys.exit(0 if run(stack, str(arguments.dstore.resolve())) else "a write was doubled, or a client failed")


if __name__ == "__main__":
    main()
