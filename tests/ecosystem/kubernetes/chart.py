"""Lints the chart, and installs, upgrades and uninstalls it under the "restricted" pod security level. No pod runs."""

import json
import subprocess
import tomllib
from collections.abc import Callable

from control_plane import BATCH, CHART, CORE, NAMESPACE, ROOT, SET, TOOL, ControlPlane, run, until

EVERYTHING = (
    "replicas=5,tls.existingSecret=tls,tls.clientSecret=client,backup.schedule=17 3 * * *,backup.bucket=s3://a/b",
    "backup.envSecret=aws,monitoring.podMonitor=true,monitoring.rules=true,monitoring.dashboard=true",
    "monitoring.labels.release=p,settings.clients_max=2000000,settings.log_level=debug,listenAddress=0.0.0.0",
    "service.ipFamilyPolicy=PreferDualStack",
    "podLabels.a=b,podAnnotations.a=b,nodeSelector.a=b,tolerations[0].operator=Exists,image.pullSecrets[0].name=a",
)
PROMETHEUS = "monitoring.coreos.com"
POLICY = f"/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/networkpolicies/dstore"
# The commit of the chart 0.1.0.
FIRST_CHART = "22a6e378"


def refused(why: str, function: Callable[..., object], *arguments: object) -> None:
    try:
        function(*arguments)
    except OSError as error:
        assert why in str(error), error
    else:
        raise AssertionError(f"{arguments} was accepted")


def scale_by_either_tool(plane: ControlPlane) -> None:
    def upgrade(*words: str) -> int:
        notes = plane.helm("upgrade", "--reuse-values", *words)
        wanted = plane.get(SET)
        value = int(wanted["metadata"]["annotations"]["dstore/replicas-value"])
        assert ("was NOT applied" in notes) == (wanted["spec"]["replicas"] != value), notes
        assert "dstore cluster upgrade --finalize" in notes, notes
        return wanted["spec"]["replicas"]

    plane.scale(5)
    assert upgrade() == 5
    assert upgrade("--force-conflicts") == 5
    refused("conflict", upgrade, "replicas=4")
    assert upgrade("replicas=4", "--force-conflicts") == 4
    assert upgrade("replicas=3") == 3
    # An earlier chart wrote no annotation.
    as_earlier = {"metadata": {"annotations": {"dstore/replicas-value": None}}}
    plane.call("PATCH", SET, as_earlier)
    assert upgrade("replicas=4") == 4
    plane.call("PATCH", SET, as_earlier)
    plane.scale(0)
    assert upgrade() == 0
    # Helm 3 merges on the client.
    plane.scale(5)
    assert upgrade("--server-side=false") == 5
    assert upgrade("--server-side=false", "replicas=2") == 2


def leave_ids_to_openshift(plane: ControlPlane) -> None:
    def ids() -> dict[str, int]:
        context = plane.get(SET)["spec"]["template"]["spec"]["securityContext"]
        return {name: context[name] for name in ("runAsUser", "runAsGroup", "fsGroup") if name in context}

    plane.define("security.openshift.io", "SecurityContextConstraint")
    plane.helm("upgrade")
    assert ids() == {"runAsUser": 999, "runAsGroup": 999, "fsGroup": 999}
    plane.helm("uninstall")
    until("the StatefulSet is gone", lambda: not plane.get(SET))
    plane.helm("install")
    assert ids() == {}
    plane.helm("upgrade", "podSecurityContext.runAsUser=1000680000")
    assert ids() == {"runAsUser": 1000680000}


def open_ports(plane: ControlPlane) -> dict[int, int | None]:
    """For each port that others may reach: the number of sources, or None for all."""
    own, *rules = plane.get(POLICY)["spec"]["ingress"]
    assert own["from"][0]["podSelector"]["matchLabels"]["app.kubernetes.io/instance"] == "dstore"
    return {rule["ports"][0]["port"]: len(rule["from"]) if "from" in rule else None for rule in rules}


def check_safe_defaults(plane: ControlPlane) -> None:
    def spread() -> tuple[str, int | None]:
        constraints = plane.get(SET)["spec"]["template"]["spec"]["topologySpreadConstraints"]
        [machines] = [each for each in constraints if each["topologyKey"] == "kubernetes.io/hostname"]
        return machines["whenUnsatisfiable"], machines.get("minDomains")

    assert spread() == ("DoNotSchedule", 3) and open_ports(plane) == {6379: None}
    source = "[0].podSelector.matchLabels.a=b"
    plane.helm("upgrade", *(f"networkPolicy.{name}{source}" for name in ("clients", "monitoring", "peers")))
    assert open_ports(plane) == {6379: 1, 7379: 1, 9379: 1}
    plane.helm("upgrade", "monitoring.podMonitor=true")
    assert open_ports(plane) == {6379: None, 9379: 1}
    plane.helm("upgrade", "shareMachines=true,networkPolicy.enabled=false")
    assert spread() == ("ScheduleAnyway", None) and not plane.get(POLICY)


def reuse_values_of_first_chart(plane: ControlPlane) -> None:
    """Values that the first chart lacked have their defaults."""

    def installed() -> list[object]:
        backups = plane.get(f"{BATCH}/cronjobs/dstore-backup").get("spec")
        return [plane.get(SET)["spec"]["template"], plane.get(POLICY)["spec"], backups]

    archive = subprocess.check_output(["git", "archive", FIRST_CHART, "packaging"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=plane.scratch, check=True)
    for values in ("backup.schedule=@daily,backup.bucket=s3://a/b", "backup.to=s3://a/b"):
        plane.helm("uninstall")
        until("the StatefulSet is gone", lambda: not plane.get(SET))
        plane.helm("install", chart=plane.scratch / "packaging/helm")
        plane.helm("upgrade", "--reuse-values", values)
        reused = installed()
        plane.helm("upgrade", "--reset-values", values)
        assert reused == installed()

    plane.helm("upgrade", "--reuse-values", "backup.serviceAccountAnnotations.role=other")
    assert installed()[0] != reused[0], "the pods keep their old role"
    plane.helm("upgrade", "--reset-values")


def check(plane: ControlPlane) -> None:
    print("lint")
    for values in ((), EVERYTHING):
        run(TOOL, "helm", "lint", "--strict", CHART, *(f"--set={value}" for value in values))
    refused("auth.existingSecret", run, TOOL, "helm", "template", CHART)
    run(TOOL, "helm", "template", CHART, "--set=auth.existingSecret=mine")
    version = tomllib.loads((ROOT / "crates/server/Cargo.toml").read_text())["package"]["version"]
    assert f'version: {version}\nappVersion: "{version}"' in (CHART / "Chart.yaml").read_text()
    plane.define(PROMETHEUS, "PodMonitor")
    plane.define(PROMETHEUS, "PrometheusRule")
    lax = {"metadata": {"name": "lax"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    refused("violates PodSecurity", plane.call, "POST", f"{CORE}/pods", lax)
    refused("replicaCount", plane.helm, "install", "replicaCount=5")
    refused("backup.bucket", plane.helm, "install", "backup.schedule=@daily")
    refused("backup.existingClaim", plane.helm, "install", "backup.to=/backup/dstore")

    print("install")
    plane.helm("install")
    until("three pods are admitted", lambda: len(plane.names(f"{CORE}/pods")) == 3)
    secret = plane.secret("dstore")
    assert len(secret["password"]) == 32

    check_safe_defaults(plane)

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
    notes = plane.helm("upgrade", "backup.to=s3://a/b,backup.envSecret=aws,backup.keySecret=key")
    assert "dstore backup events" in notes, notes
    [node] = plane.get(SET)["spec"]["template"]["spec"]["containers"]
    assert {"--backup-to=s3://a/b", "--backup-key-file=/backup-key/backup-key"} <= set(node["args"])
    assert node["envFrom"] == [{"secretRef": {"name": "aws"}}]
    assert {"name": "TMPDIR", "value": "/data"} in node["env"]
    plane.helm("upgrade", "zones.enabled=false,auth.existingSecret=own")

    print("uninstall")
    plane.helm("uninstall")
    until("the pods are gone", lambda: not plane.get(SET) and not plane.names(f"{CORE}/pods"))
    assert len(plane.names(f"{CORE}/persistentvolumeclaims")) == 5
    plane.helm("install")
    assert plane.secret("dstore") == secret

    print("upgrade from the first chart")
    reuse_values_of_first_chart(plane)
    print("scale with kubectl and with Helm")
    scale_by_either_tool(plane)
    print("OpenShift")
    leave_ids_to_openshift(plane)
