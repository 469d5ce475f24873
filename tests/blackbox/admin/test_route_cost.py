"""A request wakes only the connections that it concerns. The nodes count those wake-ups in a metric."""

import json
import re
from contextlib import ExitStack
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from amqp10_client import Client
from launcher import TIMEOUT_S, Cluster
from stream_client import DELETE_PUBLISHER, OK, UNSUBSCRIBE
from stream_nodes import stream_cluster
from targets import HOST, eventually

#: More connections than any request wakes because they concern it.
BYSTANDERS = 8
#: The routes that report on every connection or consumer.
COMPLETE = {"/api/connections", "/api/channels", "/api/consumers", "/metrics/per-object"}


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


def get(cluster, path):
    api = cluster.nodes[0].api()
    request = Request(f"http://{HOST}:{api.port}/api/{path}", headers={"Authorization": api.authorization})
    with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
        return json.load(response)


def consume(connection):
    channel = connection.channel()
    channel.queue_declare("orders", durable=True, arguments={"x-single-active-consumer": True})
    channel.basic_consume("orders", lambda *_: None, consumer_tag="worker")
    return channel


@pytest.mark.parametrize("path", ["/api/overview", "/api/vhosts", "/api/queues", "/api/consumers/shop", "/api/connections/gone", "/api/doctor", "/metrics"])
def test_polled_route_wakes_no_unrelated_connection(cluster, path):
    assert wake_ups(cluster, path) < BYSTANDERS


@pytest.mark.parametrize(
    "path",
    [
        "connections?columns=name,node,state",
        "connections?columns=name&name=127&sort_reverse=true",
        "connections?columns=name&sort=node",
        "channels?columns=name,node,state",
        "channels?columns=name&name=(1)&sort=name&sort_reverse=true",
        "consumers?columns=consumer_tag,channel_details",
        "consumers?columns=consumer_tag&name=crowd&sort=queue.name,consumer_tag",
    ],
)
def test_page_wakes_only_its_connections(cluster, path):
    paged = f"{path}&page=2&page_size=3"
    assert wake_ups(cluster, f"/api/{paged}") < BYSTANDERS

    def is_slice_of_whole_list():
        page, whole = get(cluster, paged), get(cluster, path)
        return page["items"] == whole[3:6] and page["total_count"] == page["filtered_count"] == len(whole) == 2 * BYSTANDERS

    eventually(is_slice_of_whole_list, TIMEOUT_S)


def await_matches(cluster, path, matches, total):
    def counts():
        page = get(cluster, f"{path}&page=1")
        return len(page["items"]), page["filtered_count"], page["total_count"]

    eventually(lambda: counts() == (matches, matches, total), TIMEOUT_S)
    eventually(lambda: wake_ups(cluster, f"/api/{path}&page=1") <= matches, TIMEOUT_S)


@pytest.mark.parametrize("path", ["channels?name=(7)", "consumers?name=needle", "consumers?name=needle&sort=prefetch_count"])
def test_name_filter_wakes_only_its_matches(cluster, path):
    await_matches(cluster, "connections?name=nobody", 0, 2 * BYSTANDERS)
    with cluster.nodes[1].connect() as connection:
        channel = connection.channel(7)
        channel.basic_consume("crowded", print, consumer_tag="needle")
        channel.basic_cancel(channel.basic_consume("crowded", print))
        await_matches(cluster, path, 1, 2 * BYSTANDERS + 1)
        channel.close()
        await_matches(cluster, path, 0, 2 * BYSTANDERS)


@pytest.mark.suite("scenarios")
def test_doctor_wakes_a_receiver_while_it_holds_a_delivery(cluster):
    with Client(cluster.amqp(2)) as client:
        session = client.session()
        receiver = session.receiver("held", credit=1)
        session.sender("held").send(b"job")
        delivery = receiver.receive()
        eventually(lambda: wake_ups(cluster, "/api/doctor") == 1, TIMEOUT_S)
        delivery.accept()
        eventually(lambda: wake_ups(cluster, "/api/doctor") == 0, TIMEOUT_S)
        await_matches(cluster, "consumers?name=held", 1, 2 * BYSTANDERS + 1)
        receiver.detach()
        await_matches(cluster, "consumers?name=held", 0, 2 * BYSTANDERS)
    cluster.api(1).delete("queues", "/", "held")


@pytest.mark.suite("scenarios")
def test_page_of_stream_clients_wakes_only_its_connections(tmp_path):
    with stream_cluster(tmp_path, 1) as (cluster, connect):
        for name in ["first", "second", "third"]:
            client = connect(1, properties={"connection_name": name})
            assert client.create(name) == client.declare_publisher(name) == client.subscribe(name) == OK
        lists = ["consumers", "stream/consumers", "stream/publishers"]
        for path in [*lists, "stream/connections"]:
            await_matches(cluster, f"{path}?name=third", 1, 3)
        assert client.request(UNSUBSCRIBE, b"\0")[0] == client.request(DELETE_PUBLISHER, b"\0")[0] == OK
        for path in lists:
            await_matches(cluster, f"{path}?name=third", 0, 2)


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
