"""A real Kubernetes control plane on loopback: etcd, the API server and some controllers.

It has no scheduler and no kubelet, so its pods run only if `kubelet.py` starts them.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import secrets
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from ports import free_ports
from programs import run
from targets import HOST, REPOSITORY, ApiError, eventually

CHART = REPOSITORY / "cluster-config/helm/warren"
PACKAGES = ["kubernetes-helm-4.2.0", "kubernetes-server-1.34.3", "kubernetes-client-1.34.3", "etcd-3.4.16"]
TIMEOUT_S = 300

Object = dict[str, Any]


class ControlPlane:
    """Runs `helm`, `kubectl` and API requests in the current namespace."""

    def __init__(self, folder: Path) -> None:
        programs = [Path(os.environ.get("WARREN_PACKAGES", "")) / package / "bin" for package in PACKAGES]
        if not all(directory.is_dir() for directory in programs):
            pytest.skip("Kubernetes is not installed: `cargo xtask test kubernetes` does that where it finds micromamba")
        self.folder, self.token, self.namespace = folder, secrets.token_hex(), "default"
        self.port, *self.etcd_ports = free_ports(3)
        # These keep the programs away from the developer's own clusters.
        self.environment = {"HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}
        self.environment["PATH"] = os.pathsep.join([*map(str, programs), os.environ["PATH"]])
        self._write_kubeconfig()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        clients, peers = (f"http://{HOST}:{port}" for port in self.etcd_ports)
        (self.folder / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        certificate = f"-x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:{HOST} -keyout api.key -out api.pem"
        run("openssl", "req", *certificate.split(), cwd=self.folder)
        etcd = f"""etcd --listen-client-urls={clients} --advertise-client-urls={clients}
            --listen-peer-urls={peers} --initial-advertise-peer-urls={peers} --initial-cluster=default={peers}"""
        server = f"""kube-apiserver --etcd-servers={clients} --bind-address={HOST} --advertise-address={HOST} --secure-port={self.port}
            --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 --tls-cert-file=api.pem --tls-private-key-file=api.key
            --token-auth-file=tokens --authorization-mode=RBAC --feature-gates=PodTopologyLabelsAdmission=true
            --service-account-issuer=test --service-account-key-file=api.key --service-account-signing-key-file=api.key"""
        controllers = """kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false
            --controllers=statefulset,disruption,serviceaccount,garbagecollector"""
        with self._process(*etcd.split()), self._process(*server.split()):
            eventually(lambda: self.request("GET", "/api/v1/namespaces/default"), TIMEOUT_S, f"the API server starts; see {self.folder}")
            # The controllers exit if the server is not healthy soon after their start.
            eventually(lambda: self.shell("kubectl get --raw /readyz"), TIMEOUT_S, "the API server is ready")
            with self._process(*controllers.split()):
                yield

    @contextlib.contextmanager
    def _process(self, *command: str) -> Iterator[None]:
        with (self.folder / f"{command[0]}.log").open("wb") as log:
            process = subprocess.Popen(command, cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            yield
        finally:
            process.kill()
            process.wait()

    def _write_kubeconfig(self) -> None:
        config = {
            "clusters": [{"name": "test", "cluster": {"server": f"https://{HOST}:{self.port}", "certificate-authority": "api.pem"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": self.namespace}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config))

    def enter_new_namespace(self) -> None:
        """The namespace admits only pods that meet the restricted Pod Security Standard."""
        metadata = {"generateName": "test-", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        self.namespace = self.request("POST", "/api/v1/namespaces", {"metadata": metadata})["metadata"]["name"]
        eventually(lambda: self.request("GET", "serviceaccounts/default"), TIMEOUT_S, "the controllers run")
        self._write_kubeconfig()

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """A relative path names a core resource in the current namespace."""
        target = path if path.startswith("/") else f"/api/v1/namespaces/{self.namespace}/{path}"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        context = ssl.create_default_context(cafile=self.folder / "api.pem")
        with contextlib.closing(http.client.HTTPSConnection(HOST, self.port, timeout=60, context=context)) as connection:
            connection.request(method, target, body and json.dumps(body), headers)
            response = connection.getresponse()
            if response.status >= 300:
                raise ApiError(response.status, response.read())
            return json.load(response)

    def get(self, group: str, path: str) -> Object:
        return self.request("GET", f"/apis/{group}/v1/namespaces/{self.namespace}/{path}")

    def secret(self, name: str) -> dict[str, str]:
        """Returns the decoded data, which is empty if the Secret does not exist."""
        found = self.request("GET", f"secrets?fieldSelector=metadata.name={name}")["items"]
        return {key: base64.b64decode(value).decode() for item in found for key, value in item["data"].items()}

    def shell(self, script: str, cwd: Path = REPOSITORY) -> str:
        return run("bash", "-eo", "pipefail", "-c", script, cwd=cwd, environment=self.environment).stdout

    def helm(self, verb: str, values: Object, *options: str, release: str = "warren", status: int = 0) -> str:
        """Installs, upgrades or renders the chart. Returns the output, or the error if one is expected."""
        result = run("helm", verb, release, CHART, "--values=-", *options, stdin=json.dumps(values), status=status, environment=self.environment)
        return result.stderr if status else result.stdout
