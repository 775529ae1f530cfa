"""A cache: Django's, in three web servers. Each writes to a node of its own, and reads from the other two."""

import sys
import threading
import time

from django.conf import settings
from django.core.cache import caches
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry

waits, stale = [], []


def serve(server, end):
    """Changes a page and reads it back through every server: each must have the new one at once."""
    version = 0
    while time.monotonic() < end:
        version += 1
        begin = time.monotonic()
        caches[server].set(f"page:{server}", version, timeout=60)
        stale.extend(other for other in settings.CACHES if caches[other].get(f"page:{server}") != version)
        waits.append(time.monotonic() - begin)


def main(addresses):
    # Django writes to the first address and reads from the others.
    retry = Retry(ExponentialWithJitterBackoff(cap=1, base=0.01), 30)
    backend = "django.core.cache.backends.redis.RedisCache"
    servers = {
        name: {"BACKEND": backend, "LOCATION": [f"redis://{address}" for address in order], "OPTIONS": {"retry": retry}}
        for name, order in [("default", addresses), ("second", addresses[1:] + addresses[:1]), ("third", addresses[2:] + addresses[:2])]
    }
    settings.configure(CACHES=servers)
    end = time.monotonic() + 12
    threads = [threading.Thread(target=serve, args=(server, end)) for server in servers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not stale, f"{len(stale)} reads returned an old page"
    print(f"pages written {len(waits)}, old pages read 0, longest wait {max(waits):.1f} s")


main(sys.argv[1:])
