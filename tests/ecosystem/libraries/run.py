"""Runs client libraries in each of their modes on three nodes, while the primary is killed, stopped or removed.

Each program gets its settings as JSON. It checks its clients, prints "ready", and checks them again after a line on its input.
"""

import argparse
import contextlib
import json
import os
import pathlib
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from typing import Any

import redis

HERE = pathlib.Path(__file__).resolve().parent
# redis-py follows MOVING only to the same port.
HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
PROGRAMS = {"modes.py": sys.executable, "modes.js": "node", "modes.rb": "ruby", "modes.php": "php"}
KEYS = 3000
PATIENCE_S = 120


def spawn(stack: contextlib.ExitStack, command: list[str], **options: Any) -> subprocess.Popen[str]:
    process = stack.enter_context(subprocess.Popen(command, text=True, **options))
    stack.callback(process.kill)
    return process


def wait_for_primary(clients: dict[str, redis.Redis]) -> str:
    """The host that all these nodes name."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(redis.RedisError):
            views = [client.execute_command("SENTINEL MASTERS")["mymaster"] for client in clients.values()]
            for host in clients:
                if all(view["ip"] == host and view["num-slaves"] == len(clients) - 1 for view in views):
                    return host
        time.sleep(0.2)
    raise TimeoutError("the nodes name no primary")


def run(stack: contextlib.ExitStack, dstore: str, fault: str, is_secure: bool) -> bool:
    stack.enter_context(contextlib.chdir(stack.enter_context(tempfile.TemporaryDirectory())))
    with socket.create_server((HOSTS[0], 0)) as first, socket.create_server((HOSTS[0], 0)) as second:
        port, peer_port = first.getsockname()[1], second.getsockname()[1]
    for file in map(pathlib.Path, ["secret", "password"]):
        file.touch(mode=0o600)
        file.write_text(secrets.token_hex())
    peers = ",".join(f"{host}:{peer_port}" for host in HOSTS)
    flags = f"--peers {peers} --cluster-secret-file secret --memory-bytes-max 128MiB --ballast-bytes 0"
    flags += " --election-timeout-ms 2500 --disk-stall-ms 60000 --log-level error"
    password, ca, listen = None, None, "--listen"
    if is_secure:
        password, ca, listen = pathlib.Path("password").read_text(), "certs/ca.crt", "--tls-listen"
        subprocess.run(
            [dstore, "cert", "certs", *(f"--name={host}" for host in HOSTS)], check=True, capture_output=True
        )
        flags += " --tls-cert-file certs/node.crt --tls-key-file certs/node.key --tls-auth-clients no"
        flags += " --requirepass-file password"
    nodes, clients = {}, {}
    for host in HOSTS:
        own = f"start --data-dir {host} {listen} {host}:{port} --peer-listen {host}:{peer_port} {flags}"
        nodes[host] = spawn(stack, [dstore, *own.split()], stdout=subprocess.DEVNULL)
        clients[host] = redis.Redis(host, port, password=password, ssl=is_secure, ssl_ca_certs=ca, protocol=2)
    primary = wait_for_primary(clients)
    clients[primary].mset({f"key:{number}": number for number in range(KEYS)})
    hosts = [primary, *(host for host in HOSTS if host != primary)]
    settings = json.dumps({"hosts": hosts, "port": port, "password": password, "ca": ca, "fault": fault, "keys": KEYS})
    programs = []
    for name, interpreter in PROGRAMS.items():
        command = ["timeout", str(PATIENCE_S), interpreter, str(HERE / name), settings]
        programs.append(spawn(stack, command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    ready = [program for program in programs if "ready\n" in program.stdout]
    if fault == "remove":
        remove = f"cluster remove {primary}:{peer_port} --yes --connect {peers} --cluster-secret-file secret"
        subprocess.run([dstore, *remove.split()], check=True, stdout=subprocess.DEVNULL)
    elif fault == "stop":
        nodes[primary].terminate()
    else:
        nodes[primary].kill()
    nodes[primary].wait(PATIENCE_S)
    del clients[primary]
    wait_for_primary(clients)
    for program in ready:
        print(program.communicate("\n")[0], end="", flush=True)
    return all(program.wait() == 0 for program in programs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dstore", type=pathlib.Path, required=True)
    parser.add_argument("--cache", type=pathlib.Path, required=True, help="directory for the packages of Node.js")
    parser.add_argument("rounds", nargs="*", default=["kill", "kill+tls", "stop", "stop+tls", "remove"])
    arguments = parser.parse_args()
    shutil.copy(HERE / "package.json", arguments.cache)
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--ignore-scripts"], cwd=arguments.cache, check=True)
    os.environ["NODE_PATH"] = str(arguments.cache.resolve() / "node_modules")
    failed = []
    for name in arguments.rounds:
        print(f"== {name}", flush=True)
        with contextlib.ExitStack() as stack:
            if not run(stack, str(arguments.dstore.resolve()), name.removesuffix("+tls"), name.endswith("+tls")):
                failed.append(name)
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
