"""Which node leads a new queue: the default, `x-queue-leader-locator`, its older name, and their policies."""

from collections import Counter

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from targets import eventually

LOCAL = {"x-queue-leader-locator": "client-local"}
NAMES = [f"q{number}" for number in range(8)]


def leaders(nodes, target):
    """How many queues each node leads, by its number."""

    def listed():
        names = [queue["node"] for queue in nodes.api(1).get("queues", nodes.vhost)]
        return all(names) and names

    return Counter(target.number_of(name) for name in eventually(listed, 5, "all queues have leaders"))


@pytest.mark.parametrize(
    "declare",
    [{"arguments": {**LOCAL, "x-queue-type": "quorum"}}, {"arguments": LOCAL, "durable": False}, {"arguments": {"x-queue-master-locator": "client-local"}}],
    ids=["quorum", "in memory", "older name"],
)
def test_a_client_local_queue_is_led_where_it_is_declared(nodes, target, declare):
    channel = nodes.channel(2, confirm=True)
    for name in NAMES:
        channel.queue_declare(name, **declare)
    assert leaders(nodes, target) == {nodes.number(2): len(NAMES)}
    nodes.channel(3).queue_declare(NAMES[0], **declare)
    assert channel.routed("", NAMES[0], b"m") and nodes.channel(3).get(NAMES[0]).body == b"m"


def test_a_policy_goes_before_the_argument_also_over_http_and_in_imports(nodes, target):
    api, queue = nodes.api(3), {"durable": True, "arguments": {"x-queue-leader-locator": "balanced"}}
    api.put("policies", nodes.vhost, "local", body={"pattern": "^q", "definition": {"queue-leader-locator": "client-local"}})
    for name in NAMES:
        api.put("queues", nodes.vhost, name, body=queue)
    api.post("definitions", nodes.vhost, body={"queues": [{"name": f"{name}.imported", **queue} for name in NAMES]})
    assert leaders(nodes, target) == {nodes.number(3): 2 * len(NAMES)}


def test_queue_is_led_by_its_clients_node_until_that_has_more_than_its_share(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.settle()

        def declare(node, prefix, count):
            with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
                channel = connection.channel()
                for number in range(count):
                    channel.queue_declare(f"{prefix}{number}")
            return Counter(queue["node"] for queue in cluster.api(node).get("queues") if queue["name"].startswith(prefix))

        assert [declare(node, f"own{node}.", 4) for node in (2, 3, 1)] == [{"node2": 4}, {"node3": 4}, {"node1": 4}]
        deployed = declare(1, "deployed.", 120)
        assert deployed["node1"] > 45 and min(deployed["node2"], deployed["node3"]) > 20, deployed
