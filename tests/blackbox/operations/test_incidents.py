"""Five incidents on three nodes. In each, the operator's tools must name the cause and the next step."""

from __future__ import annotations

import json
import re
import shlex
from typing import Any, Iterator

import pytest

import incidents
from incidents import TIMEOUT, await_finding, findings
from launcher import Cluster
from programs import warrenctl
from targets import eventually

UNAVAILABLE = 69
#: The test cluster keeps the user guest, its certificates last two days, and its host may be small.
BACKGROUND = "default-credentials,certificate-expiring,disk-space-low,file-limit-low"

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("incidents")) as cluster:
        cluster.settle()
        yield cluster


def doctor_text(cluster: Cluster, node: int = 1) -> str:
    """Runs `warrenctl doctor`, which must find a problem, and returns its output without line wrapping."""
    result = warrenctl(cluster.nodes[node - 1], "doctor", "--ignore", BACKGROUND, status=UNAVAILABLE)
    return " ".join(result.stdout.split())


def output_json(cluster: Cluster, *arguments: str, node: int = 1) -> Any:
    return json.loads(warrenctl(cluster.nodes[node - 1], *arguments, "-o", "json", status=None).stdout)


def await_recovery(cluster: Cluster) -> None:
    def is_clear() -> bool:
        result = warrenctl(cluster.nodes[0], "doctor", "--ignore", BACKGROUND)
        assert (result.stdout, result.stderr) == ("No problems found.\n", "")
        return warrenctl(cluster.nodes[0], "cluster", "status").stdout.startswith("AVAILABLE: ")

    eventually(is_clear, TIMEOUT, "the doctor finds nothing")


def run_suggested_command(cluster: Cluster, finding: dict[str, Any]) -> str:
    """Runs the first command in a finding's remedy exactly as written."""
    command = re.search(r"`warrenctl ([^`]+)`", finding["remedy"])
    assert command, finding
    return warrenctl(cluster.nodes[0], "--yes", *shlex.split(command[1])).stdout


def test_two_nodes_down(cluster: Cluster) -> None:
    # The survivor is a follower, whose last known metadata leader is then dead.
    survivor = 2 if cluster.leader(1) == 1 else 1
    me, (first, second) = f"node{survivor}", [f"node{number}" for number in cluster.all() if number != survivor]
    with incidents.two_nodes_down(cluster, survivor):
        text = doctor_text(cluster, survivor)
        assert text.startswith(f"ERROR quorum-lost {me} has lost quorum: it reaches 1 of 3 voting nodes and needs 2"), text
        assert f"Fix: Start {first} and {second} with the existing data" in text
        assert "12 of 12 shards are unavailable" in text and "cluster forget" not in text
        assert [finding["node"] for finding in findings(cluster, "node-down", survivor)] == [first, second]
        assert cluster.api(survivor).get("doctor")["partial"]

        status = warrenctl(cluster.nodes[survivor - 1], "cluster", "status", status=None).stdout
        assert status.startswith(f"UNAVAILABLE: Clients of {me} cannot publish") and "Fix: Start" in status and "leader none" in status
        members = output_json(cluster, "cluster", "status", node=survivor)["members"]
        assert {member["name"]: (member["up"], member["shards_led"]) for member in members} == {me: (True, 0), first: (False, 0), second: (False, 0)}

        shards = output_json(cluster, "ring", "show", node=survivor)["placements"]
        assert {(shard["state"], shard["leader"]) for shard in shards} == {("no-quorum", None)}
        assert {shard["preferred_leader"] for shard in shards} <= {me, None}
        assert sum(shard["queues"] for shard in shards) == 1
        plan = warrenctl(cluster.nodes[survivor - 1], "ring", "plan", status=None).stdout
        assert plan.startswith("12 of 12 shards have no quorum") and f"{first} is down" in plan and "every shard has" not in plan
        assert output_json(cluster, "ring", "plan", node=survivor) == []
    await_recovery(cluster)


def test_node_restarted_without_quorum_reports_itself_as_up(cluster: Cluster) -> None:
    # A graceful stop records the node as down, and only a quorum can record its return.
    cluster.nodes[0].stop()
    try:
        cluster.kill(2, 3)
        cluster.nodes[0].start()
        await_finding(cluster, "quorum-lost")
        assert [finding["node"] for finding in findings(cluster, "node-down")] == ["node2", "node3"]
        view = cluster.view(1)
        assert view["leader"] is None
        assert [(member["name"], member["serves_clients"]) for member in view["members"] if member["up"]] == [("node1", False)]
        assert [node["name"] for node in cluster.api(1).get("nodes") if node["running"]] == ["node1"]
        assert [member["name"] for member in cluster.api(1).get("ring")["members"] if member["up"]] == ["node1"]
    finally:
        cluster.heal()
        cluster.settle()


def test_disk_alarm(cluster: Cluster) -> None:
    with incidents.disk_alarm(cluster):
        assert await_finding(cluster, "disk-alarm")["node"] == "node2"
        text = doctor_text(cluster)
        assert re.search(r"ERROR disk-alarm node2 has a disk alarm: .* is free, and the limit is 1024.0 TiB. Publishers are blocked", text), text
        assert "Fix: Free disk space on node2" in text and "set_disk_free_limit" in text
        eventually(lambda: warrenctl(cluster.nodes[0], "cluster", "status", status=None).stdout.startswith("BLOCKED: Publishers"), TIMEOUT, "the verdict names the alarm")
    await_recovery(cluster)


@pytest.mark.suite("scenarios")
def test_stuck_consumer(cluster: Cluster) -> None:
    with incidents.stuck_consumer(cluster) as consumer:
        finding = await_finding(cluster, "consumer-stuck", timeout=incidents.STUCK_AFTER + TIMEOUT)
        assert (finding["vhost"], finding["queue"], finding["node"]) == ("/", "invoices", "node2")
        text = doctor_text(cluster)
        stalled = re.search(r"Consumer 'invoice-worker' of queue 'invoices' in vhost '/' holds 2 messages and has acknowledged nothing for (\d+) seconds", text)
        assert stalled and int(stalled[1]) >= incidents.STUCK_AFTER, text
        assert f"`warrenctl connection close '{consumer.connection_name}'`" in text

        # A consumer that makes progress is not stuck, however old its other messages are.
        consumer.channel.ack(2)
        consumer.channel.barrier()
        assert findings(cluster, "consumer-stuck") == []
    await_recovery(cluster)


def test_wrong_binding_key(cluster: Cluster) -> None:
    with incidents.wrong_binding_key(cluster) as publisher:
        eventually(lambda: "routed 3 messages" in await_finding(cluster, "unroutable-messages")["summary"], TIMEOUT, "all messages are counted")
        text = doctor_text(cluster)
        assert "Exchange 'events' in vhost '/' routed 3 messages to no queue" in text
        assert "with routing key 'orders.created'. Its only binding key is 'order.*'. Fix: Correct the binding" in text
        explanation = run_suggested_command(cluster, await_finding(cluster, "unroutable-messages"))
        assert "✗ 'order.*' → queue 'shipping': " in explanation and "Unroutable: " in explanation

        publisher.queue_bind("shipping", "events", "orders.*")
        assert findings(cluster, "unroutable-messages") == []
    await_recovery(cluster)


def test_expired_certificate(cluster: Cluster) -> None:
    with incidents.expired_certificate(cluster):
        refused = await_finding(cluster, "link-refused")
        assert refused["node"] == "node3" and "expired" in refused["summary"] and "warrenctl cert generate" in refused["remedy"]
        assert findings(cluster, "node-down") == [], "node3 is running, so advice to start it would mislead"

        text = doctor_text(cluster, node=3)
        assert re.match(r"ERROR certificate-expired The peer certificate of node3 \(.*node3.pem\) expired \d+ seconds? ago", text), text
        assert "Fix: Renew it with `warrenctl cert generate node3 " in text
    await_recovery(cluster)
