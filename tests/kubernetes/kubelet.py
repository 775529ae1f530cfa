"""Stands in for scheduler, kubelet and DNS: runs the API server's pods as processes.

Each has its own network namespace with a new address, a read-only root with its volumes, its user, and process id 1.
"""

import contextlib
import http.client
import itertools
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path

from control_plane import CORE, GATEWAY, NAMESPACE, PORT, ControlPlane, Json, run, spawn, until

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
MACHINES = 6


class Pod:
    def __init__(self, plane: ControlPlane, manifest: Json, number: int) -> None:
        self.manifest = manifest
        self.name = manifest["metadata"]["name"]
        self.address = f"10.77.0.{number}"
        self.is_ready = False
        self.is_gone = False
        self.exit_codes: list[int] = []
        self._plane, self._spec, self._link = plane, manifest["spec"], f"pod{number}"
        [self._container] = self._spec["containers"]
        self._root = plane.scratch / self._link
        self._log = plane.scratch / f"{self.name}.{number}.log"
        self._path = f"{CORE}/pods/{self.name}"
        self._environment = {"PATH": f"/image:{os.environ['PATH']}", "KUBERNETES_SERVICE_HOST": GATEWAY}
        self._environment["KUBERNETES_SERVICE_PORT"] = str(PORT)
        for variable in self._container["env"]:
            source = variable.get("valueFrom")
            self._environment[variable["name"]] = self._field(source) if source else self._expand(variable["value"])
        self._connect()
        self._make_root()
        self._process = self._start()

    def _field(self, source: Json) -> str:
        part, key = source["fieldRef"]["fieldPath"].split(".")
        return self.manifest[part][key]

    def _expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self._environment[found[1]], text)

    def _connect(self) -> None:
        link = self._link
        outside = f"netns add {link}\nlink add {link} up master pods type veth peer eth0 netns {link}\n"
        run("ip", "-batch", "-", input=outside)
        inside = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run("ip", "-n", link, "-batch", "-", input=inside)

    def _make_root(self) -> None:
        for name in ("proc", "sys/fs/cgroup"):
            (self._root / name).mkdir(parents=True)
        # The limit is shown, but not enforced.
        if memory := self._container["resources"].get("limits", {}).get("memory"):
            (self._root / "sys/fs/cgroup/memory.max").write_text(str(int(memory.removesuffix("Gi")) << 30))
        binds = {name: Path(name) for name in ("/usr", "/bin", "/lib", "/lib64") if Path(name).exists()}
        binds |= {"/etc": self._plane.scratch / "etc", "/image": self._plane.scratch / "image"}
        writable, group = set(), self._spec["securityContext"]["fsGroup"]
        volumes = {volume["name"]: volume for volume in self._spec["volumes"]}
        for mount in self._container["volumeMounts"]:
            volume, path = volumes[mount["name"]], mount["mountPath"]
            if claim := volume.get("persistentVolumeClaim"):
                uid = self._plane.get(f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
                binds[path] = self._plane.scratch / "volumes" / uid
                run("install", "-d", "-m", "2775", "-g", group, binds[path])
                writable.add(path)
                continue
            [kind] = set(volume) - {"name"}
            (self._root / path[1:]).mkdir(parents=True)
            for source in volume[kind].get("sources", [volume]):
                for name, text in self._files(source).items():
                    file = self._root / path[1:] / name
                    file.write_text(text)
                    file.chmod(volume[kind]["defaultMode"])
                    os.chown(file, 0, group)
        for path in binds:
            (self._root / path[1:]).mkdir()
        for path, source in {"/": self._root, **binds}.items():
            run("mount", "-o", "bind" if path in writable else "bind,ro", source, self._root / path[1:])

    def _files(self, source: Json) -> dict[str, str]:
        if token := source.get("serviceAccountToken"):
            path = f"{CORE}/serviceaccounts/{self._spec['serviceAccountName']}/token"
            request = {"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": self.name}}}
            return {token["path"]: self._plane.call("POST", path, request)["status"]["token"]}
        if fields := source.get("downwardAPI"):
            return {item["path"]: self._field(item) for item in fields["items"]}
        if named := source.get("secret"):
            data = self._plane.secret(named.get("name") or named["secretName"])
        else:
            named = source["configMap"]
            data = self._plane.get(f"{CORE}/configmaps/{named['name']}")["data"]
        return {item["path"]: data[item["key"]] for item in named["items"]} if "items" in named else data

    def _enter(self) -> list[str]:
        user = "--userspec={runAsUser}:{runAsGroup}".format(**self._spec["securityContext"])
        unshare = ["unshare", "--pid", "--fork", f"--mount-proc={self._root}/proc"]
        return ["nsenter", f"--net=/run/netns/{self._link}", *unshare, "chroot", user, str(self._root)]

    def _start(self) -> subprocess.Popen[bytes]:
        command = [*self._enter(), *map(self._expand, self._container["command"] + self._container["args"])]
        with self._log.open("a") as log:
            return subprocess.Popen(command, env=self._environment, stdout=log, stderr=log, start_new_session=True)

    def execute(self, *command: str) -> str:
        return run(*self._enter(), *command, env=self._environment)

    def log(self) -> str:
        return self._log.read_text()

    def is_running(self) -> bool:
        return self._process.poll() is None

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    def set_connected(self, is_connected: bool) -> None:
        run("ip", "link", "set", self._link, "up" if is_connected else "down")

    def fetch(self, path: str, port: str = "admin") -> bytes:
        """The body of a successful answer, or nothing."""
        [number] = (named["containerPort"] for named in self._container["ports"] if named["name"] == port)
        with contextlib.closing(http.client.HTTPConnection(self.address, number, timeout=4)) as connection:
            try:
                connection.request("GET", path)
                answer = connection.getresponse()
                return answer.read() if answer.status == 200 else b""
            except (OSError, http.client.HTTPException):
                return b""

    def _report(self, phase: str) -> None:
        status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(self.is_ready)}]}
        # The uid keeps the report from a later pod of this name.
        with contextlib.suppress(OSError):
            metadata = {"uid": self.manifest["metadata"]["uid"]}
            self._plane.call("PATCH", f"{self._path}/status", {"metadata": metadata, "status": status})

    def _probe(self, kind: str, passed_at: dict[str, float]) -> bool:
        probe = self._container[kind]
        if self.fetch(probe["httpGet"]["path"], probe["httpGet"]["port"]):
            passed_at[kind] = time.monotonic()
        return time.monotonic() - passed_at.get(kind, 0) < probe["periodSeconds"] * probe["failureThreshold"]

    def supervise(self) -> None:
        self._report("Running")
        if self._spec["restartPolicy"] == "Never":
            self.exit_codes.append(self._process.wait())
            self._report("Failed" if self._process.returncode else "Succeeded")
            return
        passed_at = {"livenessProbe": time.monotonic()}
        while not self.is_gone and "deletionTimestamp" not in self.manifest["metadata"]:
            if not self.is_running() and not self.is_gone:
                assert self._process.returncode == 4, f"only a removed node ends by itself: {self.log()}"
                self.exit_codes.append(self._process.returncode)
                self._process, passed_at = self._start(), {"livenessProbe": time.monotonic()}
            assert self._probe("livenessProbe", passed_at), f"{self.name} fails its liveness probe"
            if self._probe("readinessProbe", passed_at) != self.is_ready:
                self.is_ready = not self.is_ready
                self._report("Running")
            time.sleep(1)
        self.is_ready = False
        if not self.is_gone:
            self.execute(*self._container["lifecycle"]["preStop"]["exec"]["command"])
        self.signal(signal.SIGKILL if self.is_gone else signal.SIGTERM)
        self.exit_codes.append(self._process.wait(self._spec["terminationGracePeriodSeconds"]))
        self.set_connected(False)
        if not self.is_gone:
            self._plane.call("DELETE", f"{self._path}?gracePeriodSeconds=0")


class Kubelet:
    def __init__(self, plane: ControlPlane, program: Path) -> None:
        # The latest pod of each ordinal, and all that have run, by uid.
        self.pods: dict[int, Pod] = {}
        self.history: dict[str, Pod] = {}
        # Ordinals that are not scheduled for now.
        self.held: set[int] = set()
        self.is_api_reachable = True
        self._plane, self._numbers, self._random = plane, itertools.count(2), random.Random(1)
        # From when on a name has which address.
        self._records: list[tuple[float, str, str]] = []
        for name in ("etc", "image", "volumes"):
            (plane.scratch / name).mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=5g", "tmpfs", plane.scratch / "volumes")
        shutil.copy(program, plane.scratch / "image/dstore")
        (plane.scratch / "etc/nsswitch.conf").write_text("hosts: files\n")
        bridge = f"link add pods up address 02:00:00:00:00:01 type bridge\naddress add {GATEWAY}/24 dev pods\n"
        run("ip", "-batch", "-", input=bridge)
        for machine in range(MACHINES):
            labels = {"topology.kubernetes.io/zone": "abc"[machine % 3]}
            plane.call("POST", "/api/v1/nodes", {"metadata": {"name": f"m{machine}", "labels": labels}})
        spawn(self._relay)
        spawn(self._follow)

    def ready(self) -> list[Pod]:
        return [pod for pod in list(self.pods.values()) if pod.is_ready and not pod.is_gone]

    def _relay(self) -> None:
        def copy(source: socket.socket, target: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while (data := source.recv(65536)) and self.is_api_reachable:
                    target.sendall(data)
                target.shutdown(socket.SHUT_RDWR)

        listener = socket.create_server((GATEWAY, PORT))
        while True:
            pod, api = listener.accept()[0], socket.create_connection(("127.0.0.1", PORT))
            spawn(copy, pod, api)
            spawn(copy, api, pod)

    def _follow(self) -> None:
        while True:
            manifests = {item["metadata"]["uid"]: item for item in self._plane.get(f"{CORE}/pods")["items"]}
            for uid, pod in self.history.items():
                pod.manifest = manifests.pop(uid, None) or pod.manifest
            for manifest in manifests.values():
                self._admit(manifest)
            names = {name: address for due, name, address in self._records if due < time.monotonic()}
            names |= {f"dstore.{DOMAIN}": pod.address for pod in self.ready()}
            hosts = self._plane.scratch / "etc/hosts.new"
            hosts.write_text("".join(f"{address} {name}\n" for name, address in names.items()))
            hosts.rename(hosts.with_suffix(""))
            time.sleep(0.5)

    def _admit(self, manifest: Json) -> None:
        metadata, spec = manifest["metadata"], manifest["spec"]
        ordinal = int(metadata["labels"].get("apps.kubernetes.io/pod-index", -1))
        if ordinal in self.held:
            return
        if "nodeName" not in spec:
            binding = {"metadata": {"name": metadata["name"]}, "target": {"name": f"m{ordinal % MACHINES}"}}
            self._plane.call("POST", f"{CORE}/pods/{metadata['name']}/binding", binding)
            return
        pod = self.history[metadata["uid"]] = Pod(self._plane, manifest, next(self._numbers))
        if ordinal >= 0:
            self.pods[ordinal] = pod
            # Until then the name is missing, or has the address of the pod before.
            due = time.monotonic() + self._random.uniform(2, 5)
            self._records.append((due, f"{spec['hostname']}.{spec['subdomain']}.{DOMAIN}", pod.address))
        spawn(pod.supervise)

    def crash(self, *ordinals: int, loses_volume: bool = False) -> None:
        """The machines of these pods fail, and the pods are deleted by force."""
        pods = [self.pods[ordinal] for ordinal in ordinals]
        for pod in pods:
            pod.is_gone = True
            pod.signal(signal.SIGKILL)
        for pod in pods:
            if loses_volume:
                claim = self._plane.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{pod.name}")
                until("the process has ended", lambda pod=pod: not pod.is_running())
                shutil.rmtree(self._plane.scratch / "volumes" / claim["metadata"]["uid"])
            self._plane.call("DELETE", f"{CORE}/pods/{pod.name}?gracePeriodSeconds=0")
