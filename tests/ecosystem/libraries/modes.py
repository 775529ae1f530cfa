"""redis-py and Valkey GLIDE. See run.py."""

import json
import os
import pathlib
import select
import sys
import time
from typing import Any

import glide_sync as glide
import redis

settings = json.loads(sys.argv[1])
hosts, port, password, ca = (settings[name] for name in ("hosts", "port", "password", "ca"))
options = {"password": password, "socket_timeout": 10} | ({"ssl": True, "ssl_ca_certs": ca} if ca else {})
glide.Logger.set_logger_config(glide.LogLevel.OFF)


def glide_options(hosts: list[str], advanced: type) -> dict[str, Any]:
    tls = ca and glide.TlsAdvancedConfiguration(root_pem_cacerts=pathlib.Path(ca).read_bytes())
    return {
        "addresses": [glide.NodeAddress(host, port) for host in hosts],
        "use_tls": bool(ca),
        "credentials": password and glide.ServerCredentials(password),
        "request_timeout": 5000,
        "advanced_config": advanced(connection_timeout=10000, tls_config=tls),
    }


def glide_single(hosts: list[str], **more: Any) -> glide.GlideClient:
    common = glide_options(hosts, glide.AdvancedGlideClientConfiguration)
    return glide.GlideClient.create(glide.GlideClientConfiguration(**common, **more))


def scan(client: Any) -> list[bytes]:
    if isinstance(client, glide.GlideClient):
        return client.custom_command(["KEYS", "key:*"])
    if not isinstance(client, glide.GlideClusterClient):
        return list(client.scan_iter(match="key:*", count=1000))
    cursor, keys = glide.ClusterScanCursor(), []
    while not cursor.is_finished():
        cursor, page = client.scan(cursor, match="key:*", count=1000)
        keys += page
    assert client.dbsize() < 2 * len(keys)
    return keys


def check(name: str, client: Any, attempts: int) -> None:
    for left in reversed(range(attempts)):
        try:
            assert client.incr(name) == int(client.get(name)), name
            assert len(scan(client)) == settings["keys"], name
            return
        except (redis.RedisError, glide.GlideError):
            if not left:
                raise
            time.sleep(0.5)


sentinel = redis.Sentinel([(host, port) for host in hosts], sentinel_kwargs=options, **options)
of_cluster = glide_options(hosts, glide.AdvancedGlideClusterClientConfiguration)
replicas = redis.cluster.LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
clients = {
    "redis-py single": redis.Redis(hosts[1], port, **options),
    "redis-py Sentinel": sentinel.master_for("mymaster"),
    "redis-py Sentinel replica": sentinel.slave_for("mymaster"),
    "redis-py cluster": redis.RedisCluster(hosts[1], port, load_balancing_strategy=replicas, **options),
    "GLIDE single": glide_single(hosts[1:2], node_discovery_mode=glide.NodeDiscoveryMode.STATIC),
    "GLIDE cluster": glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(**of_cluster)),
}
for name, client in clients.items():
    check(name, client, 1)
check("GLIDE addresses", glide_single(hosts, read_from=glide.ReadFrom.PREFER_REPLICA), 1)
if settings["fault"] != "kill":
    clients["redis-py moved"] = redis.Redis(hosts[0], port, **options)
    clients["redis-py moved"].ping()
print("ready", flush=True)
count = 0
while not select.select([sys.stdin], [], [], 0.01)[0]:
    if settings["fault"] != "kill":
        count += 1
        assert clients["redis-py moved"].incr("python") == count
for name, client in clients.items():
    check(name, client, 30)
    print("ok", name, flush=True)
# redis-py would wait for the end of MOVING's time.
os._exit(0)
