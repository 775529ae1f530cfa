"""A job queue on a cluster: rq, with a worker at each node. The jobs go on when a node fails.

    python3 examples/jobs.py 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003

needs rq. It runs for about 12 seconds; kill a node meanwhile. docs/manual/clients.md explains it.
"""

import multiprocessing
import sys
import time

from redis import Redis
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel, SentinelManagedConnection
from rq import Queue, SimpleWorker
from rq.job import Job


def patience():
    """A command that fails because its node is away is sent again, for about a minute."""
    return Retry(ExponentialWithJitterBackoff(cap=1, base=0.01), 60)


class Asking(SentinelManagedConnection):
    """A connection that asks which node leads each time that it connects. The usual one asks only once."""

    def send_packed_command(self, command, check_health=True):
        if not self._sock:
            self.connect()
        super().send_packed_command(command, check_health)


def mail(number):
    """The job: here, it only returns its number."""
    return number


def work(address):
    """A worker. Usually it is a process of its own: `rq worker --url redis://...`."""
    host, port = address.split(":")
    connection = Redis(host=host, port=int(port), retry=patience())
    SimpleWorker(["mail"], connection=connection).work(logging_level="ERROR")


def main(addresses):
    workers = [multiprocessing.Process(target=work, args=(address,), daemon=True) for address in addresses]
    for worker in workers:
        worker.start()

    # The queue needs no node of its own: it asks any of them which one leads, as it would ask Redis Sentinels.
    nodes = [tuple(address.split(":")) for address in addresses]
    leader = Sentinel(nodes).master_for("mymaster", connection_class=Asking, retry=patience())
    queue = Queue("mail", connection=leader)
    added, end = [], time.monotonic() + 12
    while time.monotonic() < end:
        added.append(queue.enqueue("jobs.mail", len(added)).id)
        time.sleep(0.005)

    while queue.finished_job_registry.count < len(added) and time.monotonic() < end + 30:
        time.sleep(0.1)
    for worker in workers:
        worker.terminate()
    jobs = Job.fetch_many(added, connection=queue.connection)
    lost = [number for number, job in enumerate(jobs) if job.return_value() != number]
    assert not lost, f"{len(lost)} of {len(jobs)} jobs were not done: {lost}"
    ends = sorted(job.ended_at for job in jobs)
    gap = max(later - earlier for earlier, later in zip(ends, ends[1:]))
    print(f"jobs {len(jobs)}, all done, longest gap {gap.total_seconds():.1f} s")


if __name__ == "__main__":
    main(sys.argv[1:] or ["127.0.0.1:6379"])
