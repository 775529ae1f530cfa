"""A checked load on the ready pods, and the watch for a second cluster."""

import itertools
import json
import random
import socket
import time

from control_plane import spawn, until
from kubelet import Kubelet, Pod

# Each begins a range.
PREFIXES = "abcd"


class Load:
    """Each transaction appends a number to a list in each range. The lists must be equal and complete."""

    def __init__(self, kubelet: Kubelet, password: str) -> None:
        self.clusters: set[str] = set()
        self.refusals: list[str] = []
        # The position of each acknowledged number.
        self.acknowledged: dict[int, int] = {}
        self._kubelet, self._password, self._is_running = kubelet, password, True
        self._threads = [spawn(self._write), spawn(self._watch)]

    def stop(self) -> None:
        self._is_running = False
        for thread in self._threads:
            thread.join()

    def ask(self, pod: Pod, *commands: str, address: str = "") -> object:
        """The reply to the last command."""
        with (
            socket.create_connection((address or pod.address, 6379), 8) as connection,
            connection.makefile("rb") as stream,
        ):

            def read() -> object:
                line = stream.readline().decode()
                kind, rest = line[:1], line[1:].strip()
                if kind in ("", "-"):
                    self.refusals += [rest] if rest else []
                    raise ConnectionError(rest)
                if kind == "*":
                    return [read() for _ in range(int(rest))]
                return stream.read(int(rest) + 2)[:-2].decode() if kind == "$" else rest

            commands = (f"AUTH {self._password}", *commands)
            connection.sendall("".join(f"{command}\r\n" for command in commands).encode())
            return [read() for _ in commands][-1]

    def _write(self) -> None:
        choice, last = random.Random(1).choice, -1
        for number in itertools.takewhile(lambda _: self._is_running, itertools.count()):
            time.sleep(0.1)
            if not (ready := self._kubelet.ready()):
                continue
            try:
                lengths = self.ask(choice(ready), "MULTI", *(f"RPUSH {key}:list {number}" for key in PREFIXES), "EXEC")
            except OSError:
                continue
            assert len(set(lengths)) == 1 and int(lengths[0]) - 1 > last, f"{lengths} after position {last}"
            last = self.acknowledged[number] = int(lengths[0]) - 1

    def _watch(self) -> None:
        while self._is_running:
            for pod in list(self._kubelet.pods.values()):
                if pod.is_running() and (status := pod.fetch("/status")):
                    self.clusters.add(json.loads(status)["cluster"])
            assert len(self.clusters) <= 1, self.clusters
            time.sleep(1)

    def goes_on(self) -> None:
        goal = len(self.acknowledged) + 20
        until("writes are acknowledged", lambda: len(self.acknowledged) >= goal)

    def verify(self) -> None:
        self.goes_on()
        reads = ["MULTI", *(f"LRANGE {key}:list 0 -1" for key in PREFIXES), "EXEC"]
        for pod in self._kubelet.ready():
            acknowledged = dict(self.acknowledged)
            first, *others = until("the lists are read", lambda pod=pod: self.ask(pod, *reads))
            assert all(other == first for other in others) and len(set(first)) == len(first)
            assert all(first[position] == str(number) for number, position in acknowledged.items())
