"""Starts and stops the two servers of a comparison."""

import pathlib
import socket
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress

from wire import PATIENCE_S, Connection

ROOT = pathlib.Path(__file__).resolve().parents[3]


class Server:
    """A process in a temporary directory: the oracle, or a node if a program is given."""

    def __init__(self, program: pathlib.Path | None = None, options: Sequence[str] = ()) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="dstore-oracle-")
        directory = pathlib.Path(self._directory.name)
        self._log = directory / "log"
        if program:
            with socket.create_server(("127.0.0.1", 0)) as listener:
                self.address = f"127.0.0.1:{listener.getsockname()[1]}"
            command = [program.resolve(), "start", "--data-dir", directory / "node", "--listen", self.address]
        else:
            directory.chmod(0o711)
            self.address = str(directory / "oracle/data/socket")
            command = [ROOT / "scripts/oracle", directory / "oracle", "--crash-log-enabled", "no"]
            command += ["--crash-memcheck-enabled", "no"]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen([*command, *options], stdout=log, stderr=log)

    def connect(self) -> Connection:
        deadline = time.monotonic() + 10 * PATIENCE_S  # The oracle's first start downloads it.
        while self._process.poll() is None and time.monotonic() < deadline:
            with suppress(OSError):
                connection = Connection(self.address)
                if connection.call(["DBSIZE"]).kind == ":":
                    return connection
            time.sleep(0.05)
        raise RuntimeError(f"a server does not start:\n{self._log.read_text()}")

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._directory.cleanup()
