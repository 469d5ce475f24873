"""A request wakes only the connections that it concerns. The nodes count those wake-ups in a metric."""

import json
import re
from contextlib import ExitStack
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from launcher import TIMEOUT_S, Cluster
from targets import HOST, eventually

#: More connections than any request wakes because they concern it.
BYSTANDERS = 8
#: The routes that report on every connection or consumer.
COMPLETE = {"/api/connections", "/api/channels", "/api/consumers", "/api/doctor", "/metrics/per-object"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Two nodes, on which guest's idle connections consume from the queue `crowded` in `/`."""
    with Cluster(tmp_path_factory.mktemp("cost"), 2, shards=2) as cluster, ExitStack() as stack:
        api = cluster.nodes[0].api()
        api.put("vhosts", "shop")
        api.put("users", "app", body={"password": "secret", "tags": "management"})
        for vhost, user in [("/", "app"), ("shop", "app"), ("shop", "guest")]:
            api.put("permissions", vhost, user, body={"configure": ".*", "write": ".*", "read": ".*"})
        api.put("queues", "/", "crowded", body={"durable": True})
        for node in cluster.nodes * BYSTANDERS:
            stack.enter_context(node.connect()).channel().basic_consume("crowded", print)
        yield cluster


def metric(cluster, name):
    return sum(int(re.search(rf"^{name} (\d+)$", node.metrics(), re.MULTILINE)[1]) for node in cluster.nodes)


def wake_ups(cluster, path, *login):
    """Returns how many connections a GET request wakes, whatever its response."""
    api = cluster.nodes[0].api(*login)
    before = metric(cluster, "warren_connection_status_requests_total")
    request = Request(f"http://{HOST}:{api.port}{path}", headers={"Authorization": api.authorization})
    try:
        with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
            response.read()
    except HTTPError as error:
        error.close()
    return metric(cluster, "warren_connection_status_requests_total") - before


def consume(connection):
    channel = connection.channel()
    channel.queue_declare("orders", durable=True, arguments={"x-single-active-consumer": True})
    channel.basic_consume("orders", lambda *_: None, consumer_tag="worker")
    return channel


@pytest.mark.parametrize("path", ["/api/overview", "/api/vhosts", "/api/queues", "/api/consumers/shop", "/api/connections/gone", "/metrics"])
def test_polled_route_wakes_no_unrelated_connection(cluster, path):
    assert wake_ups(cluster, path) < BYSTANDERS


@pytest.mark.parametrize(
    "path",
    [
        "connections?page=2&page_size=3",
        "connections?page=1&page_size=3&name=127&sort_reverse=true",
        "connections?page=1&name=nobody",
        "channels?page=2&page_size=3",
    ],
)
def test_page_wakes_only_its_connections(cluster, path):
    api = cluster.nodes[0].api()

    def page(order):
        url = f"http://{HOST}:{api.port}/api/{path}&columns=name,node,state{order}"
        with build_opener(ProxyHandler({})).open(Request(url, headers={"Authorization": api.authorization}), timeout=TIMEOUT_S) as response:
            return json.load(response)

    assert wake_ups(cluster, f"/api/{path}") < BYSTANDERS
    # Sorting by a field that all rows share asks every connection, and keeps the order.
    eventually(lambda: page("") == page("&sort=vhost"), TIMEOUT_S)


@pytest.mark.suite("scenarios")
def test_no_route_wakes_unrelated_connections(cluster):
    api = cluster.nodes[0].api()
    routes = {path for path, methods in api.get("openapi.json")["paths"].items() if "get" in methods}
    assert routes > COMPLETE | {"/api/overview", "/metrics"}
    with cluster.nodes[1].connect("app", "secret", "shop") as connection:
        consume(connection)
        name = eventually(lambda: api.get("vhosts", "shop", "connections"), TIMEOUT_S)[0]["name"]
        paths = ["/api/doctor?vhost=shop", "/api/queues/shop?columns=exclusive_consumer_tag"]
        for route in sorted(routes - COMPLETE):
            names = {"connections": name, "channels": f"{name} (1)", "exchanges": "amq.topic", "nodes": "node2"}
            subject = next((names[part] for part in route.split("/") if part in names), "orders")
            paths.append(re.sub(r"{.*?}", quote(subject), route.replace("{vhost}", "shop").replace("{user}", "app")))
        assert [path for path in paths if wake_ups(cluster, path) >= BYSTANDERS] == []
        for listing in ["connections", "channels", "consumers"]:
            assert wake_ups(cluster, f"/api/{listing}", "app", "secret") < BYSTANDERS
        eventually(lambda: wake_ups(cluster, "/api/connections") > 2 * BYSTANDERS, TIMEOUT_S)


def test_queue_wakes_only_its_current_consumers(cluster):
    api = cluster.nodes[0].api()
    with cluster.nodes[1].connect() as connection:
        channel = consume(connection)
        eventually(lambda: api.get("queues", "/", "orders")["single_active_consumer_tag"] == "worker", TIMEOUT_S)
        eventually(lambda: wake_ups(cluster, "/api/queues/%2F/orders") == 1, TIMEOUT_S)
        channel.close()
        eventually(lambda: wake_ups(cluster, "/api/queues/%2F/orders") == 0, TIMEOUT_S)


@pytest.mark.parametrize("channels", [2, 40])
def test_totals_follow_a_connection(cluster, channels):
    def totals():
        overviews = [cluster.nodes[0].api(*login).get("overview")["object_totals"] for login in [(), ("app", "secret")]]
        gauges = [metric(cluster, f"rabbitmq_{name}") for name in ["channels", "channel_consumers", "channel_messages_unacked"]]
        return [[overview["connections"], overview["channels"]] for overview in overviews] + [gauges]

    others = 2 * BYSTANDERS
    with cluster.nodes[1].connect("app", "secret") as connection:
        *_, channel = [connection.channel() for _ in range(channels)]
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_consume(queue, lambda *_: None)
        channel.basic_publish("", queue, b"held")
        expected = [[others + 1, others + channels], [1, channels], [others + channels, others + 1, 1]]
        eventually(lambda: totals() == expected, TIMEOUT_S)
    eventually(lambda: totals() == [[others, others], [0, 0], [others, others, 0]], TIMEOUT_S)
