"""A job queue on a stream: taskiq. One producer and one worker at each node."""

import asyncio
import itertools
import sys
import time

from redis.asyncio.retry import Retry
from redis.backoff import ExponentialWithJitterBackoff
from taskiq.api import run_receiver_task
from taskiq_redis import RedisStreamBroker

added, done = [], []  # the numbers of added jobs; (number, time) of each job that was done


async def mail(number: str) -> None:
    done.append((number, time.monotonic()))


async def produce(task, name, end):
    for count in itertools.count():
        if time.monotonic() > end:
            return
        await task.kiq(f"{name}-{count}")
        added.append(f"{name}-{count}")


async def main(addresses):
    tasks, workers = [], []
    for address in addresses:
        retry = Retry(ExponentialWithJitterBackoff(cap=1, base=0.01), 30)
        # A job whose worker lost it is given to another worker after `idle_timeout`; the default is 10 minutes.
        broker = RedisStreamBroker(f"redis://{address}", idle_timeout=3000, retry=retry)
        tasks.append(broker.task("mail")(mail))
        await broker.startup()
        workers.append(asyncio.create_task(run_receiver_task(broker)))

    end = time.monotonic() + 12
    await asyncio.gather(*(produce(task, name, end) for name, task in enumerate(tasks)))
    while len({number for number, _ in done}) < len(added) and time.monotonic() < end + 30:
        await asyncio.sleep(0.1)

    lost = set(added) - {number for number, _ in done}
    assert not lost, f"{len(lost)} of {len(added)} jobs were lost: {lost}"
    gap = max(later - earlier for (_, earlier), (_, later) in zip(done, done[1:]))
    print(f"jobs {len(added)}, done twice {len(done) - len(added)}, longest gap {gap:.1f} s")


asyncio.run(main(sys.argv[1:]))
