"""Tests the Helm chart, as root: `main.py chart`, or `main.py pods PROGRAM [PART]...` with parts of `pods.PARTS`.

Everything runs in new namespaces for network, mounts and processes. So it reaches no other host, and ends with the test.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import chart
import pods
from control_plane import TOOL, ControlPlane, run


def isolate(arguments: list[str]) -> None:
    is_pods = arguments[:1] == ["pods"] and len(arguments) > 1 and {*arguments[2:]} <= {*pods.PARTS}
    if os.geteuid() != 0 or not (is_pods or arguments == ["chart"]):
        sys.exit(__doc__)
    # The tools are installed while there is a network.
    for command in ("etcd --version", "kube-apiserver --version", "helm version"):
        run(TOOL, *command.split())
    scratch = tempfile.mkdtemp(prefix="dstore-kubernetes-")
    environment = {
        name: os.environ[name] for name in {"PATH", "HOME", "DSTORE_CACHE", "XDG_CACHE_HOME"} & {*os.environ}
    }
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    if subprocess.call([*unshare, sys.executable, "-u", __file__, "inside", scratch, *arguments], env=environment):
        sys.exit(f"The logs are in {scratch}")
    shutil.rmtree(scratch)


def inside(scratch: str, test: str, program: str = "", *parts: str) -> None:
    assert os.getpid() == 1, "not in the test's namespaces"
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    plane = ControlPlane(Path(scratch))
    if test == "chart":
        chart.check(plane)
    else:
        pods.check(plane, Path(program), parts)
    print("passed")


if sys.argv[1:2] == ["inside"]:
    inside(*sys.argv[2:])
else:
    isolate(sys.argv[1:])
