"""Sessions on a cluster: Flask-Session in a web server at each node, and listeners that are told when a session expires.

    python3 examples/sessions.py 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003

needs Flask-Session. It runs for about 12 seconds; kill a node meanwhile. docs/manual/clients.md explains it.
"""

import os
import sys
import threading
import time
from collections import Counter

from flask import Flask, session
from flask_session import Session
from redis import Redis
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry


SECONDS = 5  # until a session expires that is not used
DURATION = float(os.environ.get("DURATION", 10))  # seconds in which browsers arrive
PACE = float(os.environ.get("PACE", "inf"))  # browsers a second, at most


def connect(address):
    """A command that fails because its node is away is sent again, for about a minute."""
    host, port = address.split(":")
    return Redis(host=host, port=int(port), retry=Retry(ExponentialWithJitterBackoff(cap=1, base=0.01), 60))


def web_server(address):
    server = Flask(__name__)
    server.config.update(SESSION_TYPE="redis", SESSION_REDIS=connect(address), PERMANENT_SESSION_LIFETIME=SECONDS)
    Session(server)

    @server.get("/")
    def visits():
        session["visits"] = session.get("visits", 0) + 1
        return {"visits": session["visits"], "session": session.sid}

    return server


class Listener(threading.Thread):
    """Is told of each session that expires, at any node."""

    def __init__(self, address):
        super().__init__(daemon=True)
        self.expired, self.subscriptions = [], 0
        self.messages = connect(address).pubsub()
        self.messages.psubscribe("__keyevent@0__:expired")

    def run(self):
        for message in self.messages.listen():
            if message["type"] != "pmessage":
                self.subscriptions += 1  # The second time, the connection was lost, and events may be as well.
            elif message["data"].startswith(b"session:"):  # Other keys expire too.
                self.expired.append(message["data"].decode().removeprefix("session:"))


def main(addresses):
    # Once for the whole cluster: expired keys (x) are reported by the name of the event (E).
    connect(addresses[0]).config_set("notify-keyspace-events", "Ex")
    listeners = [Listener(address) for address in addresses]
    for listener in listeners:
        listener.start()
    servers = [web_server(address) for address in addresses]

    sessions, end, longest = [], time.monotonic() + DURATION, 0
    while time.monotonic() < end:
        # A browser whose requests go to one web server after the other.
        cookie, visits, begin = "", 0, time.monotonic()
        for server in servers:
            browser = server.test_client()
            browser.set_cookie("session", cookie)
            page = browser.get("/").json
            wait, begin = time.monotonic() - begin, time.monotonic()
            longest = max(longest, wait)
            assert page["visits"] == visits + 1 or wait > SECONDS, f"visit {visits + 1} was counted as {page['visits']}"
            cookie, visits = page["session"], page["visits"]
            if visits == 1:
                sessions.append(cookie)
        time.sleep(1 / PACE)

    # Every listener hears of each session once. Events are not stored: a listener that was disconnected misses those of that time, and the others may
    # miss the last events of a leader that fails.
    time.sleep(SECONDS + 1)
    steady = [listener for listener in listeners if listener.subscriptions == 1]
    missed = sum((Counter(sessions) - Counter(listener.expired)).total() for listener in steady)
    assert all(not Counter(listener.expired) - Counter(sessions) for listener in listeners), "a session was reported twice"
    assert missed == 0 or len(steady) == len(listeners) - 1, f"{missed} sessions were not reported, although no node failed"
    print(f"sessions {len(sessions)}, events missed by {len(steady)} connected listeners {missed}, longest request {longest:.1f} s")


if __name__ == "__main__":
    main(sys.argv[1:] or ["127.0.0.1:6379"])
