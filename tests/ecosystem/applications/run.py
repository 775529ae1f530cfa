"""Runs real applications on a cluster of three nodes, or six with --churn, and kills the leader while they work.

    python3 tests/ecosystem/applications/run.py --dstore target/release/dstore --cache target/applications

For each application, the leader is killed with SIGKILL in the middle and started again. The applications check their own results. The output is a
table in Markdown; the exit code is 0 only if every application passed. docs/manual/clients.md explains the results.
"""

import argparse
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
EXAMPLES = HERE.parents[2] / "examples"

# The application, what it is, and its program.
APPLICATIONS = {
    "bullmq": ("BullMQ (JavaScript)", "job queue with Lua scripts", HERE / "jobs.js"),
    "sidekiq": ("Sidekiq (Ruby)", "job queue with lists", HERE / "jobs.rb"),
    "rq": ("rq (Python)", "job queue with lists", EXAMPLES / "jobs.py"),
    "taskiq": ("taskiq (Python)", "job queue with streams", HERE / "tasks.py"),
    "socketio": ("Socket.IO (JavaScript)", "chat with Pub/Sub", HERE / "chat.js"),
    "sessions": ("Flask-Session (Python)", "sessions with expiry events", EXAMPLES / "sessions.py"),
    "locks": ("redis-py Lock (Python)", "locks", HERE / "locks.py"),
    "limiter": ("rate-limiter-flexible (JavaScript)", "rate limiter", HERE / "limiter.js"),
    "django": ("Django (Python)", "cache", HERE / "cache.py"),
}


class Cluster:
    """Nodes on loopback, each a process of its own."""

    def __init__(self, program, directory, count):
        self.program, self.directory = program, directory
        self.ports = free_ports(2 * count)
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports[:count]]
        self.nodes = [None] * count
        self.churner = None
        secret = directory / "secret"
        secret.touch(mode=0o600)
        secret.write_text("a secret for the applications\n")

    def start(self, node):
        peers = [f"127.0.0.1:{port}" for port in self.ports[len(self.nodes) :]]
        with open(self.directory / f"node{node + 1}.log", "ab") as log:
            self.nodes[node] = subprocess.Popen(
                [self.program, "start", "--data-dir", self.directory / f"node{node + 1}"]
                + ["--listen", self.addresses[node], "--peer-listen", peers[node], "--peers", ",".join(peers)]
                + ["--cluster-secret-file", self.directory / "secret", "--memory-bytes-max", "128MiB"],
                stdout=log,
                stderr=log,
            )

    def wait(self):
        """Until all nodes are up and connected with each other."""
        deadline = time.monotonic() + 60
        while not all(f"known_nodes:{len(self.nodes)}" in ask(address, "CLUSTER INFO") for address in self.addresses):
            if time.monotonic() > deadline:
                raise TimeoutError("the nodes do not find each other")
            time.sleep(0.1)

    def churn(self):
        """Lets ranges split, merge and move from now on."""
        self.wait()
        command = [self.program, "cluster", "churn", "--connect", ",".join(self.addresses)]
        command += ["--cluster-secret-file", self.directory / "secret"]
        with open(self.directory / "churn.log", "ab") as log:
            self.churner = subprocess.Popen(command, stdout=log, stderr=log)

    def entries(self):
        """Three addresses for an application. With churn, the last is that of the first range's leader."""
        first = self.leader() + 1 if self.churner else 0
        return (self.addresses[first:] + self.addresses[:first])[-3:]

    def changes(self, *kinds):
        """The number of changes so far whose lines begin with one of these words."""
        lines = (self.directory / "churn.log").read_text().splitlines()
        return sum(line.startswith(kinds) for line in lines)

    def leader(self):
        """Any node says who leads, as a Redis Sentinel does."""
        answer = ask(self.addresses[0], "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
        _, _, host, _, port, _ = answer.split("\r\n")
        return self.addresses.index(f"{host}:{port}")

    def kill(self, node):
        self.nodes[node].kill()
        self.nodes[node].wait()

    def stop(self):
        for node in filter(None, [self.churner, *self.nodes]):
            node.kill()
            node.wait()


def free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports


def ask(address, command):
    """The answer to one short command, or nothing if the node does not answer."""
    host, port = address.split(":")
    try:
        with socket.create_connection((host, int(port)), timeout=5) as connection:
            connection.sendall(command.encode() + b"\r\n")
            return connection.recv(4096).decode()
    except OSError:
        return ""


def install(cache, programs):
    """The libraries, below the cache directory. Returns how each kind of program is started."""
    endings = {program.suffix for program in programs}
    python, modules = cache / "python", cache / "node"
    if ".py" in endings:
        if not (python / "bin/python3").exists():
            subprocess.run([sys.executable, "-m", "venv", python], check=True)
        pip = [python / "bin/python3", "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "-r", HERE / "requirements.txt"], check=True)
    if ".js" in endings:
        modules.mkdir(parents=True, exist_ok=True)
        shutil.copy(HERE / "package.json", modules)
        npm = ["npm", "install", "--silent", "--no-audit", "--no-fund", "--no-package-lock"]
        subprocess.run(npm, cwd=modules, check=True)
    return {
        ".py": [python / "bin/python3"],
        ".js": ["env", f"NODE_PATH={modules / 'node_modules'}", "node"],
        ".rb": ["ruby"],
    }


def run(command, cluster, options):
    """Runs one application while the leader is killed. Returns whether it passed, and its closing line."""
    cluster.wait()
    with open(cluster.directory / "application.log", "w+") as log, tempfile.TemporaryFile("w+") as output:
        application = subprocess.Popen([*command, *cluster.entries()], stdout=output, stderr=log, start_new_session=True)
        try:
            time.sleep(options.kill_after)
            leader = cluster.leader()
            cluster.kill(leader)
            time.sleep(options.away)
            cluster.start(leader)
            code = application.wait(timeout=90)
        except subprocess.TimeoutExpired:
            code = "none after 90 seconds"
        finally:
            end_group(application)
        output.seek(0)
        line = output.read().strip()
        if code == 0:
            return True, line
        log.seek(0)
        sys.stderr.write(line + "\n" + log.read())
        return False, f"**failed**, exit code {code}"


def end_group(application):
    """Ends the application and the workers that it started: they are one process group."""
    try:
        os.killpg(application.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    application.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("applications", nargs="*", metavar="APPLICATION", help=f"some of {', '.join(APPLICATIONS)}; all by default")
    parser.add_argument("--dstore", required=True, type=pathlib.Path, help="the program, such as target/release/dstore")
    parser.add_argument("--cache", required=True, type=pathlib.Path, help="directory for the libraries of the applications")
    parser.add_argument("--kill-after", type=float, default=5, metavar="S", help="seconds from the application's start until the leader is killed")
    parser.add_argument("--away", type=float, default=2, metavar="S", help="seconds until the leader is started again")
    parser.add_argument("--churn", action="store_true", help="use six nodes, and split, merge and move ranges all the time")
    options = parser.parse_args()
    unknown = set(options.applications) - set(APPLICATIONS)
    if unknown:
        parser.error(f"no such application: {', '.join(unknown)}")
    chosen = [APPLICATIONS[name] for name in options.applications or APPLICATIONS]
    interpreters = install(options.cache.resolve(), [program for _, _, program in chosen])

    directory = pathlib.Path(tempfile.mkdtemp(prefix="dstore-applications-"))
    cluster = Cluster(options.dstore.resolve(), directory, 6 if options.churn else 3)
    failures = 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        for node in range(len(cluster.nodes)):
            cluster.start(node)
        if options.churn:
            cluster.churn()
        print("| application | kind | result |\n|---|---|---|", flush=True)
        for name, kind, program in chosen:
            passed, line = run([*interpreters[program.suffix], program], cluster, options)
            failures += not passed
            print(f"| {name} | {kind} | {line} |", flush=True)
        if options.churn:
            reshapes, moves = cluster.changes("split at", "merged at"), cluster.changes("moved ")
            print(f"\n{reshapes} splits and merges, {moves} moves")
            failures += cluster.churner.poll() is not None or reshapes == 0 or moves == 0
    except Exception:
        failures += 1
        raise
    finally:
        cluster.stop()
        if failures == 0:
            shutil.rmtree(directory)
        else:
            print(f"the nodes' logs are in {directory}", file=sys.stderr)
    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
