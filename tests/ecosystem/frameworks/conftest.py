"""Fixtures of the frameworks' examples. run.py sets REDIS_URL."""

import os

import pytest
import redis


@pytest.fixture
def url() -> str:
    """The address of an empty server."""
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as client:
        client.flushall()
        client.execute_command("FT.CONFIG", "SET", "DEFAULT_DIALECT", 1)  # The suite of redis-py leaves it at 2.
    return os.environ["REDIS_URL"]
