"""A Sentinel client that verifies host names. Arguments: the CA's certificate, and the ports of all nodes."""

import sys

import redis

tls = {"ssl": True, "ssl_ca_certs": sys.argv[1], "ssl_check_hostname": True, "socket_timeout": 60}
nodes = [("localhost", int(port)) for port in sys.argv[2:]]
for node in nodes:
    sentinel = redis.Sentinel([node], sentinel_kwargs=tls, **tls)
    told = [sentinel.discover_master("mymaster"), *sentinel.discover_slaves("mymaster")]
    assert set(told) <= set(nodes), told
    assert sentinel.master_for("mymaster").set("k", 1)
