"""Resumes TLS sessions of a client with a certificate for the user `pay`: `tickets.py PORT DIRECTORY NAME [EXPIRES]`.

With EXPIRES, the Unix time at which the certificate expires, it then checks that the session ends with the certificate.
Exit code 3 means that the certificate expired before the first resumption.
"""

import socket
import ssl
import sys
import time

port, directory, name, *expires = sys.argv[1:]
expires_at = int(expires[0]) if expires else None
context = ssl.create_default_context(cafile=f"{directory}/ca.crt")
context.minimum_version = ssl.TLSVersion.TLSv1_3
context.load_cert_chain(f"{directory}/{name}.crt", f"{directory}/{name}.key")


def connect(session: ssl.SSLSession | None) -> tuple[bool, ssl.SSLSession | None]:
    """Whether the session was resumed, and the next one."""
    plain = socket.create_connection(("127.0.0.1", int(port)))
    with context.wrap_socket(plain, server_hostname="localhost", session=session) as connection:
        connection.sendall(b"ACL WHOAMI\r\n")
        reply = connection.recv(100)
        if not reply:
            raise ConnectionError
        assert reply == b"$3\r\npay\r\n", reply
        return bool(connection.session_reused), connection.session


try:
    _, first = connect(None)
    assert first and first.has_ticket
    is_resumed, second = connect(first)
    assert is_resumed
except OSError:
    if expires_at and time.time() > expires_at:
        sys.exit(3)
    raise
if expires_at:
    time.sleep(max(0.0, expires_at + 1.1 - time.time()))
    try:
        connect(second)
    except OSError:
        sys.exit(0)
    sys.exit("a session was resumed with an expired certificate")
