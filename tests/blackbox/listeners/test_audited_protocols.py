"""The audit log, the routing history and the operator log name the protocol through which a change was requested."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator

import mqtt_client
import pytest
import stomp_client

from launcher import TIMEOUT_S, Cluster, Node, lines_with, logged
from programs import WARRENCTL, run
from targets import HOST, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("audited"), 3, {"audit.file": "audit.log"}, shards=1, protocols=True) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture(scope="module")
def node(cluster: Cluster) -> Node:
    """Returns a node that must forward its deletions, because it does not lead the only shard."""
    cluster.api(1).put("queues", "/", "probe", body={"durable": True})
    leader = eventually(lambda: cluster.api(1).get("queues", "/", "probe").get("leader"), TIMEOUT_S)
    return next(node for node in cluster.nodes if node.name != leader)


def audited(cluster: Cluster, **fields: str) -> list[dict]:
    # The last line may be incomplete.
    records = [json.loads(line) for node in cluster.nodes for line in node.read_log("audit.log").split("\n")[:-1]]
    return [record for record in records if fields.items() <= record.items()]


def deleters(cluster: Cluster, queue: str) -> set[tuple[str, str, str]]:
    """Returns the user, protocol and address of a queue's deletion, from the audit log and from the routing history."""

    def in_history() -> list[dict]:
        _, page = cluster.api(1).request("GET", "routing", "history", query=f"queue={queue}")
        return [change for change in page["changes"] if change["action"] == "queue.delete"]

    records = eventually(lambda: audited(cluster, action="queue.delete", object=queue), TIMEOUT_S) + eventually(in_history, TIMEOUT_S)
    return {(record["user"], record["via"], record["peer"] or "") for record in records}


def address(client: mqtt_client.Client | stomp_client.Client) -> str:
    return f"{HOST}:{client.socket.getsockname()[1]}"


def test_clean_start_of_mqtt(cluster: Cluster, node: Node) -> None:
    first = mqtt_client.Client(node.mqtt, "guest", "meter", expiry=3600)
    assert first.subscribe("meters") == [1]
    first.disconnect()
    second = mqtt_client.Client(node.mqtt, "guest", "meter")
    assert deleters(cluster, "mqtt-subscription-meterqos1") == {("guest", "mqtt", address(second))}
    second.disconnect()


def test_unsubscribe_of_stomp(cluster: Cluster, node: Node) -> None:
    durable = {"durable": "true", "auto-delete": "false", "x-queue-name": "by-stomp"}
    with stomp_client.Client(node.stomp) as client:
        client.connect().subscribe("/topic/news", durable)
        client.call("UNSUBSCRIBE", {"id": "s", "destination": "/topic/news"} | durable)
        assert deleters(cluster, "by-stomp") == {("guest", "stomp", address(client))}


def test_http_request_and_its_internal_session(cluster: Cluster, node: Node) -> None:
    node.api().put("queues", "/", "by-http", body={"durable": True})
    # Only a conditional deletion goes through a session.
    node.api().request("DELETE", "queues", "/", "by-http", query="if-empty=true")
    ((user, via, peer),) = deleters(cluster, "by-http")
    assert (user, via) == ("guest", "http") and peer.startswith(HOST)
    for event in ("connect", "disconnect"):
        assert eventually(lambda event=event: audited(cluster, event=event, peer=peer), TIMEOUT_S)[-1]["via"] == "http"


@pytest.mark.parametrize("command", ["queue delete by-local --if-empty --yes", "definitions apply - --vhost other --prune --yes"], ids=["delete", "prune"])
def test_local_socket(cluster: Cluster, node: Node, command: str) -> None:
    vhost, queue = ("other", "pruned") if "prune" in command else ("/", "by-local")
    node.api().put("vhosts", vhost)
    node.api().put("permissions", vhost, "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))
    node.api().put("queues", vhost, queue, body={"durable": True})
    run(WARRENCTL, *command.split(), stdin="queues: [{name: kept}]", environment={"WARREN_CONFIG": str(node.folder / "node.toml")})
    assert deleters(cluster, queue) == {(f"uid {os.geteuid()}", "local", "")}


def test_subscriptions_are_not_logged_as_administrative_changes(cluster: Cluster, node: Node) -> None:
    subscriber = mqtt_client.Client(node.mqtt, "guest", "routine")
    assert subscriber.subscribe("routine") == [1]
    subscriber.disconnect()
    with stomp_client.Client(node.stomp) as client:
        client.connect().subscribe("/topic/routine")
    node.api().put("exchanges", "/", "last", body={"type": "direct"})
    logged(node, "administrative change", 'object="last"')
    for via in ("mqtt", "stomp"):
        eventually(lambda via=via: audited(cluster, action="binding.declare", via=via), TIMEOUT_S)
        assert not lines_with(node, "administrative change", '.declare"', f'via="{via}"')
