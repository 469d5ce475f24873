"""A stand-in for the scheduler, the kubelet and the cluster's DNS, which runs pods with `containers.py`.

It takes each pod's volumes, variables, readiness probe and preStop hook from the API server, and reports
readiness to it, so that the real controllers drive rollouts and evictions. It acts only during `run_until`.
"""

from __future__ import annotations

import os
import re
import shutil
import time
import tomllib
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from containers import Container, Image, Network
from control_plane import TIMEOUT_S, ControlPlane, Object

#: Each zone has one machine of the same name.
ZONES = ["zone-a", "zone-b", "zone-c"]
SYNC_INTERVAL_S = 0.5


@dataclass
class Pod:
    container: Container
    is_ready: bool = False
    termination: Future[None] | None = None


def ordinal(name: str) -> int:
    return int(name.rpartition("-")[2])


def address(name: str) -> str:
    return f"127.0.1.{ordinal(name) + 1}"


class Kubelet:
    """Runs the pods of the one StatefulSet in the current namespace."""

    def __init__(self, plane: ControlPlane, folder: Path) -> None:
        self.plane, self.folder = plane, folder
        (folder / "image").mkdir()
        self.image, self.network = Image(folder / "image"), Network(folder)
        self.pods: dict[str, Pod] = {}
        #: How many other pods were still running at each SIGTERM.
        self.survivors: list[int] = []
        self._running: set[str] = set()
        self._pool = ThreadPoolExecutor()
        self._domain = f"{plane.namespace}.svc.cluster.local"
        (folder / "resolv.conf").write_text(f"search {self._domain}\nnameserver 127.0.0.1\noptions ndots:5\n")
        (folder / "resolv.conf").chmod(0o644)

    def close(self) -> None:
        for pod in self.pods.values():
            pod.container.kill()
        self._pool.shutdown()
        self.network.close()
        shutil.rmtree(self.image.root / "usr/bin")

    def run_until(self, check: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            manifests = self.plane.request("GET", "pods")["items"]
            self._publish_dns(manifests)
            for manifest in manifests:
                self._sync(manifest["metadata"]["name"], manifest)
            if check():
                return
            assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {what}"
            time.sleep(SYNC_INTERVAL_S)

    def _publish_dns(self, manifests: list[Object]) -> None:
        for service in {manifest["spec"]["subdomain"] for manifest in manifests}:
            names = [manifest["spec"]["hostname"] for manifest in manifests]
            hosts = {f"{name}.{service}.{self._domain}": address(name) for name in names}
            self.network.publish({**hosts, f"_links._udp.{service}.{self._domain}": [f"{host}:7671" for host in hosts]})

    def _sync(self, name: str, manifest: Object) -> None:
        (spec,), pod = manifest["spec"]["containers"], self.pods.get(name)
        if "nodeName" not in manifest["spec"]:
            target = {"kind": "Node", "name": ZONES[ordinal(name) % len(ZONES)]}
            self.plane.request("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": target})
        elif pod is None:
            self.pods[name] = Pod(self._start(name, manifest))
        elif "deletionTimestamp" in manifest["metadata"]:
            pod.termination = pod.termination or self._pool.submit(self._terminate, pod.container, spec)
            if pod.termination.done():
                pod.termination.result()
                del self.pods[name]
                self.plane.request("DELETE", f"pods/{name}?gracePeriodSeconds=0")
        elif pod.container.log and pod.is_ready != (self.network.status(address(name), spec["readinessProbe"]["httpGet"]["path"]) == 200):
            pod.is_ready = not pod.is_ready
            condition = {"type": "Ready", "status": str(pod.is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
            self.plane.request("PATCH", f"pods/{name}/status", {"status": {"phase": "Running", "conditions": [condition]}})

    def _terminate(self, container: Container, spec: Object) -> None:
        if "lifecycle" in spec:
            hook = container.execute(*spec["lifecycle"]["preStop"]["exec"]["command"])
            assert hook.returncode == 0, hook.stderr
        self._running.remove(container.hostname)
        self.survivors.append(len(self._running))
        assert container.stop() == 0

    def _start(self, name: str, manifest: Object) -> Container:
        (spec,) = manifest["spec"]["containers"]
        volumes = {volume["name"]: self._create_volume(manifest, volume) for volume in manifest["spec"]["volumes"]}
        mounts = [(self.folder / "resolv.conf", "/etc/resolv.conf", "ro")]
        for mount in spec["volumeMounts"]:
            (self.image.root / mount["mountPath"].lstrip("/")).mkdir(exist_ok=True)
            mounts.append((volumes[mount["name"]], mount["mountPath"], "rw" if mount["name"] == "data" else "ro"))
        environment = {"WARREN_CLUSTER_SHARDS": "3", "WARREN_RUNTIME_THREADS": "2"}
        # The pods share a network namespace, so each listens on a loopback address of its own.
        for section, keys in tomllib.loads((volumes["configuration"] / "warren.toml").read_text()).items():
            for key in {"listen", "tls_listen"} & set(keys):
                environment[f"WARREN_{section}_{key}".upper()] = keys[key].replace("0.0.0.0", address(name))
        for variable in spec.get("env", []):
            if (value := self._resolve(manifest["metadata"], variable, environment)) is not None:
                environment[variable["name"]] = value
        container = Container(self.image, self.network, name, mounts, environment)
        container.start()
        self._running.add(name)
        return container

    def _resolve(self, metadata: Object, variable: Object, earlier: dict[str, str]) -> str | None:
        match variable.get("valueFrom"):
            case {"secretKeyRef": reference}:
                value = self.plane.secret(reference["name"]).get(reference["key"])
                assert value is not None or reference["optional"], reference
                return value
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                return metadata["name"]
            case {"fieldRef": {"fieldPath": label}}:
                return metadata["labels"].get(label.split("'")[1], "")
            case _:
                return re.sub(r"\$\((\w+)\)", lambda name: earlier[name[1]], variable["value"])

    def _create_volume(self, manifest: Object, volume: Object) -> Path:
        """Volumes belong to root and to the pod's `fsGroup`. Only a claim outlives its pod."""
        directory, files, mode = self.folder / f"{manifest['metadata']['uid']}-{volume['name']}", {}, 0
        match volume:
            case {"secret": source}:
                files, mode = self.plane.secret(source["secretName"]), source["defaultMode"]
            case {"configMap": source}:
                files, mode = self.plane.request("GET", f"configmaps/{source['name']}")["data"], source["defaultMode"]
            case _:
                directory = self.folder / volume["persistentVolumeClaim"]["claimName"]
        directory.mkdir(exist_ok=True)
        os.chown(directory, 0, manifest["spec"]["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        for file, text in files.items():
            (directory / file).write_text(text)
            (directory / file).chmod(mode)
        return directory
