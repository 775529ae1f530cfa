"""Runs a `dstore` program and talks to its nodes. All paths are relative to the working directory, a scratch one."""

import contextlib
import json
import os
import socket
import subprocess
import time
import tomllib
from pathlib import Path

# Seconds after which something that hangs fails the check.
PATIENCE = 90
SMALL = "--value-bytes-max 1MiB --log-segment-bytes 10MiB --memory-bytes-max 64MiB --ballast-bytes 0"
SECRET = "--cluster-secret-file secret"
# Older data needs a migration.
LEVEL_MIN = 20


def until(what, look):
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.05)
    return found


def level_of(directory):
    """The feature level that a program needs for a data directory; 0 if it names none."""
    return tomllib.loads(Path(directory, "IDENTITY").read_text()).get("level", 0)


class Client:
    """A connection in RESP2. Each byte of a string is one character; an error is `{"error": text}`."""

    def __init__(self, address):
        host, port = address.split(":")
        self.stream = socket.create_connection((host, int(port)), PATIENCE).makefile("rwb")

    def send(self, *words):
        request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in map(str, words))
        self.stream.write(request.encode("latin-1"))
        self.stream.flush()

    def ask(self, *words):
        self.send(*words)
        return self.read()

    def __call__(self, line, *more):
        """Sends the words of `line` and then `more`. The answer must be no error."""
        answer = self.ask(*line.split(), *more)
        assert not isinstance(answer, dict), f"{line}: {answer}"
        return answer

    def read(self):
        line = self.stream.readline().decode("latin-1")
        assert line, "the node has closed the connection"
        match line[0], line[1:-2]:
            case "-", text:
                return {"error": text}
            case ":", number:
                return int(number)
            case "$" | "*", "-1":
                return None
            case "$", length:
                return self.stream.read(int(length) + 2)[:-2].decode("latin-1")
            case "*", length:
                return [self.read() for _ in range(int(length))]
            case _, text:
                return text


class Program(contextlib.ExitStack):
    """A build of `dstore`. The end of its `with` block kills the processes that it has started."""

    def __init__(self, path):
        super().__init__()
        self.path = path
        # Further environment variables for tools.
        self.variables: dict[str, str] = {}

    def attempt(self, line, *more):
        command = [self.path, *line.split(), *more]
        options = {"input": "", "env": os.environ | self.variables, "timeout": PATIENCE}
        return subprocess.run(command, capture_output=True, text=True, check=False, **options)

    def run(self, line, *more):
        done = self.attempt(line, *more)
        assert done.returncode == 0, f"dstore {line} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def node(self, directory, flags="--listen 127.0.0.1:0"):
        return Process(self, directory, f"start --stop-with-stdin --data-dir {directory} {SMALL} {flags}")


class Process:
    """A running `dstore`, whose output goes to the file NAME.output."""

    def __init__(self, program, name, line):
        self.output = Path(f"{name}.output")
        with self.output.open("w") as file:
            self.child = subprocess.Popen(
                [program.path, *line.split()], stdin=subprocess.PIPE, stdout=file, stderr=file
            )
        program.callback(self.kill)

    def wait_for(self, text):
        """Waits until it has printed `text`, and returns the next word."""

        def look():
            assert self.child.poll() is None, f"it has ended:\n{self.output.read_text()}"
            return self.output.read_text().rpartition("\n")[0].partition(text)[2].split()

        return until(f"{self.output} has '{text}'", look)[0]

    def address(self):
        return self.wait_for(" listens on ")

    def connect(self):
        """A connection, once the node serves all types of data."""
        client = Client(self.address())
        until("the node serves", lambda: client.ask("HDEL", "absent", "field") == 0)
        return client

    def stop(self):
        self.child.terminate()
        assert self.child.wait(PATIENCE) == 0, self.output.read_text()

    def kill(self):
        self.child.kill()
        self.child.wait()


class Cluster:
    """Three nodes at a loopback address of their own.

    Data directories contain the addresses of peers, so ports are fixed. They are below those of all other tests.
    Clusters with the same `host` wait for each other.
    """

    def __init__(self, program, host):
        self.program, self.host, self.nodes = program, host, []
        self.access = f"--peer {self.peer(0)} {SECRET}"
        lock = program.enter_context(socket.socket())

        def take_lock():
            with contextlib.suppress(OSError):
                lock.bind((host, 13_400))
                return True

        until(f"no other test uses {host}", take_lock)
        Path("secret").touch(0o600)
        Path("secret").write_text("a secret for the nodes of one test\n")

    def peer(self, node):
        return f"{self.host}:{13_410 + node}"

    def admin(self, node):
        return f"{self.host}:{13_420 + node}"

    def node(self, node, entry):
        """Starts a node, and lets it migrate if its data needs that."""
        is_old = Path(f"node{node}/IDENTITY").exists() and level_of(f"node{node}") < LEVEL_MIN
        return self.node_with(node, f"{entry} --migrate" if is_old else entry)

    def node_with(self, node, entry):
        listen = (
            f"--listen {self.host}:{13_430 + node} --peer-listen {self.peer(node)} --admin-listen {self.admin(node)}"
        )
        return self.program.node(f"node{node}", f"{listen} --audit-log node{node}.audit {entry}")

    def launch(self, flags=""):
        peers = ",".join(map(self.peer, range(3)))
        self.nodes = [self.node(node, f"--peers {peers} {SECRET} {flags}") for node in range(3)]

    def start(self):
        self.launch()
        self.status()

    def status(self):
        """The JSON of `dstore cluster status`, once the cluster is healthy."""
        addresses = ",".join(node.address() for node in self.nodes)
        return json.loads(self.program.run(f"cluster status --json --node {addresses} --wait=80"))

    def followers(self):
        return [node for node in self.nodes if "raft_role:leader" not in node.connect()("INFO raft")]
