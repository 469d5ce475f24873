"""The exporter follows OTLP, and the spans of requests and connections follow OpenTelemetry's conventions."""

from __future__ import annotations

import http.client
import re
import ssl
from collections.abc import Iterator

import pytest

import listener_clients
from launcher import Authority, Node, listen
from stream_client import StreamClient
from targets import HOST, eventually
from trace_collector import ERROR, SERVER, Collector

QUICK = {"OTEL_BSP_SCHEDULE_DELAY": "50"}
TRACE, PARENT = "ab" * 16, "cd" * 8


@pytest.fixture(scope="module")
def collector() -> Iterator[Collector]:
    with Collector() as collector:
        yield collector


@pytest.fixture(scope="module")
def node(tmp_path_factory, collector) -> Iterator[Node]:
    folder = tmp_path_factory.mktemp("export")
    certificate = Authority(folder / "ca").issue("localhost")
    config = {"tracing.otlp_endpoint": f"http://{HOST}:{collector.port}/v1/traces", "http.path_prefix": "/mq"}
    config |= {"client_tls.certificate": certificate.with_suffix(".pem"), "client_tls.key": certificate.with_suffix(".key")}
    node = Node(folder / "node", config, environment=QUICK, protocols=True)
    node.stream, node.https = listen(node, "stream.listen"), listen(node, "http.tls_listen")
    with node:
        yield node


def request(node: Node, method: str, path: str, *headers: tuple[str, str]) -> int:
    connection = http.client.HTTPConnection(HOST, node.http, timeout=30)
    connection.putrequest(method, path)
    for header in [("Authorization", node.api().authorization), *headers]:
        connection.putheader(*header)
    connection.endheaders()
    status = connection.getresponse().status
    connection.close()
    return status


def dropped(node: Node) -> int:
    return int(re.search(r'^warren_telemetry_dropped_total{sink="traces"} (\d+)', node.metrics(), re.M)[1])


def test_request_joins_its_callers_trace(node, collector):
    assert request(node, "PUT", "/api/vhosts/joined", ("TraceParent", f"00-{TRACE}-{PARENT}-01"), ("tracestate", "a=1"), ("tracestate", "b=2")) == 201
    span, change = collector.find("PUT /api/vhosts/{vhost}", url__path="/api/vhosts/joined"), collector.find("metadata.change", object="joined")
    assert (span["trace"].hex(), span["parent"].hex(), span["state"]) == (TRACE, PARENT, "a=1,b=2")
    assert (span["kind"], span["status"], span["url.scheme"]) == (SERVER, 0, "http")
    assert (change["trace"], change["parent"]) == (span["trace"], span["id"])
    assert {path for path, _ in collector.requests} == {"/v1/traces"}


@pytest.mark.parametrize("values", [[f"00-{TRACE.upper()}-{PARENT}-01"], [f"00-{TRACE}-{'0' * 16}-01"], [f"00-{TRACE}-{PARENT}-01"] * 2])
def test_invalid_parent_starts_a_new_trace(node, collector, values):
    path = f"/api/vhosts/{len(values)}{values[0]}"
    assert request(node, "GET", path, *[("traceparent", value) for value in values]) == 404
    span = collector.find("GET /api/vhosts/{vhost}", url__path=path)
    assert (span["parent"], span["status"]) == (b"", 0) and span["trace"].hex() != TRACE


def test_span_has_the_path_prefix_of_its_request(node, collector):
    assert request(node, "GET", "/mq/api/vhosts/prefixed") == 404
    assert collector.find("GET /mq/api/vhosts/{vhost}")["url.path"] == "/mq/api/vhosts/prefixed"


def test_only_a_server_error_fails_the_span(node, collector):
    assert request(node, "GET", "/api/health/checks/port-listener/1") == 503
    span = collector.find("GET /api/health/checks/port-listener/{port}")
    assert (span["status"], span["error.type"]) == (ERROR, "503")


def test_client_chooses_neither_the_name_nor_the_size_of_a_span(node, collector):
    assert request(node, "INVENTED", "/" + "x" * 20_000) in (404, 405)
    span = collector.find("HTTP", http__request__method_original="INVENTED")
    assert (span["http.request.method"], len(span["url.path"])) == ("_OTHER", 1024)


def test_span_names_the_scheme_of_its_listener(node, collector):
    connection = http.client.HTTPSConnection(HOST, node.https, timeout=30, context=ssl._create_unverified_context())
    connection.request("GET", "/api/vhosts/secure")
    assert connection.getresponse().status == 401
    connection.close()
    assert collector.find("GET /api/vhosts/{vhost}", url__path="/api/vhosts/secure")["url.scheme"] == "https"


def test_connection_is_named_after_its_protocol(node, collector):
    for section, port, greeting in [("mqtt", node.mqtt, listener_clients.mqtt_connect("traced")), ("stomp", node.stomp, listener_clients.stomp_connect())]:
        with listener_clients.Client(section, port) as client:
            client.send(greeting)
            client.receive()
    StreamClient((HOST, node.stream)).drop()
    for protocol in ("mqtt", "stomp", "stream"):
        assert collector.find(f"{protocol}.connection")["user"] == "guest"


@pytest.mark.parametrize("status", [302, 400, 401, 500])
def test_refused_batch_is_counted_and_not_resent(tmp_path, status):
    with Collector(status=status) as collector:
        collector.headers = {"Location": "/login"}
        with Node(tmp_path, collector.config(), environment=QUICK) as node:
            eventually(lambda: dropped(node) > 0, 15, "the refused spans are counted")
            assert f"status {status}" in node.log
        bodies = [body for _, body in collector.posts]
        assert len(bodies) == len(set(bodies))


def test_retry_after_also_delays_the_next_batch(tmp_path):
    """The pause exceeds the time for one batch, so the exporter's library gives that batch up."""
    with Collector(status=429) as collector:
        collector.headers = {"Retry-After": "2"}
        with Node(tmp_path, collector.config(), environment=QUICK | {"OTEL_EXPORTER_OTLP_TIMEOUT": "1500"}) as node:
            eventually(lambda: node.api().get("whoami") and len(collector.posts) > 1, 15, "a second batch arrives")
        assert collector.posts[1][0] - collector.posts[0][0] >= 2


def test_rejected_spans_are_counted_and_logged_once(tmp_path):
    with Collector() as collector:
        collector.body = b"\x0a\x0b\x08\x01\x12\x07too old"
        with Node(tmp_path, collector.config(), environment=QUICK) as node:
            eventually(lambda: dropped(node) >= 3, 15, "three responses have rejected a span")
            assert node.log.count("too old") == 1


def test_https_collector_needs_no_ca_that_the_system_trusts(tmp_path):
    authority = Authority(tmp_path / "ca")
    with Collector(certificate=authority.issue("localhost")) as collector:
        environment = QUICK | {"SSL_CERT_FILE": str(authority.folder / "ca.pem")}
        with Node(tmp_path / "node", {"tracing.otlp_endpoint": f"https://localhost:{collector.port}"}, environment=environment) as node:
            node.api().get("whoami")
            assert collector.find("GET /api/whoami")["status"] == 0
