"""Makes the writes of a redis-py client safe to retry: each gets an id, and runs at most once.

    client = use_once(redis.Redis("127.0.0.1", 7001))
    client.incrby("balance", 25)

Copy this file into your project. docs/manual/retries.md explains it.
"""

import random
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any

import redis  # type: ignore[import-not-found]

# For how long a write is repeated. This must be well below the ten minutes for which its receipt is kept.
PATIENCE_S = 60
LOST_WATCH = "The connection with the WATCH was lost. The transaction may have run."

Args = tuple[Any, ...]


def text(name: str | bytes) -> str:
    """A word of a command, in lower case."""
    return (name.decode("latin-1") if isinstance(name, bytes) else name).lower()


def is_temporary(error: Exception) -> bool:
    """Whether the same request may succeed later."""
    if isinstance(error, redis.AuthenticationError):
        return False
    lost = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ClusterDownError)
    return isinstance(error, lost) or str(error).startswith(("UNCERTAIN ", "NOQUORUM "))


def repeat(send: Callable[[], Any]) -> Any:
    """Sends a request until it has a reply."""
    deadline, pause_s = time.monotonic() + PATIENCE_S, 0.01
    while True:
        try:
            return send()
        except redis.RedisError as error:
            if not is_temporary(error) or time.monotonic() > deadline:
                raise
        time.sleep(random.uniform(0, pause_s))
        pause_s = min(2 * pause_s, 1)


def use_once(client: Any) -> Any:
    """Changes a client so that its writes, scripts, pipelines and transactions use KV.ONCE. Returns the client."""

    def names(category: str) -> set[str]:
        found = repeat(lambda: client.command_list(category=category))
        return {text(name).replace("|", " ") for name in found}

    blocking = names("blocking")
    reads, writes = names("read") - blocking, (names("write") | {"eval", "evalsha", "fcall"}) - blocking
    execute_command, pipeline = client.execute_command, client.pipeline
    # After NOSCRIPT, redis-py loads the script and calls it again. That call must keep the id.
    refused = threading.local()

    def is_write(args: Args) -> bool:
        words = [text(arg[:20]) if isinstance(arg, str | bytes) else "" for arg in args[:9]]
        if words[0] == "xreadgroup":
            return "block" not in words
        return text(args[0]) in writes or " ".join(words[:2]) in writes

    def with_id(args: Args, options: dict[str, Any], once_id: str) -> tuple[Args, dict[str, Any]]:
        if not is_write(args) or text(args[0]) == "kv.once":
            return args, options
        return ("KV.ONCE", once_id, *args[0].split(), *args[1:]), {**options, "inner": args[0]}

    def parse_reply(reply: Any, inner: str = "", **options: Any) -> Any:
        parse = client.response_callbacks.get(inner)
        return parse(reply, **options) if parse else reply

    def execute_command_once(*args: Any, **options: Any) -> Any:
        if not is_write(args):
            return execute_command(*args, **options)
        refused_args, refused_id = vars(refused).pop("call", (None, None))
        once_id = refused_id if args == refused_args else uuid.uuid4().hex
        request, options = with_id(args, options, once_id)
        try:
            return repeat(lambda: execute_command(*request, **options))
        except redis.exceptions.NoScriptError:
            refused.call = (args, once_id)
            raise

    def pipeline_once(*args: Any, **options: Any) -> Any:
        pipe = pipeline(*args, **options)
        execute = pipe.execute

        def execute_once(raise_on_error: bool = True) -> Any:
            commands, scripts = pipe.command_stack, pipe.scripts
            if not any(is_write(args) for args, _ in commands):
                return execute(raise_on_error)
            is_multi = pipe.transaction or pipe.explicit_transaction
            has_own_id = text(commands[0][0][0]) == "kv.once"
            marker: list[Any] = [(("KV.ONCE", uuid.uuid4().hex), {})] if is_multi and not has_own_id else []
            wrapped = commands if is_multi else [with_id(args, options, uuid.uuid4().hex) for args, options in commands]
            # Outside of a MULTI, commands such as BLPOP and PUBLISH have no id.
            may_repeat = is_multi or all(is_write(args) or text(args[0]) in reads for args, _ in commands)

            def send() -> Any:
                pipe.command_stack, pipe.scripts, pipe.explicit_transaction = marker + wrapped, scripts, is_multi
                replies = execute(raise_on_error=False)[len(marker) :]
                for reply in replies if may_repeat and not is_multi else []:
                    if isinstance(reply, Exception) and is_temporary(reply):
                        raise reply
                if raise_on_error:
                    pipe.raise_first_error(commands, replies)
                return replies

            if not pipe.watching:
                return repeat(send) if may_repeat else send()
            try:
                return send()
            except redis.WatchError as error:
                # redis-py reports a lost connection as a conflict, and applications would then run the transaction again.
                if "occurred while watching" in str(error):
                    raise redis.ConnectionError(LOST_WATCH) from error
                raise

        pipe.execute = execute_once
        return pipe

    client.set_response_callback("KV.ONCE", parse_reply)
    client.execute_command, client.pipeline = execute_command_once, pipeline_once
    return client
