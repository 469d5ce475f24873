"""MQTT.js and stompjs exchange messages over WebSockets in Chromium, and the management UI shows such clients."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect, sync_playwright

from browser import Tab
from launcher import Node
from listener_clients import Client
from targets import HOST, REPOSITORY

pytestmark = pytest.mark.suite("browser")
BUNDLES = ["mqtt/dist/mqtt.min.js", "@stomp/stompjs/bundles/stomp.umd.js"]


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("clients")
    shutil.copytree(REPOSITORY / "tests/clients/browser", directory, dirs_exist_ok=True)
    if not (directory / "node_modules").exists():
        subprocess.run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=directory, check=True, timeout=180)
    return directory


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("browser"), protocols=True) as node:
        yield node


@pytest.fixture
def page() -> Iterator[Page]:
    program = shutil.which("chromium")
    if not program:
        pytest.skip("Chromium is not installed")
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"]) as browser:
        yield browser.new_page(bypass_csp=True)


@pytest.mark.parametrize("version", [4, 5])
def test_bodies_cross_between_mqtt_js_and_stompjs(node: Node, clients: Path, page: Page, version: int) -> None:
    bodies = [list(body) for body in (b"text", b"\xff\0\xfe", "é".encode() * 50_000)]
    # Chromium lets only local pages connect to local addresses.
    page.goto(f"http://{HOST}:{node.http}/api/health")
    for bundle in BUNDLES:
        page.add_script_tag(path=clients / "node_modules" / bundle)
    urls = {"mqttUrl": f"ws://{HOST}:{node.web_mqtt}/ws", "stompUrl": f"ws://{HOST}:{node.web_stomp}/ws"}
    assert page.evaluate((clients / "exchange.js").read_text(), urls | {"protocolVersion": version, "bodies": bodies}) == bodies


def test_ui_finds_a_connection_by_its_client_id(node: Node, page: Page) -> None:
    with Client("web_mqtt", node.web_mqtt) as sensor, Client("stomp", node.stomp) as other:
        sensor.log_in("<b>sensor</b>")
        other.log_in()
        tab = Tab(page, node.http)
        tab.log_in()
        tab.go("connections")
        expect(tab.main).to_contain_text(other.name)
        tab.main.get_by_role("searchbox").fill("sensor")
        expect(tab.main).not_to_contain_text(other.name)
        tab.main.get_by_role("link", name=sensor.name).click()
        expect(tab.main).to_contain_text("Client id<b>sensor</b>")
        expect(tab.main).to_contain_text("Web MQTT 3-1-1")
        expect(tab.main).not_to_contain_text("Channels")
        assert not tab.faults
