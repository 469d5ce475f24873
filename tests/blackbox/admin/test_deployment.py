"""What an operator deploys with, cluster-config/: the files are well-formed, and nodes that are started as they say form a cluster.

systemd is not run: its command line and configuration are taken out of its files and run as processes, with addresses and folders of this machine.
test_containers.py runs the image, the compose file and the Kubernetes manifest.
"""

from __future__ import annotations

import http.client
import os
import re
import shlex
import shutil
import subprocess
import tomllib
from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from ports import free_ports

CONFIGURATION = Path(__file__).resolve().parents[3] / "cluster-config"
WARREN = Path(os.environ.get("WARREN_BIN", CONFIGURATION.parent / "target/release/warren"))


class Deployed:
    """Processes started with the configurations of a deployment: `configurations` by the node's name, `hosts` as the peers call each other."""

    def __init__(self, folder: Path, configurations: dict[str, str], mounted: dict[str, Path]) -> None:
        self.folder, self.processes = folder, {}
        self.ports = dict(zip(configurations, zip(*[iter(free_ports(3 * len(configurations)))] * 3)))
        self.files = {}
        for name, text in configurations.items():
            amqp, http, links = self.ports[name]
            text = text.replace('"0.0.0.0:5672"', f'"127.0.0.1:{amqp}"').replace('"0.0.0.0:15672"', f'"127.0.0.1:{http}"').replace('"0.0.0.0:7671"', f'"127.0.0.1:{links}"')
            for other, (_, _, port) in self.ports.items():
                text = re.sub(rf'name = "{other}", address = "[^"]+:7671"', f'name = "{other}", address = "localhost:{port}"', text)
            for path, here in mounted.items():
                text = text.replace(path, str(here))
            text = text.replace("/var/lib/warren", str(folder / name))
            meant = "\n".join(line for line in text.splitlines() if not line.startswith("#"))
            assert not re.search(r'"0\.0\.0\.0|"/var/|"/etc/', meant), meant
            self.files[name] = folder / f"{name}.toml"
            self.files[name].write_text(text)

    def start(self, name: str, arguments: list[str]) -> None:
        log = (self.folder / f"{name}.log").open("ab")
        self.processes[name] = subprocess.Popen([str(WARREN), *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder)

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for name, process in self.processes.items():
            assert process.wait(30) == 0, f"{name} did not stop in order: {(self.folder / name).with_suffix('.log').read_text()[-2000:]}"


@pytest.fixture
def certificates(tmp_path):
    """The folder that make-certificates fills for these nodes."""
    def made(*nodes):
        for _ in range(2):
            subprocess.run([str(CONFIGURATION / "make-certificates"), str(tmp_path / "made"), *nodes], check=True, capture_output=True, timeout=60)
        assert {"ca.key", "ca.pem"} | {f"{n}.{kind}" for n in nodes for kind in ("pem", "key")} <= {f.name for f in (tmp_path / "made").iterdir()}
        return tmp_path / "made"

    return made


def status(port: int, path: str) -> int:
    """The status of a GET without a login, as a probe sees it."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


def unit() -> dict[str, list[str]]:
    """The settings of the systemd unit's section [Service]."""
    settings: dict[str, list[str]] = {}
    section = (CONFIGURATION / "systemd/warren.service").read_text().split("[Service]")[1].split("\n[")[0]
    for line in section.splitlines():
        if "=" in line and not line.startswith("#"):
            key, value = line.split("=", 1)
            settings.setdefault(key, []).append(value)
    return settings


@pytest.mark.parametrize(("name", "command"), [("warren.service", "warren --config /etc/warren/warren.toml"), ("warren-backup.service", "warrenctl backup follow ${DESTINATION} $OPTIONS")])
def test_systemd_unit_is_sound(tmp_path, name, command):
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd-analyze is not there")
    text = (CONFIGURATION / "systemd" / name).read_text()
    assert f"ExecStart=/usr/bin/{command}\n" in text
    (tmp_path / name).write_text(text.replace("ExecStart=/usr/bin", f"ExecStart={WARREN.parent}"))
    verified = subprocess.run(["systemd-analyze", "verify", str(tmp_path / name)], capture_output=True, text=True, timeout=30)
    assert (verified.returncode, verified.stderr) == (0, ""), verified.stderr
    # Tenths, 0 is locked up and 100 is wide open.
    hardened = subprocess.run(["systemd-analyze", "security", "--offline=yes", "--threshold=20", str(tmp_path / name)], capture_output=True, text=True, timeout=30)
    assert hardened.returncode == 0, hardened.stdout[-500:]


def test_systemd_units_command_line_runs(tmp_path, certificates, eventually):
    settings = unit()
    (command,) = settings["ExecStart"]
    program, *arguments = shlex.split(command)
    assert program == "/usr/bin/warren" and settings["StateDirectory"] == ["warren"]
    text = (CONFIGURATION / "systemd/warren.toml").read_text()
    names = [peer["name"] for peer in tomllib.loads(text)["cluster"]["peers"]]
    made = certificates(*names)
    texts = {name: text.replace("[node]", f'[node]\nname = "{name}"') for name in names}
    deployed = Deployed(tmp_path, texts, {"/etc/warren/certificates": made, "/var/log/warren/audit.json": tmp_path / "audit.json"})
    try:
        for name in names:
            deployed.start(name, [argument.replace("/etc/warren/warren.toml", str(deployed.files[name])) for argument in arguments])
        for name in names:
            eventually(lambda: status(deployed.ports[name][1], "/api/health") == 200, f"{name} serves", 60)
        (reload,) = settings["ExecReload"]
        assert reload == "/bin/kill -HUP $MAINPID"
        for process in deployed.processes.values():
            subprocess.run(["kill", "-HUP", str(process.pid)], check=True)
        # A signal that ended a process would have done so before it could end in order: `stop` sees how it ended.
    finally:
        deployed.stop()
    assert settings["RestartPreventExitStatus"] == ["78"]
    (tmp_path / "bad.toml").write_text("[node]\nnam = 1\n")
    refused = subprocess.run([str(WARREN), "--config", str(tmp_path / "bad.toml")], capture_output=True, timeout=30)
    assert refused.returncode == 78


def test_kubernetes_manifests():
    manifests = list(yaml.safe_load_all((CONFIGURATION / "kubernetes/warren.yaml").read_text()))
    for manifest in manifests:
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    by_kind = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in manifests}
    stateful = by_kind["StatefulSet", "warren"]["spec"]
    headless = by_kind["Service", stateful["serviceName"]]["spec"]
    labels = stateful["template"]["metadata"]["labels"].items()
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"] is True, "nodes have to find each other before they are ready"
    for selector in (headless["selector"], by_kind["Service", "warren"]["spec"]["selector"], stateful["selector"]["matchLabels"],
                     by_kind["PodDisruptionBudget", "warren"]["spec"]["selector"]["matchLabels"]):
        assert selector and selector.items() <= labels
    assert by_kind["PodDisruptionBudget", "warren"]["spec"]["maxUnavailable"] == 1 and stateful["podManagementPolicy"] == "Parallel"
    (container,) = stateful["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for port in by_kind["Service", "warren"]["spec"]["ports"]:
        assert port["targetPort"] in ports
    parsed = tomllib.loads(by_kind["ConfigMap", "warren"]["data"]["warren.toml"])
    assert {"amqp": parsed["amqp"]["listen"], "http": parsed["http"]["listen"], "links": parsed["cluster"]["listen"]} == {
        name: f"0.0.0.0:{port}" for name, port in ports.items()}
    assert {"name": "links", "port": ports["links"], "protocol": "UDP"} in headless["ports"]
    assert parsed["cluster"]["initial_size"] == stateful["replicas"]
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    volumes = {volume["name"] for volume in stateful["template"]["spec"]["volumes"]} | {claim["metadata"]["name"] for claim in stateful["volumeClaimTemplates"]}
    assert set(mounts) == volumes
    assert {container[probe]["httpGet"]["port"] for probe in ("livenessProbe", "readinessProbe", "startupProbe")} == {"http"}
