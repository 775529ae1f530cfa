"""The life of a release, with running pods and under load."""

import contextlib
import itertools
import json
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from control_plane import CORE, SET, ControlPlane, Json, run, until
from kubelet import DOMAIN, Kubelet
from load import PREFIXES, Load

RECORD = f"{CORE}/configmaps/dstore-cluster"


class Release:
    def __init__(self, plane: ControlPlane, program: Path) -> None:
        self.plane, self.program, self.kubelet = plane, program, Kubelet(plane, program)
        self.pods = self.kubelet.pods
        self.kubelet.held = {0, 1, 2}
        plane.helm("install")
        self.load = Load(self.kubelet, plane.secret("dstore")["password"])

    def status(self, ordinal: int) -> Json:
        if ordinal not in self.pods or not (status := self.pods[ordinal].fetch("/status")):
            raise ConnectionError(f"pod {ordinal} has no status")
        return json.loads(status)

    def is_whole(self) -> bool:
        """Whether exactly the wanted pods are members, up to date, and hold three copies of each range."""
        wanted = self.plane.get(SET)
        count, state = wanted["spec"]["replicas"], wanted["status"]
        if state.get("observedGeneration") != wanted["metadata"]["generation"]:
            return False
        if {len(self.kubelet.ready()), state["replicas"], state.get("updatedReplicas")} != {count}:
            return False
        statuses = [self.status(ordinal) for ordinal in range(count)]
        nodes = {status["node"] for status in statuses}
        ranges = [replica for status in statuses for replica in status["ranges"]]
        return all({member["node"] for member in status["members"]} == nodes for status in statuses) and all(
            replica["leader"] and len(nodes & {*replica["voters"]}) == min(3, count) for replica in ranges
        )

    def settle(self) -> None:
        until("the cluster is whole", self.is_whole)

    def logs(self, ordinal: int, text: str) -> None:
        def has_logged() -> bool:
            pod = self.pods.get(ordinal)
            return bool(pod) and not pod.is_gone and pod.is_running() and text in pod.log()

        until(f"pod {ordinal} logs '{text}'", has_logged)

    def scale(self, replicas: int) -> None:
        self.plane.scale(replicas)

    def directory(self, ordinal: int) -> Path:
        """A pod's data directory, as seen from outside."""
        uid: str = self.plane.get(f"{CORE}/persistentvolumeclaims/data-dstore-{ordinal}")["metadata"]["uid"]
        return self.plane.scratch / "volumes" / uid / "node"

    def tool(self, command: str) -> str:
        return self.pods[0].execute("dstore", "cluster", *command.split())

    def start_in_order(self, order: tuple[int, ...]) -> None:
        for ordinal in order[:-1]:
            self.kubelet.held.remove(ordinal)
            self.logs(ordinal, "a new cluster needs all pods")
        self.kubelet.held.clear()

    @contextlib.contextmanager
    def step(self, name: str, keeps_majority: bool = True) -> Iterator[None]:
        print(name, end=": ")
        began = time.monotonic()
        self.load.refusals.clear()
        yield
        self.settle()
        self.load.verify()
        refusals = self.load.refusals
        print(f"{time.monotonic() - began:.0f} s, {len(self.load.acknowledged)} writes so far, {len(refusals)} errors")
        assert not keeps_majority or not any("NOQUORUM" in refusal for refusal in refusals), refusals


def install(release: Release) -> None:
    with release.step("install, and the first pod loses its volume meanwhile", keeps_majority=False):
        release.kubelet.held.remove(0)
        release.logs(0, "a new cluster needs all pods")
        release.kubelet.held.add(0)
        release.kubelet.crash(0, loses_volume=True)
        release.kubelet.held = {0}
        release.load.goes_on()
        release.kubelet.held.clear()
    assert "memory_bytes_max is 1GiB" in release.pods[1].log()
    for prefix in PREFIXES[1:]:
        release.tool(f"split {prefix}")
    places = sorted(node["place"] for node in release.status(0)["placement"]["nodes"])
    assert places == [["zone=a", "host=m0"], ["zone=b", "host=m1"], ["zone=c", "host=m2"]], places


def scale(release: Release) -> None:
    with release.step("3 to 6, and one range wholly on the new pods"):
        release.tool("placement --pause")
        release.scale(6)
        release.settle()
        for old in range(3):
            release.tool(f"move 1 --from {release.status(old)['node']} --to {release.status(old + 3)['node']}")
        release.tool("placement --resume")
    with release.step("6 to 3"):
        # So little data would have drained before SIGTERM.
        release.kubelet.is_api_reachable = False
        release.scale(3)
        for ordinal in (3, 4, 5):
            release.logs(ordinal, "waiting to stop")
        release.kubelet.is_api_reachable = True
    assert [release.pods[ordinal].exit_codes[0] for ordinal in (3, 4, 5)] == [4, 4, 4]
    assert "this node drains" in release.pods[3].log()
    with release.step("3 to 4, on the volume of a removed node"):
        release.scale(4)
        release.plane.helm("upgrade", "--reuse-values")
        assert release.plane.get(SET)["spec"]["replicas"] == 4
    with release.step("4 to 3, while that pod is down"):
        release.kubelet.held.add(3)
        release.kubelet.crash(3)
        release.scale(3)
    with release.step("3 to 4, on the volume of a node that has missed its removal"):
        release.kubelet.held.clear()
        release.scale(4)
    with release.step("4 to 1"):
        release.scale(1)
    with release.step("1 to 3"):
        release.scale(3)


def restart(release: Release) -> None:
    with release.step("a rolling update, which waits for a pod behind a partition"):
        release.pods[0].set_connected(False)
        until("the partition is noticed", lambda: not release.pods[0].is_ready)
        release.plane.helm("upgrade", "settings.clients_max=500")
        release.logs(2, "lacks its copy at dstore-0")
        release.load.goes_on()
        assert release.pods[2].is_running() and not release.pods[2].is_ready
        release.pods[0].set_connected(True)
        release.load.refusals.clear()
    assert release.load.ask(release.pods[0], "CONFIG GET maxclients") == ["maxclients", "500"]
    with release.step("all pods are deleted at once, and take turns"):
        before = release.kubelet.ready()
        release.plane.call("DELETE", f"{CORE}/pods")

        def have_stopped() -> bool:
            assert sum(release.pods[ordinal].is_running() for ordinal in range(3)) >= 2
            return all(pod.exit_codes == [0] for pod in before)

        until("all have stopped", have_stopped)
        assert all("no range lacks a copy" in pod.log() for pod in before)
    with release.step("all pods are killed at once, and cannot reach the API server", keeps_majority=False):
        release.kubelet.is_api_reachable = False
        release.kubelet.crash(0, 1, 2)
    release.kubelet.is_api_reachable = True


def repair(release: Release) -> None:
    def run_out_of_memory(gibibytes: int, *ordinals: int) -> None:
        release.kubelet.platform.memory_needed = {f"dstore-{ordinal}": gibibytes << 30 for ordinal in ordinals}
        for ordinal in ordinals:
            release.pods[ordinal].signal(signal.SIGKILL)
        until("the pods have crashed", lambda: all(release.pods[ordinal].exit_codes for ordinal in ordinals))
        release.plane.helm("upgrade", f"resources.limits.memory={gibibytes}Gi")

    with release.step("pod 0 runs out of memory at each start, and an upgrade raises the limit"):
        run_out_of_memory(3, 0)
    with release.step("all pods do", keeps_majority=False):
        run_out_of_memory(4, 0, 1, 2)
    release.kubelet.platform.memory_needed = {}


def expire_token(release: Release) -> None:
    with release.step("the token of a pod expires while it waits to stop"):
        release.kubelet.held.add(0)
        release.kubelet.crash(0)
        waiting = release.pods[2]
        release.plane.call("DELETE", f"{CORE}/pods/dstore-2")
        release.logs(2, "waiting to stop")
        waiting.set_token(is_valid=False)
        release.logs(2, "waiting to stop: Kubernetes answers 401")
        for has_dns in (False, True):
            release.kubelet.has_dns = has_dns
            # Longer than a pod takes to conclude that it was uninstalled.
            time.sleep(20)
            assert waiting.is_running(), waiting.log()
        release.load.goes_on()
        waiting.set_token(is_valid=True)
        release.kubelet.held.clear()
        until("it stops in its turn", lambda: waiting.exit_codes == [0])


def change_platform(release: Release) -> None:
    for families in ((6,), (4,), (6, 4), (4, 6)):
        with release.step(f"pods with the IP versions {families}", keeps_majority=False):
            release.kubelet.platform.families = families
            release.kubelet.crash(0, 1, 2)
        release.tool("status --wait")
        assert all(
            release.load.ask(pod, "PING", address=at) == "PONG" for pod in release.pods.values() for at in pod.addresses
        )
    with release.step("the platform assigns another user id, on the same volumes"):
        release.plane.helm(
            "upgrade", *(f"podSecurityContext.{id}=null" for id in ("runAsUser", "runAsGroup", "fsGroup"))
        )
    assert release.pods[0].execute("id", "-u").split() == [str(release.kubelet.platform.assigned_id)]
    with release.step("that user gets a new volume"):
        release.kubelet.crash(0, loses_volume=True)


def uninstall(release: Release) -> None:
    with release.step("uninstall and install", keeps_majority=False):
        release.plane.helm("uninstall")
        until("the pods are gone", lambda: not release.plane.names(f"{CORE}/pods"))
        release.plane.helm("install")


def lose_volumes(release: Release) -> None:
    for ordinal in (0, 2):
        with release.step(f"pod {ordinal} loses its volume"):
            release.kubelet.crash(ordinal, loses_volume=True)
    with release.step("pod 0 loses its volume and the record, while the others are silent", keeps_majority=False):
        for ordinal in (1, 2):
            release.pods[ordinal].signal(signal.SIGSTOP)
        release.plane.call("DELETE", RECORD)
        release.kubelet.crash(0, loses_volume=True)
        release.logs(0, "a new cluster needs all pods")
        for ordinal in (1, 2):
            release.pods[ordinal].signal(signal.SIGCONT)


def roll_back_volumes(release: Release) -> None:
    def stop(ordinal: int) -> None:
        pod = release.pods[ordinal]
        release.kubelet.held.add(ordinal)
        release.kubelet.crash(ordinal)
        until("the process has ended", lambda: not pod.is_running())

    def roll_back(ordinal: int, *also_down: int) -> None:
        directory = release.directory(ordinal)
        stop(ordinal)
        run("cp", "-a", directory, f"{directory}.copy")
        release.kubelet.held.clear()
        until("the pod runs again", lambda: not release.pods[ordinal].is_gone)
        release.settle()
        # Pod 0 acknowledges all writes from now on, so a recovery from it loses none.
        stop(ordinal)
        release.load.goes_on()
        for other in also_down:
            stop(other)
        run("rm", "-r", directory)
        run("mv", f"{directory}.copy", directory)
        release.kubelet.held.remove(ordinal)
        release.logs(ordinal, "It asks the cluster to remove it")

    with release.step("pod 1 starts on an old copy of its volume, and deletes it", keeps_majority=False):
        roll_back(1)
    assert not any(release.directory(1).glob("outdated-*"))
    old = {ordinal: release.status(ordinal)["node"] for ordinal in (1, 2)}
    addresses = [member["peer_address"] for member in release.status(0)["members"] if member["node"] in old.values()]
    with release.step("it does so while pod 2 is down, and both keep their data in a recovery", keeps_majority=False):
        roll_back(1, 2)
        access = f"--peer dstore-0.dstore-peers.{DOMAIN}:7379 --cluster-secret-file /secrets/cluster-secret"
        release.tool(f"recover {' '.join(addresses)} {access} --yes")
        release.kubelet.held.clear()
    for ordinal, node in old.items():
        kept = release.directory(ordinal) / f"outdated-{node}"
        run(release.program, "debug", "recover", kept, "--inventory", kept / "inventory")
        run("rm", "-r", kept)


def lose_all_volumes(release: Release) -> None:
    print("all volumes are lost: the pods wait")
    release.kubelet.crash(0, 1, 2, loses_volume=True)
    for ordinal in range(3):
        release.logs(ordinal, "waiting to join")
    assert {release.plane.get(RECORD)["data"]["cluster"]} == release.load.clusters and not release.kubelet.ready()
    release.load.stop()


def found_in_every_order(release: Release) -> None:
    for order in itertools.permutations(range(3)):
        print(f"a new cluster, in the order {order}")
        release.kubelet.held = {0, 1, 2}
        release.kubelet.crash(0, 1, 2, loses_volume=True)
        release.plane.call("DELETE", RECORD)
        release.start_in_order(order)
        release.settle()
        assert {release.status(ordinal)["cluster"] for ordinal in order} == {
            release.plane.get(RECORD)["data"]["cluster"]
        }


def back_up_with_tls(release: Release, program: Path) -> None:
    print("TLS, and a backup")
    plane, files = release.plane, release.plane.scratch / "certificates"
    run(program, "cert", files, f"--name=dstore.{DOMAIN}", f"--name=*.dstore-peers.{DOMAIN}")
    for name in ("node", "client"):
        keys = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": "ca.crt"}
        data = {key: (files / file).read_text() for key, file in keys.items()}
        plane.call("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": data})
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    plane.call("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": claim})
    release.load.ask(release.pods[0], "SET kept 1")
    tls = "tls.existingSecret=node,tls.clientSecret=client"
    plane.helm("upgrade", tls, "backup.schedule=@daily,backup.existingClaim=backups")
    release.settle()
    release.tool("status --wait")
    plane.start_backup()
    history = release.kubelet.history.values()
    job = until("the backup ends", lambda: [pod for pod in list(history) if "backup" in pod.name and pod.exit_codes])[0]
    assert job.exit_codes == [0], job.log()


def restore(release: Release, program: Path) -> None:
    print("pause, and restore onto the first pod's volume")
    plane = release.plane
    release.scale(0)
    until("the pods are gone", lambda: plane.get(SET)["status"]["replicas"] == 0)
    plane.call("DELETE", RECORD)
    run("rm", "-r", *plane.scratch.glob("volumes/*/node"))
    [backups] = plane.scratch.glob("volumes/*/dstore")
    directory = release.directory(0)
    run(program, "restore", backups, "--data-dir", directory)
    run("chown", "-R", "999", directory)
    release.scale(3)
    release.settle()
    until("the key is back", lambda: release.status(2)["keys"] == 1)


def begin_anew(release: Release) -> None:
    """Ends the load, so it is the last part."""
    lose_all_volumes(release)
    found_in_every_order(release)
    back_up_with_tls(release, release.program)
    restore(release, release.program)


ORDER = (scale, restart, repair, expire_token, lose_volumes, roll_back_volumes, change_platform, uninstall, begin_anew)
PARTS = {part.__name__: part for part in ORDER}


def check(plane: ControlPlane, program: Path, parts: tuple[str, ...]) -> None:
    release = Release(plane, program)
    install(release)
    for name, part in PARTS.items():
        if name in parts or not parts:
            part(release)
    release.load.stop()
    print("the namespace is deleted")
    plane.call("DELETE", CORE)
    until("all pods have stopped", lambda: not any(pod.is_running() for pod in release.pods.values()))
    for pod in release.kubelet.history.values():
        assert {*pod.exit_codes} <= {0, 4, -signal.SIGKILL}, pod.log()
