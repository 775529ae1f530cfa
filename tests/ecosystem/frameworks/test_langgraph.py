"""LangGraph's conformance suite for checkpointers, one test case for each of its tests."""

import asyncio
import importlib
from collections.abc import Awaitable, Callable

import pytest
from langgraph.checkpoint.conformance.capabilities import Capability, DetectedCapabilities
from langgraph.checkpoint.redis.aio import AsyncRedisSaver

Check = Callable[[AsyncRedisSaver], Awaitable[None]]


def checks_of(capability: Capability) -> list[Check]:
    module = importlib.import_module(f"langgraph.checkpoint.conformance.spec.test_{capability.value}")
    return getattr(module, f"ALL_{capability.name}_TESTS")


CHECKS = [pytest.param(kind, check, id=check.__name__) for kind in Capability for check in checks_of(kind)]


@pytest.mark.parametrize(("capability", "check"), CHECKS)
def test_conformance(url: str, capability: Capability, check: Check) -> None:
    async def run() -> None:
        async with AsyncRedisSaver.from_conn_string(url) as saver:
            if capability not in DetectedCapabilities.from_instance(saver).detected:
                pytest.skip(f"LangGraph's checkpointer for Redis has no {capability.value}")
            await check(saver)

    asyncio.run(run())
