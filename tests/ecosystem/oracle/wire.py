"""Requests and replies, with every byte of their meaning. Texts are UTF-8; other bytes become lone surrogates."""

import socket
from collections.abc import Sequence
from typing import NamedTuple

Request = Sequence[str | bytes | int | float]
PATIENCE_S = 60


def to_bytes(word: str | bytes | float) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode(errors="surrogateescape")


class Reply(NamedTuple):
    kind: str
    """Its first character in the protocol; `$-` and `*-` for the nulls of RESP2."""
    text: str = ""
    items: tuple["Reply", ...] = ()
    """The keys and values of a map alternate."""

    def __repr__(self) -> str:
        return self.kind + (repr(list(self.items)) if self.kind in "*~%" else repr(self.text)[1:-1])

    def pairs(self) -> dict[str, "Reply"]:
        """The entries of a map, or of an array in which names and values alternate."""
        return {name.text: value for name, value in zip(self.items[::2], self.items[1::2], strict=True)}


class Connection:
    def __init__(self, address: str) -> None:
        """Connects to HOST:PORT, or to the path of a Unix socket."""
        if "/" in address:
            self._socket = socket.socket(socket.AF_UNIX)
            self._socket.settimeout(PATIENCE_S)
            self._socket.connect(address)
        else:
            host, port = address.rsplit(":", 1)
            self._socket = socket.create_connection((host, int(port)), PATIENCE_S)
        self._input = self._socket.makefile("rb")
        self.received = bytearray()
        """The last reply as it was sent."""

    def call(self, request: Request) -> Reply:
        words = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in map(to_bytes, request))
        self._socket.sendall(b"*%d\r\n%b" % (len(request), words))
        self.received = bytearray()
        return self._parse()

    def _text(self, data: bytes) -> str:
        if not data.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        self.received += data
        return data[:-2].decode(errors="surrogateescape")

    def _parse(self) -> Reply:
        line = self._text(self._input.readline())
        kind, text = line[0], line[1:]
        if kind in "$*" and text == "-1":
            return Reply(kind + "-")
        if kind in "$=":
            return Reply(kind, self._text(self._input.read(int(text) + 2)))
        if kind in "*~%":
            return Reply(kind, "", tuple(self._parse() for _ in range(int(text) * (2 if kind == "%" else 1))))
        return Reply(kind, text)
