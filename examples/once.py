"""Makes the writes of a redis-py client safe to retry: each gets an id, and runs at most once.

    client = use_once(redis.Redis("127.0.0.1", 7001))
    client.incrby("balance", 25)

Copy this file into your project. docs/manual/retries.md explains it.

Derived clients, such as `ts().pipeline()`, share only the connection pool with their parent. So this module replaces
methods of redis-py's classes. They act as before for every pool that `use_once` has not marked.
"""

import random
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import redis  # type: ignore[import-not-found]

# For how long a write is repeated. This must be well below the ten minutes for which its receipt is kept.
PATIENCE_S = 60
LOST_WATCH = "The connection with the WATCH was lost. The transaction may have run."

Args = tuple[Any, ...]
Options = dict[str, Any]
Pipeline = redis.client.Pipeline

# After NOSCRIPT, redis-py loads the script and calls it again. That call must keep the id.
refused = threading.local()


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


@contextmanager
def reporting_lost_watch() -> Iterator[None]:
    """redis-py reports a lost connection as a conflict, and applications would then run the transaction again."""
    try:
        yield
    except redis.WatchError as error:
        if "while watching" in str(error):
            raise redis.ConnectionError(LOST_WATCH) from error
        raise


class Commands:
    """The server's commands, by category."""

    def __init__(self, client: Any) -> None:
        def names(category: str) -> set[str]:
            found = repeat(lambda: client.command_list(category=category))
            return {text(name).replace("|", " ") for name in found}

        self.blocking = names("blocking")
        self.reads, self.writes = names("read") - self.blocking, names("write") | {"eval", "evalsha", "fcall"}

    def is_write(self, args: Args) -> bool:
        words = [text(arg[:20]) if isinstance(arg, str | bytes) else "" for arg in args[:2]]
        return text(args[0]) in self.writes or " ".join(words) in self.writes

    def takes_id(self, args: Args) -> bool:
        """Whether a command outside of a MULTI is a write that cannot block."""
        if text(args[0]) != "xreadgroup":
            return self.is_write(args) and text(args[0]) not in self.blocking
        options = [text(arg[:20]) for arg in args[4:] if isinstance(arg, str | bytes)] + ["streams"]
        return "block" not in options[: options.index("streams")]

    def with_id(self, args: Args, options: Options, once_id: str = "") -> tuple[Args, Options]:
        if not self.takes_id(args) or text(args[0]) == "kv.once":
            return args, options
        return ("KV.ONCE", once_id or uuid.uuid4().hex, *args[0].split(), *args[1:]), {**options, "inner": args[0]}


def replaces(owner: type) -> Callable[[Callable[..., Any]], None]:
    """Replaces the method of the same name for marked pools. The new one also gets the old one, and the commands."""

    def install(new: Callable[..., Any]) -> None:
        old = getattr(owner, new.__name__)

        def method(self: Any, *args: Any, **options: Any) -> Any:
            commands = getattr(self.connection_pool, "once_commands", None)
            return new(self, old, commands, *args, **options) if commands else old(self, *args, **options)

        setattr(owner, new.__name__, method)

    return install


@replaces(redis.Redis)
def parse_response(client: Any, old: Any, _: Commands, /, connection: Any, command_name: str, **options: Any) -> Any:
    """The reply to KV.ONCE is that of the command inside."""
    return old(client, connection, options.pop("inner", command_name), **options)


@replaces(redis.Redis)
def execute_command(client: Any, old: Any, commands: Commands, /, *args: Any, **options: Any) -> Any:
    if not commands.takes_id(args):
        return old(client, *args, **options)
    refused_args, refused_id = vars(refused).pop("call", (None, None))
    once_id = refused_id if args == refused_args else uuid.uuid4().hex
    request, options = commands.with_id(args, options, once_id)
    try:
        return repeat(lambda: old(client, *request, **options))
    except redis.exceptions.NoScriptError:
        refused.call = (args, once_id)
        raise


@replaces(Pipeline)
def immediate_execute_command(pipe: Any, old: Any, commands: Commands, /, *args: Any, **options: Any) -> Any:
    """A command between WATCH and MULTI."""
    if not commands.is_write(args):
        return old(pipe, *args, **options)
    request, options = commands.with_id(args, options)
    with reporting_lost_watch():
        return old(pipe, *request, **options)


@replaces(Pipeline)
def execute(pipe: Any, old: Any, commands: Commands, /, raise_on_error: bool = True) -> Any:
    stack, scripts = pipe.command_stack, pipe.scripts
    is_multi = pipe.transaction or pipe.explicit_transaction
    publishes = is_multi and any(text(args[0]) in ("publish", "spublish") for args, _ in stack)
    if not publishes and not any(commands.is_write(args) for args, _ in stack):
        return old(pipe, raise_on_error)
    has_own_id = text(stack[0][0][0]) == "kv.once"
    marker: list[Any] = [(("KV.ONCE", uuid.uuid4().hex), {})] if is_multi and not has_own_id else []
    wrapped = stack if is_multi else [commands.with_id(args, options) for args, options in stack]
    # Outside of a MULTI, commands such as BLPOP and PUBLISH have no id.
    may_repeat = is_multi or all(commands.takes_id(args) or text(args[0]) in commands.reads for args, _ in stack)

    def send() -> Any:
        pipe.command_stack, pipe.scripts, pipe.explicit_transaction = marker + wrapped, scripts, is_multi
        replies = old(pipe, raise_on_error=False)[len(marker) :]
        for reply in replies if may_repeat and not is_multi else []:
            if isinstance(reply, Exception) and is_temporary(reply):
                raise reply
        if raise_on_error:
            pipe.raise_first_error(stack, replies)
        return replies

    if not pipe.watching:
        return repeat(send) if may_repeat else send()
    with reporting_lost_watch():
        return send()


def use_once(client: Any) -> Any:
    """Makes the writes of a client, and of all that share its connection pool, use KV.ONCE. Returns the client."""
    if not isinstance(client, redis.Redis):
        raise TypeError("use_once needs a redis.Redis, not a client for asyncio or a cluster.")
    client.connection_pool.once_commands = Commands(client)
    return client
