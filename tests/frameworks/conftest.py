"""Fixtures of the frameworks' examples. run.py sets REDIS_URL."""

import os

import pytest
import redis


@pytest.fixture
def url() -> str:
    """The address of an empty server."""
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as client:
        client.flushall()
    return os.environ["REDIS_URL"]
