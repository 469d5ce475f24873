"""A node that reads `rabbitmq.conf` serves the certificate of a WebSocket plugin, or says why it does not."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path

import pytest

from launcher import TIMEOUT_S, Authority, Node, lines_with, logged
from ports import free_ports
from targets import HOST


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    authority = Authority(tmp_path_factory.mktemp("plugins") / "certificates")
    return {name: authority.issue(name) for name in ("web", "other")}


def files(prefix: str, certificate: Path) -> list[str]:
    return [f"{prefix}.certfile = {certificate}.pem", f"{prefix}.keyfile = {certificate}.key"]


def node_with(folder: Path, plugin: str, lines: list[str]) -> tuple[Node, int]:
    """Returns a node that reads these lines, and the port of the plugin's TLS listener."""
    node, (port,) = Node(folder), free_ports(1)
    listeners = [f"{plugin[4:]}.listeners.tcp = none", f"{plugin}.tcp.listener = none", f"{plugin}.ssl.listener = {HOST}:{port}"]
    (folder / "rabbitmq.conf").write_text("\n".join(listeners + lines))
    (folder / "enabled_plugins").write_text(f"[rabbitmq_{plugin}].")
    node.environment["RABBITMQ_CONFIG_FILE"] = str(folder / "rabbitmq.conf")
    return node, port


def serves(node: Node, port: int, certificate: Path) -> bool:
    logged(node, "opened a listener", str(port))
    served = ssl.get_server_certificate((HOST, port), timeout=TIMEOUT_S)
    return served.strip() in Path(f"{certificate}.pem").read_text()


def is_closed(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((HOST, port)) != 0


@pytest.mark.parametrize("plugin", ["web_mqtt", "web_stomp"])
def test_only_certificate_is_served_and_opens_no_other_listener(tmp_path: Path, certificates: dict[str, Path], plugin: str) -> None:
    (amqps,) = free_ports(1)
    node, port = node_with(tmp_path, plugin, [*files(f"{plugin}.ssl", certificates["web"]), f"listeners.ssl.1 = {HOST}:{amqps}"])
    with node:
        assert not lines_with(node, f"ignoring {plugin}.ssl")
        assert serves(node, port, certificates["web"]) and is_closed(amqps)


def test_certificate_that_equals_ssl_options_causes_no_warning(tmp_path: Path, certificates: dict[str, Path]) -> None:
    node, port = node_with(tmp_path, "web_mqtt", files("web_mqtt.ssl", certificates["web"]) + files("ssl_options", certificates["web"]))
    with node:
        assert serves(node, port, certificates["web"]) and not lines_with(node, "ignoring web_mqtt.ssl")


def test_warning_names_the_certificate_that_is_served_instead(tmp_path: Path, certificates: dict[str, Path]) -> None:
    lines = [*files("web_mqtt.ssl", certificates["web"]), "web_mqtt.ssl.cacertfile = missing.pem", *files("ssl_options", certificates["other"])]
    node, port = node_with(tmp_path, "web_mqtt", [*lines, "ssl_options.verify = verify_peer"])
    with node:
        assert serves(node, port, certificates["other"])
        for key in ("certfile", "keyfile", "cacertfile"):
            assert lines_with(node, f"ignoring web_mqtt.ssl.{key}", f"serve the certificate {certificates['other']}.pem")


def test_own_certificate_takes_no_options_from_a_plugin(tmp_path: Path, certificates: dict[str, Path]) -> None:
    node, _ = node_with(tmp_path, "web_mqtt", [*files("web_mqtt.ssl", certificates["web"]), "web_mqtt.ssl.password = secret"])
    node.config |= {"client_tls.certificate": f"{certificates['other']}.pem", "client_tls.key": f"{certificates['other']}.key"}
    with node:
        assert lines_with(node, "ignoring web_mqtt.ssl.certfile", "Warren's own configuration")


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (["web_mqtt.ssl.keyfile = missing.key"], "missing.key"),
        (["web_mqtt.ssl.verify = perhaps"], "verify_peer or verify_none"),
        (["web_mqtt.ssl.verify = verify_peer", "web_mqtt.ssl.fail_if_no_peer_cert = true"], "requires a cacertfile"),
    ],
)
def test_unusable_certificate_closes_only_its_listener(tmp_path: Path, certificates: dict[str, Path], lines: list[str], problem: str) -> None:
    node, port = node_with(tmp_path, "web_mqtt", files("web_mqtt.ssl", certificates["web"]) + lines)
    with node:
        assert lines_with(node, "ignoring web_mqtt.ssl.certfile", problem)
        assert lines_with(node, "ignoring web_mqtt.ssl.listener", "stays closed") and is_closed(port)
