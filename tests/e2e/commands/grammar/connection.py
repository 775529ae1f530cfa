"""A connection that keeps every byte of a reply's meaning, which client libraries do not."""

import socket
from typing import Any, NamedTuple

Request = list[str]
PATIENCE_S = 60


class Reply(NamedTuple):
    kind: str
    """Its first character in the protocol; `$-` and `*-` for the nulls of RESP2."""
    text: str = ""
    items: tuple["Reply", ...] = ()

    def __repr__(self) -> str:
        return self.kind + (repr(list(self.items)) if self.items else ascii(self.text)[1:-1])

    def plain(self) -> Any:
        """As dictionaries, lists and strings."""
        items = [item.plain() for item in self.items]
        if self.kind == "%":
            return dict(zip(items[::2], items[1::2], strict=True))
        return items if self.kind in "*~>" else self.text


class Connection:
    def __init__(self, address: str, protocol: int) -> None:
        host, port = address.rsplit(":", 1)
        self._socket = socket.create_connection((host, int(port)), PATIENCE_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb")
        self.pushes: list[Reply] = []
        self.call("HELLO", str(protocol))

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def send(self, requests: list[Request]) -> None:
        packed = (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in requests)
        self._socket.sendall("".join(packed).encode("latin-1"))

    def read(self) -> Reply:
        """The next reply that is no push."""
        while (reply := self._parse()).kind == ">":
            self.pushes.append(reply)
        return reply

    def call(self, *request: str) -> Reply:
        self.send([list(request)])
        return self.read()

    def _parse(self) -> Reply:
        line = self._input.readline().decode("latin-1")
        if not line:
            raise ConnectionError(f"{self._socket} was closed")
        kind, text = line[0], line[1:-2]
        if kind in "$*" and text == "-1":
            return Reply(kind + "-")
        if kind in "$=":
            return Reply(kind, self._input.read(int(text) + 2)[:-2].decode("latin-1"))
        if kind in "*~>%":
            return Reply(kind, "", tuple(self._parse() for _ in range(int(text) * (2 if kind == "%" else 1))))
        return Reply(kind, text)
