"""Certificate expiry times in the HTTP API and in the metrics."""

from __future__ import annotations

import re
import ssl
import subprocess
from pathlib import Path
from typing import Any


def not_after(path: Path) -> int:
    """Returns a certificate's expiry time as OpenSSL reads it."""
    command = ["openssl", "x509", "-in", str(path), "-noout", "-enddate"]
    line = subprocess.run(command, capture_output=True, text=True, timeout=20, check=True).stdout
    return ssl.cert_time_to_seconds(line.strip().split("=", 1)[1])


def test_api_and_metrics_report_expiry_of_each_node(cluster: Any, eventually: Any) -> None:
    def is_reported(node: Any) -> bool:
        expected = {
            "peer": not_after(cluster.certificates.path(f"{node.name}.pem")),
            "client": not_after(cluster.certificates.path("server.pem")),
        }
        listed = cluster[1].get(f"nodes/{node.name}").json["certificates"]
        assert {entry["use"]: entry["not_after"] for entry in listed} == expected
        assert listed[0]["subject"] == f"CN={node.name}"
        metrics = node.get("/metrics", user=None).body.decode()
        pattern = r'^warren_certificate_expiry_timestamp_seconds\{use="(\w+)"\} (\d+)$'
        samples = re.findall(pattern, metrics, re.MULTILINE)
        return {use: int(value) for use, value in samples} == expected

    # Another test may have just replaced the client certificate.
    eventually(lambda: all(map(is_reported, cluster.nodes)), "expiry times are reported", 30)
