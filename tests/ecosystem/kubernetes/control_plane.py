"""A real etcd, API server and controller manager on loopback, with Helm pointed at them."""

import base64
import http.client
import json
import secrets
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
TOOL = ROOT / "scripts/tool"
CHART = ROOT / "packaging/helm"
PORT = 6443
# The pods' bridge, where a relay leads to the API server.
GATEWAY = "10.77.0.1"
GATEWAY_6 = "fd77::1"
NAMESPACE = "shop"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
SET = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/dstore"
BATCH = f"/apis/batch/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,job,garbagecollector,namespace,serviceaccount,root-ca-cert-publisher"

Json = dict[str, Any]

# What other threads have raised. The next wait fails with it.
failures: list[BaseException | None] = []
threading.excepthook = lambda raised: failures.append(raised.exc_value)


def run(*command: object, **options: Any) -> str:
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    result = subprocess.run(list(map(str, command)), text=True, timeout=600, check=False, **output, **options)
    if result.returncode:
        raise ChildProcessError(f"{command}: {result.stdout}")
    return result.stdout


def spawn(function: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def until(what: str, condition: Callable[[], Any]) -> Any:
    """Waits for a true value. An OSError counts as false."""
    deadline, last = time.monotonic() + 150, None
    while time.monotonic() < deadline and not failures:
        try:
            if value := condition():
                return value
        except OSError as error:
            last = error
        time.sleep(0.5)
    raise AssertionError(f"waited in vain until {what}") from (failures[0] if failures else last)


class ControlPlane:
    def __init__(self, scratch: Path) -> None:
        self.scratch = scratch
        self._token = secrets.token_hex()
        self._connections = threading.local()
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        run("openssl", *f"{request} -subj /CN=ca -keyout ca.key -out ca.crt".split(), cwd=scratch)
        leaf = f"-addext subjectAltName=IP:127.0.0.1,IP:{GATEWAY},IP:{GATEWAY_6} -addext basicConstraints=CA:FALSE"
        leaf += " -subj /CN=api -CA ca.crt -CAkey ca.key -keyout api.key -out api.crt"
        run("openssl", *f"{request} {leaf}".split(), cwd=scratch)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(scratch / "ca.crt")
        (scratch / "tokens").write_text(f"{self._token},test,test,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(scratch / "ca.crt")}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (scratch / "kubeconfig").touch(0o600)
        (scratch / "kubeconfig").write_text(json.dumps(config))
        self._start("etcd", "--data-dir=/run/etcd")
        self._start(
            "kube-apiserver",
            f"""--bind-address=127.0.0.1 --secure-port={PORT} --advertise-address={GATEWAY}
            --etcd-servers=http://127.0.0.1:2379 --tls-cert-file=api.crt --tls-private-key-file=api.key
            --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range=10.78.0.0/24
            --service-account-issuer=test --service-account-key-file=api.crt --service-account-signing-key-file=api.key
            --disable-admission-plugins=StorageObjectInUseProtection""",
        )
        until("the API server is ready", lambda: self.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/view"))
        self._start(
            "kube-controller-manager",
            f"""--kubeconfig=kubeconfig --root-ca-file=ca.crt --leader-elect=false --secure-port=0
            --controllers={CONTROLLERS}""",
        )
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        until("the controllers run", lambda: self.get(f"{CORE}/serviceaccounts/default"))

    def _start(self, program: str, flags: str) -> None:
        with (self.scratch / f"{program}.log").open("w") as log:
            subprocess.Popen([TOOL, program, *flags.split()], cwd=self.scratch, stdout=log, stderr=log)

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """The answer; empty if the object does not exist."""
        kept = vars(self._connections)
        connection, used = kept.pop("last", (None, 0))
        if not connection or time.monotonic() - used > 30:
            connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self._tls, timeout=60)
        form = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": form}
        connection.request(method, path, body and json.dumps(body), headers)
        answer = connection.getresponse()
        text = answer.read()
        kept["last"] = connection, time.monotonic()
        if answer.status >= 300 and answer.status != 404:
            raise OSError(f"{method} {path}: {text.decode()}")
        return {} if answer.status == 404 else json.loads(text)

    def get(self, path: str) -> Json:
        return self.call("GET", path)

    def names(self, path: str) -> set[str]:
        return {item["metadata"]["name"] for item in self.get(path)["items"]}

    def secret(self, name: str) -> dict[str, str]:
        data = self.get(f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def helm(self, verb: str, *words: str, chart: Path = CHART) -> str:
        """Installs, upgrades or uninstalls the release, with values and flags. A warning is a failure."""
        flags = (word if word.startswith("--") else f"--set={word}" for word in words)
        arguments = [] if verb == "uninstall" else [chart, *flags]
        output = run(TOOL, "helm", f"--kubeconfig={self.scratch}/kubeconfig", verb, "dstore", *arguments)
        assert "warning" not in output.lower(), output
        return output

    def scale(self, replicas: int) -> None:
        """The request of `kubectl scale`."""
        self.call("PATCH", f"{SET}/scale?fieldManager=kubectl", {"spec": {"replicas": replicas}})

    def define(self, group: str, kind: str) -> None:
        """Stands in for a definition of another project. It checks no fields."""
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        until(f"{group} is served", lambda: self.get(f"/apis/{group}/v1"))

    def start_backup(self) -> None:
        job = self.get(f"{BATCH}/cronjobs/dstore-backup")["spec"]["jobTemplate"]
        self.call("POST", f"{BATCH}/jobs", {**job, "metadata": {"name": "backup"}})
