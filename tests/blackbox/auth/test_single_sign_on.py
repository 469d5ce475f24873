"""Single sign-on for the management UI, in Chromium, at npm's oidc-provider and behind a load balancer."""

import http.client
import itertools
import shutil
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import jwt
import pytest
import requests
from browser import Tab
from playwright.sync_api import expect, sync_playwright
from launcher import Cluster
from ports import free_ports
from targets import HOST, REPOSITORY, eventually

pytestmark = pytest.mark.suite("providers")


class RoundRobin(BaseHTTPRequestHandler):
    """Sends each request to the next node, and never two steps of a login to the same one."""

    def forward(self):
        nodes = self.server.nodes
        node = {"authorize": nodes[0], "token": nodes[1]}.get(self.path.rsplit("/", 1)[1]) or next(self.server.turns)
        upstream = http.client.HTTPConnection(HOST, node.http, timeout=30)
        upstream.request(self.command, self.path, self.rfile.read(int(self.headers.get("Content-Length", 0))), dict(self.headers))
        response = upstream.getresponse()
        body = response.read()
        upstream.close()
        self.server.bodies.append(body)
        self.send_response(response.status)
        for name, value in response.getheaders():
            if name != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = forward

    def log_message(self, *arguments):
        pass


@pytest.fixture(scope="module")
def provider_directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("oidc")
    shutil.copytree(REPOSITORY / "tests/clients/oidc", directory, dirs_exist_ok=True)
    if not (directory / "node_modules").exists():
        subprocess.run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=directory, check=True, timeout=180)
    return directory


@pytest.fixture(scope="module", params=["public", "confidential"])
def site(request, provider_directory, tmp_path_factory):
    ui_port, provider_port = free_ports(2)
    issuer, is_public = f"http://{HOST}:{provider_port}", request.param == "public"
    aliases = {"operator": ["warren.tag:administrator", "warren.configure:*/*"]}
    config = {
        "auth.backends": ["internal", "oauth2"],
        "auth.oauth2": {"resource_server_id": "warren", "issuer": issuer, "additional_scopes_key": "roles", "scope_aliases": aliases},
        "auth.sso": {"client_id": request.param, "scopes": "openid broker"} | ({} if is_public else {"client_secret": "client-secret+/", "password_form": True}),
    }
    provider = subprocess.Popen(["node", "provider.js", str(provider_port), f"http://{HOST}:{ui_port}/"], cwd=provider_directory)
    try:
        with Cluster(tmp_path_factory.mktemp("sso"), 2, config, shards=1) as cluster, ThreadingHTTPServer((HOST, ui_port), RoundRobin) as balancer:
            eventually(lambda: requests.get(f"{issuer}/jwks", timeout=5).ok, 60, "the provider listens")
            balancer.socket.listen(128)
            balancer.nodes, balancer.turns, balancer.bodies = cluster.nodes, itertools.cycle(cluster.nodes), []
            threading.Thread(target=balancer.serve_forever, daemon=True).start()
            yield SimpleNamespace(port=ui_port, is_public=is_public, bodies=balancer.bodies, cluster=cluster)
            balancer.shutdown()
    finally:
        provider.kill()
        provider.wait(30)


@pytest.fixture(scope="module")
def chromium():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", "--disable-quic"])


@pytest.fixture
def tab(chromium, site):
    with chromium.new_context() as context:
        tab = Tab(context.new_page(), site.port)
        yield tab
        assert not tab.faults


def sign_on(tab, user):
    tab.page.get_by_role("button", name="Log in with single sign-on").click()
    tab.page.locator("input[name=login]").fill(user)
    tab.page.get_by_role("button", name="Sign in").click()


def token_of(tab):
    return tab.page.evaluate("localStorage.getItem('warren.token')")


def test_login_is_renewed_and_ends_at_provider(tab, site):
    page = tab.page
    expect(page.get_by_role("button", name="Log in with single sign-on")).to_be_visible()
    expect(page.get_by_label("Password")).to_have_count(0 if site.is_public else 1)
    page.evaluate("location.hash = '#/users'")
    sign_on(tab, "ann")
    expect(tab.rows("guest")).to_be_visible()
    assert page.url == f"{tab.origin}#/users"
    first = token_of(tab)
    expires = jwt.decode(first, options={"verify_signature": False})["exp"]
    eventually(lambda: time.time() > expires, 30, "the first token expires")
    tab.go("queues")
    expect(page.get_by_text("ann at node")).to_be_visible()
    assert token_of(tab) not in (None, first)
    page.get_by_role("button", name="Log out").click()
    page.get_by_role("button", name="Sign out").click()
    page.get_by_role("button", name="Log in with single sign-on").click()
    expect(page.locator("input[name=login]")).to_be_visible()
    assert not any(b"client-secret" in body for body in site.bodies)
    assert not any(first.split(".")[2] in node.log for node in site.cluster.nodes)


def test_user_without_tag_is_told_why(tab):
    sign_on(tab, "intern")
    expect(tab.page.get_by_text("Your token has no tag")).to_be_visible()


@pytest.mark.parametrize(("field", "message"), [("state", "This login was not started in this tab"), ("verifier", "invalid_grant")])
def test_response_needs_matching_state_and_verifier(tab, field, message):
    def change_field(route):
        started = route.fetch().json()
        route.fulfill(json={**started, field: started[field][::-1]})

    tab.page.route("**/api/auth/sso/authorize", change_field)
    sign_on(tab, "ann")
    expect(tab.page.get_by_text(message)).to_be_visible()
    assert token_of(tab) is None
