"""Locks: redis-py's Lock. Nine threads, three at each node, want the same lock."""

import sys
import threading
import time

import redis

holders, held = [], []  # who has the lock now; when it was taken


def work(address, end):
    host, port = address.split(":")
    client = redis.Redis(host=host, port=int(port))
    while time.monotonic() < end:
        # If its holder dies, the lock is free after `timeout`.
        with client.lock("lock:report", timeout=4, sleep=0.01):
            holders.append(address)
            held.append(time.monotonic())
            time.sleep(0.002)
            if len(holders) != 1:
                held.append(None)
            holders.remove(address)


def main(addresses):
    end = time.monotonic() + 12
    threads = [threading.Thread(target=work, args=(address, end)) for address in addresses * 3]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert None not in held, "two had the lock at once"
    gap = max(later - earlier for earlier, later in zip(held, held[1:]))
    print(f"locks {len(held)}, two holders at once 0, longest gap {gap:.1f} s")


main(sys.argv[1:])
