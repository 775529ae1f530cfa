"""Stands in for scheduler, kubelet and DNS: runs the API server's pods as processes.

Each has its own network namespace with new addresses, a read-only root with its volumes, its user, and process id 1.
As with a real kubelet, a pod's hosts file has all its own addresses from the start, a volume is given to `fsGroup`, and a
container that ends is started again after a delay. The DNS has only a pod's first address, as for a Service of one family.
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
from dataclasses import dataclass, field
from pathlib import Path

from control_plane import CORE, GATEWAY, GATEWAY_6, NAMESPACE, PORT, ControlPlane, Json, run, spawn, until

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
MACHINES = 6
GATEWAYS = {4: GATEWAY, 6: GATEWAY_6}
# Seconds before a container that ran out of memory is started again.
BACK_OFF = 10


@dataclass
class Platform:
    """What the Kubernetes cluster does to the pods that start from now on."""

    # The first is that of Services and probes.
    families: tuple[int, ...] = (4, 6)
    # For pods that name no user or no `fsGroup`, as OpenShift assigns it.
    assigned_id: int = 1_000_680_000
    # By pod's name: with a lower limit, its container is killed at each start.
    memory_needed: dict[str, int] = field(default_factory=dict)


class Pod:
    def __init__(self, plane: ControlPlane, platform: Platform, manifest: Json, number: int) -> None:
        self.manifest = manifest
        self.name = manifest["metadata"]["name"]
        self.addresses = [{4: f"10.77.0.{number}", 6: f"fd77::{number}"}[family] for family in platform.families]
        self.address = self.addresses[0]
        self.is_ready = False
        self.is_gone = False
        self._is_connected = True
        self.exit_codes: list[int] = []
        self._plane, self._spec, self._link = plane, manifest["spec"], f"pod{number}"
        [self._container] = self._spec["containers"]
        self._platform, self._restarts, self._starts_at = platform, 0, 0.0
        assigned = {"runAsUser": platform.assigned_id, "runAsGroup": 0, "fsGroup": platform.assigned_id}
        self._security = assigned | self._spec["securityContext"]
        self._memory = int(self._container["resources"].get("limits", {}).get("memory", "0").removesuffix("Gi")) << 30
        # What the kubelet writes, and the pod can only read.
        self._given = plane.scratch / f"{self._link}.files"
        self._root = plane.scratch / self._link
        self._log = plane.scratch / f"{self.name}.{number}.log"
        self._path = f"{CORE}/pods/{self.name}"
        self._environment = {"PATH": f"/image:{os.environ['PATH']}"}
        self._environment["KUBERNETES_SERVICE_HOST"] = GATEWAYS[platform.families[0]]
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
        inside = "link set lo up\nlink set eth0 up\n"
        for address in self.addresses:
            inside += f"address add {address}/{'64 nodad' if ':' in address else 24} dev eth0\n"
        run("ip", "-n", link, "-batch", "-", input=inside)

    def _make_root(self) -> None:
        for name in ("proc", "sys/fs/cgroup"):
            (self._root / name).mkdir(parents=True)
        # The limit is shown, but only `memory_needed` is held to it.
        if self._memory:
            (self._root / "sys/fs/cgroup/memory.max").write_text(str(self._memory))
        (self._given / "etc").mkdir(parents=True)
        (self._given / "etc/nsswitch.conf").write_text("hosts: files\n")
        # As in Debian's image. Without it, a name has only the first of its addresses.
        (self._given / "etc/host.conf").write_text("multi on\n")
        self.publish({})
        binds = {name: Path(name) for name in ("/usr", "/bin", "/lib", "/lib64") if Path(name).exists()}
        binds |= {"/etc": self._given / "etc", "/image": self._plane.scratch / "image"}
        writable, group = set(), self._security["fsGroup"]
        volumes = {volume["name"]: volume for volume in self._spec["volumes"]}
        for mount in self._container["volumeMounts"]:
            volume, path = volumes[mount["name"]], mount["mountPath"]
            if claim := volume.get("persistentVolumeClaim"):
                uid = self._plane.get(f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
                binds[path] = self._plane.scratch / "volumes" / uid
                self._give_to_group(binds[path], group)
                writable.add(path)
                continue
            [kind] = set(volume) - {"name"}
            binds[path] = self._given / path[1:]
            binds[path].mkdir(parents=True)
            for source in volume[kind].get("sources", [volume]):
                for name, text in self._files(source).items():
                    file = binds[path] / name
                    file.write_text(text)
                    file.chmod(volume[kind]["defaultMode"])
                    os.chown(file, 0, group)
        for path in binds:
            (self._root / path[1:]).mkdir(parents=True)
        for path, source in {"/": self._root, **binds}.items():
            run("mount", "-o", "bind" if path in writable else "bind,ro", source, self._root / path[1:])

    def _give_to_group(self, volume: Path, group: int) -> None:
        volume.mkdir(exist_ok=True)
        matches = volume.stat().st_gid == group and volume.stat().st_mode & 0o2770 == 0o2770
        if matches and self._security.get("fsGroupChangePolicy") == "OnRootMismatch":
            return
        for path in (volume, *volume.rglob("*")):
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))

    def publish(self, names: dict[str, str]) -> None:
        """Lets the pod look up these names. Its own comes from the kubelet, not from the DNS."""
        own = f"{self._spec.get('hostname', self.name)}.{self._spec.get('subdomain')}.{DOMAIN}"
        lines = [f"{address} {own}\n" for address in self.addresses]
        lines += [f"{address} {name}\n" for name, address in names.items() if name != own]
        hosts = self._given / "etc/hosts.new"
        hosts.write_text("".join(lines))
        hosts.rename(hosts.with_suffix(""))

    def _token(self, **more: object) -> str:
        path = f"{CORE}/serviceaccounts/{self._spec['serviceAccountName']}/token"
        request = {"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": self.name}, **more}}
        return self._plane.call("POST", path, request)["status"]["token"]

    def set_token(self, is_valid: bool) -> None:
        """No token lasts less than ten minutes. One for another audience gets the same 401 as an expired one."""
        file = self._given / "var/run/secrets/kubernetes.io/serviceaccount/token"
        file.write_text(self._token() if is_valid else self._token(audiences=["another"]))

    def _files(self, source: Json) -> dict[str, str]:
        if token := source.get("serviceAccountToken"):
            return {token["path"]: self._token()}
        if fields := source.get("downwardAPI"):
            return {item["path"]: self._field(item) for item in fields["items"]}
        if named := source.get("secret"):
            data = self._plane.secret(named.get("name") or named["secretName"])
        else:
            named = source["configMap"]
            data = self._plane.get(f"{CORE}/configmaps/{named['name']}")["data"]
        return {item["path"]: data[item["key"]] for item in named["items"]} if "items" in named else data

    def _enter(self) -> list[str]:
        user = "--userspec={runAsUser}:{runAsGroup} --groups={fsGroup}".format(**self._security).split()
        unshare = ["unshare", "--pid", "--fork", f"--mount-proc={self._root}/proc"]
        return ["nsenter", f"--net=/run/netns/{self._link}", *unshare, "chroot", *user, str(self._root)]

    def _start(self) -> subprocess.Popen[bytes]:
        command = [*self._enter(), *map(self._expand, self._container["command"] + self._container["args"])]
        with self._log.open("a") as log:
            process = subprocess.Popen(command, env=self._environment, stdout=log, stderr=log, start_new_session=True)
        if self._platform.memory_needed.get(self.name, 0) > self._memory:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        return process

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
        self._is_connected = is_connected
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
        state = {"running": {}} if self.is_running() else {"waiting": {"reason": "CrashLoopBackOff"}}
        container = {"name": self._container["name"], "ready": self.is_ready, "restartCount": self._restarts}
        status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(self.is_ready)}]}
        if phase == "Running":
            status["containerStatuses"] = [container | {"state": state}]
        # The uid keeps the report from a later pod of this name.
        with contextlib.suppress(OSError):
            metadata = {"uid": self.manifest["metadata"]["uid"]}
            self._plane.call("PATCH", f"{self._path}/status", {"metadata": metadata, "status": status})

    def _probe(self, kind: str, passed_at: dict[str, float]) -> bool:
        probe = self._container[kind]
        if self.fetch(probe["httpGet"]["path"], probe["httpGet"]["port"]):
            passed_at[kind] = time.monotonic()
        return time.monotonic() - passed_at.get(kind, 0) < probe["periodSeconds"] * probe["failureThreshold"]

    def _restart(self) -> None:
        """Reports that the container has ended, and starts it again when that is due."""
        if len(self.exit_codes) == self._restarts:
            code = self._process.returncode
            is_out_of_memory = code == -signal.SIGKILL and self.name in self._platform.memory_needed
            assert code == 4 or is_out_of_memory, f"only a removed node ends by itself: {self.log()}"
            self.exit_codes.append(code)
            self.is_ready, self._starts_at = False, time.monotonic() + BACK_OFF * is_out_of_memory
            self._report("Running")
        if time.monotonic() >= self._starts_at:
            self._process = self._start()
            self._restarts += 1
            self._report("Running")

    def supervise(self) -> None:
        self._report("Running")
        if self._spec["restartPolicy"] == "Never":
            self.exit_codes.append(self._process.wait())
            self._report("Failed" if self._process.returncode else "Succeeded")
            return
        passed_at = {"livenessProbe": time.monotonic()}
        while not self.is_gone and "deletionTimestamp" not in self.manifest["metadata"]:
            if not self.is_running() and not self.is_gone:
                self._restart()
                passed_at = {"livenessProbe": time.monotonic()}
            if not self._is_connected:  # a real kubelet probes on its own machine
                passed_at["livenessProbe"] = time.monotonic()
            assert self._probe("livenessProbe", passed_at), f"{self.name} fails its liveness probe"
            if self._probe("readinessProbe", passed_at) != self.is_ready:
                self.is_ready = not self.is_ready
                self._report("Running")
            time.sleep(1)
        self.is_ready = False
        if not self.is_gone and self.is_running():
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
        self.is_api_reachable = self.has_dns = True
        self.platform = Platform()
        self._plane, self._numbers, self._random = plane, itertools.count(2), random.Random(1)
        # From when on a name has which address.
        self._records: list[tuple[float, str, str]] = []
        for name in ("image", "volumes"):
            (plane.scratch / name).mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=5g", "tmpfs", plane.scratch / "volumes")
        shutil.copy(program, plane.scratch / "image/dstore")
        bridge = f"link add pods up address 02:00:00:00:00:01 type bridge\naddress add {GATEWAY}/24 dev pods\n"
        run("ip", "-batch", "-", input=f"{bridge}address add {GATEWAY_6}/64 nodad dev pods\n")
        for machine in range(MACHINES):
            labels = {"topology.kubernetes.io/zone": "abc"[machine % 3]}
            plane.call("POST", "/api/v1/nodes", {"metadata": {"name": f"m{machine}", "labels": labels}})
        spawn(self._relay, socket.create_server((GATEWAY, PORT)))
        spawn(self._relay, socket.create_server((GATEWAY_6, PORT), family=socket.AF_INET6))
        spawn(self._follow)

    def ready(self) -> list[Pod]:
        return [pod for pod in list(self.pods.values()) if pod.is_ready and not pod.is_gone]

    def _relay(self, listener: socket.socket) -> None:
        def copy(source: socket.socket, target: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while (data := source.recv(65536)) and self.is_api_reachable:
                    target.sendall(data)
                target.shutdown(socket.SHUT_RDWR)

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
            names = self._names() if self.has_dns else {}
            for pod in self.history.values():
                if not pod.is_gone:
                    pod.publish(names)
            time.sleep(0.5)

    def _names(self) -> dict[str, str]:
        names = {"kubernetes.default.svc": GATEWAYS[self.platform.families[0]]}
        if self._plane.get(f"{CORE}/services/dstore-peers"):
            names |= {name: address for due, name, address in self._records if due < time.monotonic()}
            names |= {f"dstore-peers.{DOMAIN}": pod.address for pod in self.pods.values()}
        return names | {f"dstore.{DOMAIN}": pod.address for pod in self.ready()}

    def _admit(self, manifest: Json) -> None:
        metadata, spec = manifest["metadata"], manifest["spec"]
        ordinal = int(metadata["labels"].get("apps.kubernetes.io/pod-index", -1))
        if ordinal in self.held:
            return
        if "nodeName" not in spec:
            binding = {"metadata": {"name": metadata["name"]}, "target": {"name": f"m{ordinal % MACHINES}"}}
            self._plane.call("POST", f"{CORE}/pods/{metadata['name']}/binding", binding)
            return
        pod = self.history[metadata["uid"]] = Pod(self._plane, self.platform, manifest, next(self._numbers))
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
