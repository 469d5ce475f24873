"""Several addresses in `--url`, and redirects: one node is selected, and no request goes to a second."""

import contextlib
import http.server
import socket
import threading

import pytest

from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from running import next_row, running_warrenctl
from targets import HOST, eventually


class FakeNode(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(self.server.health)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.publishes += 1
        if self.server.outcome:
            self.respond(self.server.outcome)

    def respond(self, status):
        self.send_response(status)
        if self.server.location:
            self.send_header("Location", self.server.location)
        self.end_headers()
        self.wfile.write(b'{"routed": true}')


@contextlib.contextmanager
def fake_node(health=200, outcome=200, location=None):
    """With the outcome None, the node closes the connection after it has received a publish."""
    with http.server.HTTPServer((HOST, 0), FakeNode) as server:
        server.health, server.outcome, server.location, server.publishes = health, outcome, location, 0
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server
        finally:
            server.shutdown()


def publish(*sockets, status=0):
    url = ",".join(f"http://{HOST}:{bound.getsockname()[1]}" for bound in sockets)
    return warrenctl(None, "--url", url, "message", "publish", "--key", "q", status=status).stderr


def test_stopped_hung_and_unhealthy_nodes_are_skipped():
    with socket.socket() as stopped, socket.create_server((HOST, 0)) as hung, fake_node(503) as unhealthy, fake_node() as healthy:
        stopped.bind((HOST, 0))
        publish(stopped, hung, unhealthy.socket, healthy.socket)
        assert (unhealthy.publishes, healthy.publishes) == (0, 1)
        publish(stopped, unhealthy.socket)
        assert unhealthy.publishes == 1
        assert publish(stopped, stopped, status=69).count("failed to reach") == 2


@pytest.mark.parametrize("outcome", [None, 503])
def test_change_with_unknown_outcome_is_not_repeated(outcome):
    with fake_node(outcome=outcome) as first, fake_node() as second:
        error = publish(first.socket, second.socket, status=69)
        assert (first.publishes, second.publishes) == (1, 0)
        assert outcome or "may have taken effect" in error


@pytest.mark.parametrize("status", [301, 307])
def test_redirect_is_reported_and_not_followed(status):
    with fake_node() as target:
        address = f"http://{HOST}:{target.server_port}/login"
        with fake_node(status, status, f"{address}?state=secret") as proxy:
            read = warrenctl(None, "--url", f"http://{HOST}:{proxy.server_port}", "queue", "list", status=76).stderr
            for error in read, publish(proxy.socket, status=76):
                assert f"returned {status}, a redirect to {address};" in error and "secret" not in error
        assert target.publishes == 0


def test_failover_does_not_drop_tls_implicitly():
    with fake_node() as first, fake_node() as second:
        url = f"https://{HOST}:{first.server_port},{HOST}:{second.server_port}"
        assert "scheme on every address" in warrenctl(None, "--url", url, "queue", "list", status=78).stderr


def test_health_check_needs_a_single_address():
    with fake_node(503) as first, fake_node() as second:
        url = f"{HOST}:{first.server_port},{HOST}:{second.server_port}"
        assert "one node" in warrenctl(None, "--url", url, "check", "is-in-service", status=64).stderr


@pytest.mark.suite("scenarios")
def test_followers_continue_on_another_node(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        cluster.settle()
        survivor = cluster.nodes[2]
        for kind in "quorum", "stream":
            warrenctl(survivor, "queue", "declare", kind, "--type", kind)
            warrenctl(survivor, "binding", "declare", "amq.fanout", kind)
        with running_warrenctl(cluster.nodes, "message", "consume", "quorum") as consume, running_warrenctl(cluster.nodes, "stream", "tail", "stream", "-f") as tail:

            def expect(payload):
                warrenctl(survivor, "message", "publish", "--exchange", "amq.fanout", "--payload", payload)
                assert next_row(consume)["payload"] == next_row(tail)["payload"] == payload
                eventually(lambda: survivor.api().get("queues", "/", "quorum").get("messages") == 0, TIMEOUT_S)

            def empty_gets():
                return cluster.nodes[0].api().get("overview")["message_stats"].get("get_empty", 0)

            expect("before")
            # Only an idle `consume` continues. The request that acknowledges can make one more empty get.
            earlier = empty_gets()
            eventually(lambda: empty_gets() >= earlier + 2, TIMEOUT_S)
            cluster.nodes[0].stop()
            expect("after")
