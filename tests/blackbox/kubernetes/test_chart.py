"""The Helm chart and the plain manifest, on a real API server with real controllers and real nodes."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from containers import DEFAULT_PORTS
from control_plane import CHART, TIMEOUT_S, ControlPlane, Object
from kubelet import ZONES, Kubelet, address
from programs import WARREN, run
from targets import HOST, REPOSITORY, ApiError, eventually

MANIFEST = REPOSITORY / "cluster-config/kubernetes/warren.yaml"
RELEASED_MANIFEST = REPOSITORY / "tests/released/af6a8a1/kubernetes.yaml"
#: The operators do not run, and these kinds accept any fields.
CUSTOM_KINDS = {"ServiceMonitor": "monitoring.coreos.com", "PrometheusRule": "monitoring.coreos.com", "Issuer": "cert-manager.io", "Certificate": "cert-manager.io"}

pytestmark = [pytest.mark.suite("kubernetes"), pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def shared_plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"))
    with plane.running():
        for zone in ZONES:
            plane.request("POST", "/api/v1/nodes", {"metadata": {"name": zone, "labels": {"topology.kubernetes.io/zone": zone}}})
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        for kind, group in CUSTOM_KINDS.items():
            plural, version = f"{kind.lower()}s", {"name": "v1", "served": True, "storage": True, "schema": schema}
            spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
            plane.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
        yield plane


@pytest.fixture
def plane(shared_plane: ControlPlane) -> ControlPlane:
    shared_plane.enter_new_namespace()
    return shared_plane


@pytest.fixture
def kubelet(plane: ControlPlane, tmp_path: Path) -> Iterator[Kubelet]:
    if os.geteuid() or subprocess.run(["unshare", "--mount", "--net", "true"]).returncode:
        pytest.skip("switching to the image's user in new namespaces needs root")
    kubelet = Kubelet(plane, tmp_path)
    yield kubelet
    kubelet.close()


def await_rollout(kubelet: Kubelet, replicas: int = 3) -> None:
    def is_complete() -> bool:
        stateful = kubelet.plane.get("apps", "statefulsets/warren")
        status = stateful["status"]
        is_current = status.get("observedGeneration") == stateful["metadata"]["generation"]
        are_ready = [pod.is_ready and not pod.termination for pod in kubelet.pods.values()] == [True] * replicas
        return is_current and are_ready and all(status.get(count) == replicas for count in ("replicas", "readyReplicas", "updatedReplicas"))

    kubelet.run_until(is_complete, "the rollout is complete")


def warrenctl(kubelet: Kubelet, command: str, password: str | None = None) -> Any:
    """Runs a command in the first pod: without a login, or over the network as admin."""
    login = ["--url", f"http://{address('warren-0')}:15672", "--user", "admin", "--password", password] if password else []
    result = kubelet.pods["warren-0"].container.execute("warrenctl", "--deadline", "30", "-o", "json", *login, *command.split())
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout or "null")


def store_message(kubelet: Kubelet, password: str | None) -> None:
    warrenctl(kubelet, "queue declare orders --type quorum", password)
    warrenctl(kubelet, "message publish --queue orders --payload kept", password)


def assert_message_is_kept(kubelet: Kubelet, password: str | None) -> None:
    assert "kept" in json.dumps(warrenctl(kubelet, "message peek orders", password))


def follow_instructions(plane: ControlPlane, manifest: Path, folder: Path) -> None:
    """Runs the commands at the top of a manifest, up to the one that applies it."""
    (folder / "cluster-config").symlink_to(REPOSITORY / "cluster-config")
    commands = "\n".join(re.findall(r"^#   (.*)$", manifest.read_text(), re.M))
    plane.shell(f"{commands.partition('kubectl apply')[0]}kubectl apply -f '{manifest}'", folder)


def test_installed_cluster_survives_upgrade_eviction_and_reinstallation(plane: ControlPlane, kubelet: Kubelet) -> None:
    page = (REPOSITORY / "crates/docs/start/install.md").read_text()
    install, show_password = re.findall(r"^(?:helm install|kubectl get secret) .*$", page, re.M)
    plane.shell(install)
    password, certificates = plane.shell(show_password), plane.secret("warren-certificates")
    assert len(password) == 32 and "ca.key" not in certificates
    await_rollout(kubelet)
    store_message(kubelet, password)
    assert sorted(member["zone"] for member in warrenctl(kubelet, "ring show")["members"]) == ZONES
    sockets = subprocess.check_output([*kubelet.network.enter, "ss", "-uan"], text=True)
    assert all(f"{address('warren-0')}:{port} " in sockets for port in (7671, 7672, 7673))

    # An eviction uses up the disruption budget, but that does not hold back a rollout.
    kubelet.run_until(lambda: plane.get("policy", "poddisruptionbudgets/warren")["status"]["disruptionsAllowed"], "a pod can be evicted")
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction"}
    plane.request("POST", "pods/warren-0/eviction", {**eviction, "metadata": {"name": "warren-0"}})
    with pytest.raises(ApiError, match="disruption budget"):
        plane.request("POST", "pods/warren-1/eviction", {**eviction, "metadata": {"name": "warren-1"}})
    plane.helm("upgrade", {"definitions": {"content": {"vhosts": [{"name": "shop"}]}}})
    await_rollout(kubelet)
    assert len(kubelet.survivors) >= 3 and set(kubelet.survivors) == {2}
    assert warrenctl(kubelet, "vhost show shop", password)["name"] == "shop"

    plane.shell("helm uninstall warren")
    kubelet.run_until(lambda: not kubelet.pods, "all pods have stopped")
    plane.shell(install)
    await_rollout(kubelet)
    assert (plane.shell(show_password), plane.secret("warren-certificates")) == (password, certificates)
    assert_message_is_kept(kubelet, password)


def test_scaling_restarts_no_pod_and_removes_only_drained_nodes(plane: ControlPlane, kubelet: Kubelet) -> None:
    plane.helm("install", {"replicas": 1})
    await_rollout(kubelet, 1)
    store_message(kubelet, None)
    plane.helm("upgrade", {"replicas": 5})
    await_rollout(kubelet, 5)
    assert "cluster drain warren-4" in plane.helm("upgrade", {"replicas": 3, "drainedNodes": ["warren-3"]}, status=1)
    removed = ["warren-3", "warren-4"]
    for node in removed:
        warrenctl(kubelet, f"cluster drain {node} --wait --yes")
    notes = plane.helm("upgrade", {"replicas": 3, "drainedNodes": removed})
    await_rollout(kubelet)
    for command in re.findall(r"-- warrenctl (.*)", notes):
        warrenctl(kubelet, command)
    assert len(kubelet.survivors) == len(removed) and len(warrenctl(kubelet, "node list")) == 3
    assert_message_is_kept(kubelet, None)


def test_nodes_run_with_cert_manager_client_tls_streams_and_settings(plane: ControlPlane, kubelet: Kubelet, tmp_path: Path) -> None:
    password, config = "\"a'$(b)\\:{{c}}", {"limits": {"message_bytes_max": 33554432, "memory_watermark": 0.5, "loopback_users": ['a"<b>']}}
    values = {"tls": {"certManager": {"enabled": True}}, "clientTls": {"existingSecret": "warren-peer-tls"}, "stream": {"enabled": True}}
    protocols = {name: {"enabled": True} for name in ("mqtt", "stomp", "webMqtt", "webStomp")}
    plane.helm("install", values | protocols | {"config": config, "auth": {"password": password}})
    assert tomllib.loads(plane.request("GET", "configmaps/warren")["data"]["warren.toml"])["limits"] == config["limits"]
    # Issue the certificate in place of cert-manager.
    wanted = plane.get("cert-manager.io", "certificates/warren-peer-tls")["spec"]
    assert plane.get("cert-manager.io", f"issuers/{wanted['issuerRef']['name']}") and {"server auth", "client auth"} <= set(wanted["usages"])
    create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    extensions = f"-addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName=DNS:{',DNS:'.join(wanted['dnsNames'])}"
    script = f"""{create} -subj /CN=CA -keyout ca.key -out ca.crt
        {create} -subj /CN={wanted["commonName"]} -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt {extensions}
        kubectl create secret generic {wanted["secretName"]} --from-file=ca.crt,tls.crt,tls.key"""
    plane.shell(script, tmp_path)
    await_rollout(kubelet)
    ports = [port["port"] for port in plane.request("GET", "services/warren")["spec"]["ports"]]
    assert sorted(ports) == [1883, 5551, 5552, 5671, 5672, 8883, 15671, 15672, 15673, 15674, 15675, 15676, 61613, 61614]
    for port in ports:
        assert warrenctl(kubelet, f"check port-listener {port}", password)["status"] == "ok"


def test_plain_manifest_is_generated_from_chart(plane: ControlPlane) -> None:
    assert plane.shell("cluster-config/kubernetes/generate") == MANIFEST.read_text()
    assert "kind: Secret" not in MANIFEST.read_text()


def test_plain_manifest_creates_administrator(plane: ControlPlane, kubelet: Kubelet, tmp_path: Path) -> None:
    follow_instructions(plane, MANIFEST, tmp_path)
    await_rollout(kubelet)
    store_message(kubelet, "SECRET")
    assert_message_is_kept(kubelet, "SECRET")


def test_plain_manifest_can_be_generated_with_mqtt_and_stomp(plane: ControlPlane, kubelet: Kubelet, tmp_path: Path) -> None:
    manifest = tmp_path / "warren.yaml"
    manifest.write_text(plane.shell("cluster-config/kubernetes/generate --set mqtt.enabled=true,stomp.enabled=true,webMqtt.enabled=true,webStomp.enabled=true"))
    follow_instructions(plane, manifest, tmp_path)
    await_rollout(kubelet)
    (container,) = plane.request("GET", "pods/warren-1")["spec"]["containers"]
    named = {port["name"]: port["containerPort"] for port in container["ports"]}
    targets = {port["port"]: named[port["targetPort"]] for port in plane.request("GET", "services/warren")["spec"]["ports"]}
    kubelet.network.log_in(address("warren-1"), {section: targets[port] for section, port in DEFAULT_PORTS.items()}, "admin", "SECRET")


def test_plain_manifest_replaces_released_one(plane: ControlPlane, kubelet: Kubelet, tmp_path: Path) -> None:
    follow_instructions(plane, RELEASED_MANIFEST, tmp_path)
    await_rollout(kubelet)
    store_message(kubelet, None)
    plane.shell(f"kubectl apply -f '{MANIFEST}'")
    await_rollout(kubelet)
    assert kubelet.survivors == [2, 2, 2]
    assert_message_is_kept(kubelet, None)
    assert "set tls.existingSecret" in plane.helm("install", {}, "--take-ownership", status=1)


def test_packaged_chart_monitors_only_its_own_release(plane: ControlPlane, tmp_path: Path) -> None:
    plane.helm("install", {}, release="other")
    script = f"""helm lint --strict '{CHART}'
        helm package '{CHART}' --version 1.2.3 --app-version 1.2.3
        helm install warren warren-1.2.3.tgz --set serviceMonitor.enabled=true,serviceMonitor.queues=true,alerts.enabled=true"""
    plane.shell(script, tmp_path)
    assert plane.get("apps", "statefulsets/warren")["spec"]["template"]["spec"]["containers"][0]["image"] == "warren:1.2.3"
    alerts = yaml.safe_load((REPOSITORY / "cluster-config/monitoring/alerts.yml").read_text())
    assert plane.get("monitoring.coreos.com", "prometheusrules/warren")["spec"] == alerts
    monitor = plane.get("monitoring.coreos.com", "servicemonitors/warren")["spec"]
    selector = ",".join(map("=".join, monitor["selector"]["matchLabels"].items()))
    (service,) = plane.request("GET", f"services?labelSelector={selector}")["items"]
    ports = {port["name"]: port["port"] for port in service["spec"]["ports"]}
    assert [(ports[endpoint["port"]], endpoint["path"]) for endpoint in monitor["endpoints"]] == [(15692, "/metrics"), (15692, "/metrics/detailed")]


def test_backup_follower_is_deployed_outside_the_services(plane: ControlPlane) -> None:
    backup = {"enabled": True, "destination": "s3://acme/warren", "keep": "2h", "s3Secret": "s3", "keySecret": "key", "caSecret": "ca"}
    plane.helm("install", {"backup": backup, "serviceMonitor": {"enabled": True}})
    deployment = plane.get("apps", "deployments/warren-backup")["spec"]
    pod, labels = deployment["template"]["spec"], deployment["template"]["metadata"]["labels"]
    (container,) = pod["containers"]
    assert (deployment["replicas"], container["command"]) == (1, "warrenctl backup follow s3://acme/warren --interval=5s --keep=2h".split())
    for service in plane.request("GET", "services")["items"]:
        assert not service["spec"]["selector"].items() <= labels.items()
    # The namespace admits only restricted pods.
    plane.request("POST", "pods?dryRun=All", {"metadata": {"name": "follower"}, "spec": pod})

    variables = {variable["name"]: variable.get("value") or variable["valueFrom"]["secretKeyRef"] for variable in container["env"]}
    assert variables["WARREN_URL"] == "http://warren:15672" and container["envFrom"] == [{"secretRef": {"name": "s3"}}]
    assert plane.secret(variables["WARREN_USER"]["name"])[variables["WARREN_USER"]["key"]] == "admin"
    secrets = {volume["name"]: volume["secret"]["secretName"] for volume in pod["volumes"]}
    mounted = {mount["mountPath"]: secrets[mount["name"]] for mount in container["volumeMounts"]}
    assert [mounted[os.path.dirname(variables[name])] for name in ("WARREN_BACKUP_KEY_FILE", "AWS_CA_BUNDLE")] == ["key", "ca"]
    (rule,) = plane.get("monitoring.coreos.com", "prometheusrules/warren-backup")["spec"]["groups"][0]["rules"]
    assert rule["expr"] == f'absent(warren_backup_stored_timestamp_seconds{{namespace="{plane.namespace}", pod=~"warren-[0-9]+"}})'

    plane.helm("upgrade", {"replicas": 0}, "--reuse-values")
    assert plane.get("apps", "deployments/warren-backup")["spec"]["replicas"] == 0


def sync(plane: ControlPlane, values: Object, folder: Path) -> list[dict[str, str]]:
    """Renders and applies the chart as Argo CD does, and runs the Job with its service account. Returns the Secrets."""
    text = plane.helm("template", values)
    assert text == plane.helm("template", values), "rendering is deterministic"
    assert "PodSecurity" not in run("kubectl", "apply", "-f-", stdin=text, environment=plane.environment).stderr
    (pod,) = (item["spec"]["template"]["spec"] for item in yaml.safe_load_all(text) if item and item["kind"] == "Job")
    (container,), account = pod["containers"], pod["serviceAccountName"]
    eventually(lambda: plane.shell(f"kubectl auth can-i patch secret/warren-ca --as=system:serviceaccount:{plane.namespace}:{account}"), TIMEOUT_S)
    folder.mkdir()
    plane.shell(f"kubectl create token {account} > token; echo {plane.namespace} > namespace; cp '{plane.folder}/api.pem' ca.crt", folder)
    variables = {each["name"]: each["value"] for each in container["env"]}
    variables |= {"ACCOUNT_DIR": str(folder), "KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(plane.port)}
    run(*container["command"], cwd=folder, environment=variables)
    return [plane.secret(f"warren-{name}") for name in ("admin", "ca", "certificates")]


@pytest.mark.parametrize("installed_by_helm", [False, True])
def test_rendered_chart_keeps_its_ca_and_password(plane: ControlPlane, tmp_path: Path, installed_by_helm: bool) -> None:
    if installed_by_helm:
        plane.helm("install", {})
        before = [plane.secret(f"warren-{name}") for name in ("admin", "ca", "certificates")]
    else:
        before = sync(plane, {}, tmp_path / "first")
    admin, ca, certificates = sync(plane, {"replicas": 4}, tmp_path / "second")
    assert [admin, ca] == before[:2] and before[2].items() < certificates.items()
    assert len(admin["password"]) == 32 and "ca.key" not in certificates
    for name, text in certificates.items():
        (tmp_path / name).write_text(text)
    settings = {"NODE_NAME": "warren-3", "TLS_CA": "ca.pem", "TLS_CERTIFICATE": "{node}.pem", "TLS_KEY": "{node}.key", "CLUSTER_LISTEN": "0.0.0.0:7671", "CLUSTER_PEERS": "warren-0:7671,warren-3:7671"}
    run(WARREN, "--check", cwd=tmp_path, environment={f"WARREN_{key}": value for key, value in settings.items()})


def test_upgrade_refuses_new_password_and_new_ca(plane: ControlPlane) -> None:
    plane.helm("install", {})
    assert "only to a new cluster" in plane.helm("upgrade", {"auth": {"password": "other"}}, status=1)
    cert_manager = {"tls": {"certManager": {"enabled": True}}}
    assert "replicas=0 first" in plane.helm("upgrade", cert_manager, status=1)
    plane.helm("upgrade", {"replicas": 0})
    plane.helm("upgrade", cert_manager)


def test_stopped_cluster_cannot_return_with_fewer_nodes(plane: ControlPlane) -> None:
    plane.helm("install", {"replicas": 4})
    eventually(lambda: plane.request("GET", "persistentvolumeclaims/data-warren-3"), TIMEOUT_S, "the volumes are claimed")
    plane.helm("upgrade", {"replicas": 0})
    assert "leaves out the node warren-3" in plane.helm("upgrade", {"replicas": 3}, status=1)
    plane.shell("helm uninstall warren")
    assert "leaves out the node warren-3" in plane.helm("install", {}, status=1)
    plane.helm("install", {"drainedNodes": ["warren-3"]})
    assert "drainedNodes=[]" in plane.helm("upgrade", {"replicas": 4}, "--reuse-values", status=1)
    plane.helm("upgrade", {"replicas": 4}, "--reuse-values", "--set-json", "drainedNodes=[]")


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"replicaCount": 3}, "replicaCount"),
        ({"replicas": -1}, "/replicas"),
        ({"firstThreadPort": 7671}, "/firstThreadPort"),
        ({"config": {"amqp": {"listen": "127.0.0.1:1"}}}, "manages config.amqp.listen"),
        ({"backup": {"enabled": True, "destination": "/backups"}}, "/backup/destination"),
        ({"backup": {"enabled": True, "destination": "s3://acme/warren", "s3Secret": "s3"}}, "set backup.keySecret"),
        ({"definitions": {"content": "[]"}}, "JSON object"),
        ({"tls": {"existingSecret": "mine", "certManager": {"enabled": True}}}, "only one of"),
    ],
)
def test_invalid_values_are_refused(plane: ControlPlane, values: Object, error: str) -> None:
    assert error in plane.helm("install", values, status=1)
