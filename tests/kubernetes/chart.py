"""Lints the chart, and installs, upgrades and uninstalls it under the "restricted" pod security level. No pod runs."""

import json
import tomllib
from collections.abc import Callable

from control_plane import BATCH, CHART, CORE, NAMESPACE, ROOT, SET, TOOL, ControlPlane, run, until

EVERYTHING = (
    "replicas=5,tls.existingSecret=tls,tls.clientSecret=client,backup.schedule=17 3 * * *,backup.bucket=s3://a/b",
    "backup.envSecret=aws,monitoring.podMonitor=true,monitoring.rules=true,monitoring.dashboard=true",
    "monitoring.labels.release=p,settings.clients_max=2000000,settings.log_level=debug,listenAddress=[::]",
    "podLabels.a=b,podAnnotations.a=b,nodeSelector.a=b,tolerations[0].operator=Exists,image.pullSecrets[0].name=a",
)
PROMETHEUS = "monitoring.coreos.com"


def refused(why: str, function: Callable[..., object], *arguments: object) -> None:
    try:
        function(*arguments)
    except OSError as error:
        assert why in str(error), error
    else:
        raise AssertionError(f"{arguments} was accepted")


def define(plane: ControlPlane, kind: str) -> None:
    """Stands in for a definition of the Prometheus Operator. It checks no fields."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": PROMETHEUS, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
    definition = {"metadata": {"name": f"{plural}.{PROMETHEUS}"}, "spec": spec}
    plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)


def check(plane: ControlPlane) -> None:
    print("lint")
    for values in ((), EVERYTHING):
        run(TOOL, "helm", "lint", "--strict", CHART, *(f"--set={value}" for value in values))
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f'version: {version}\nappVersion: "{version}"' in (CHART / "Chart.yaml").read_text()
    define(plane, "PodMonitor")
    define(plane, "PrometheusRule")
    lax = {"metadata": {"name": "lax"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    refused("violates PodSecurity", plane.call, "POST", f"{CORE}/pods", lax)
    refused("replicaCount", plane.helm, "install", "replicaCount=5")
    refused("backup.bucket", plane.helm, "install", "backup.schedule=@daily")

    print("install")
    plane.helm("install")
    until("three pods are admitted", lambda: len(plane.names(f"{CORE}/pods")) == 3)
    secret = plane.secret("dstore")
    assert len(secret["password"]) == 32

    print("upgrade")
    plane.helm("upgrade", *EVERYTHING)
    plane.start_backup()
    until("five pods and a backup are admitted", lambda: len(plane.names(f"{CORE}/pods")) == 6)
    assert plane.secret("dstore") == secret
    settings = tomllib.loads(plane.get(f"{CORE}/configmaps/dstore")["data"]["dstore.toml"])
    assert settings == {"behind_proxy": True, "clients_max": 2000000, "log_level": "debug"}
    assert json.loads(plane.get(f"{CORE}/configmaps/dstore-dashboard")["data"]["dstore.json"])["panels"]
    [group] = plane.get(f"/apis/{PROMETHEUS}/v1/namespaces/{NAMESPACE}/prometheusrules/dstore")["spec"]["groups"]
    assert all(f'job="{NAMESPACE}/dstore"' in rule["expr"] for rule in group["rules"])
    plane.call("DELETE", f"{BATCH}/jobs/backup?propagationPolicy=Background")
    plane.helm("upgrade", "zones.enabled=false,auth.existingSecret=own")

    print("uninstall")
    plane.helm("uninstall")
    until("the pods are gone", lambda: not plane.get(SET) and not plane.names(f"{CORE}/pods"))
    assert len(plane.names(f"{CORE}/persistentvolumeclaims")) == 5
    plane.helm("install")
    assert plane.secret("dstore") == secret
