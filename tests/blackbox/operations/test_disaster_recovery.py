"""`warren force-new-cluster` and `warren export`, as the manual's page on disaster recovery describes them."""

import json
import re
import shutil
import stat

import pytest

from amqp import Connection
from launcher import Cluster
from programs import warrenctl
from replicated import bodies, declare_by_name, fill
from targets import ApiError, eventually

QUEUES = [f"q{number}" for number in range(12)]
COUNT = 20

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def data(node):
    return node.folder / "data"


def warren(node, *arguments, status=0):
    result = node.run(*arguments, status=status)
    return result.stdout + result.stderr


def shard_rows(report):
    """Returns each shard's state, message count and source."""
    rows = re.findall(r"^\d+ +(\w+) +\d+ +(\d+)  (\S+)$", report, re.MULTILINE)
    assert len(rows) >= 5, report
    return [(state, int(messages), source) for state, messages, source in rows]


def lost_queues(report):
    return set(re.findall(r'^  "(.*)" in vhost "/"$', report, re.MULTILINE))


def publish(cluster, number, first, last):
    with Connection(cluster.amqp(number), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in QUEUES:
            declare_by_name(cluster.api(number), queue)
            fill(channel, queue, first, last)


def contents(cluster, number):
    with Connection(cluster.amqp(number), timeout=60) as connection:
        channel = connection.channel()
        return {queue: channel.bodies(queue) for queue in QUEUES}


def wait_for_replicas(cluster):
    """Waits until followers have everything, because a confirm needs only a majority."""

    def have_caught_up(queue):
        return list(cluster.api(1).get("queues", "quorum", "/", queue, "status")["lags"].values()) == [0, 0, 0]

    for queue in QUEUES:
        eventually(lambda queue=queue: have_caught_up(queue), 60, f"the replicas of {queue} are equal")


def is_fenced(node):
    try:
        node.api().get("health")
    except ApiError as error:
        return error.status == 503 and b"this node is fenced" in error.body
    return False


def rejoin(cluster, *numbers):
    cluster.kill(*numbers)
    for number in numbers:
        shutil.rmtree(data(cluster.nodes[number - 1]))
    cluster.start(*numbers)
    cluster.settle()
    eventually(lambda: [member["voter"] for member in cluster.view(1)["members"]] == [True] * cluster.size, 60, "all nodes vote")


def test_one_survivor_of_three_founds_a_cluster_and_fences_the_others(tmp_path):
    with Cluster(tmp_path / "cluster", shards=5) as cluster:
        cluster.settle()
        first, second, survivor = cluster.nodes
        publish(cluster, 1, 1, COUNT)
        wait_for_replicas(cluster)
        assert "its node must be stopped" in warren(survivor, "force-new-cluster", "--yes", status=69)
        cluster.kill(1, 2, 3)

        report = warren(survivor, "force-new-cluster")
        assert {(state, source) for state, _, source in shard_rows(report)} == {("held", "node3")}
        assert sum(messages for _, messages, _ in shard_rows(report)) == COUNT * len(QUEUES)
        assert "Recent confirms may be missing" in report and "Nothing was changed" in report
        # After the report, the node still belongs to the old cluster.
        cluster.start(2, 3)
        cluster.kill(2, 3)

        assert "only member of a new cluster" in warren(survivor, "force-new-cluster", "--yes")
        cluster.start(3)
        assert [member["name"] for member in cluster.view(3)["members"]] == ["node3"]
        publish(cluster, 3, COUNT + 1, 2 * COUNT)

        # Together these two would be a majority of the old cluster.
        for node in (first, second):
            node.start()
            eventually(lambda node=node: is_fenced(node), 60, f"{node.name} is fenced")
        cluster.kill(1, 2, 3)
        for node in (first, second):
            node.start()
        for node in (first, second):
            eventually(lambda node=node: is_fenced(node), 60, f"{node.name} stays fenced without the new cluster")

        cluster.start(3)
        cluster.kill(2)
        shutil.rmtree(data(second))
        cluster.start(2)
        rejoin(cluster, 1)
        cluster.kill(3)
        cluster.wait_ready(1)
        assert contents(cluster, 1) == dict.fromkeys(QUEUES, bodies(1, 2 * COUNT))


@pytest.mark.timed
def test_forced_recovery_is_refused_until_the_majority_has_stopped(tmp_path):
    with Cluster(tmp_path / "cluster", shards=5) as cluster:
        cluster.settle()
        stale = cluster.nodes[2]
        stale.stop()
        publish(cluster, 1, 1, 1)
        assert "serves clients on node1, node2" in warren(stale, "force-new-cluster", "--yes", status=69)
        cluster.start(3)
        assert contents(cluster, 3) == dict.fromkeys(QUEUES, bodies(1, 1))

        cluster.kill(2, 3)
        eventually(lambda: not cluster.nodes[0].healthy(), 60, "node1 has lost its quorum")
        assert "the running voters (node1) form a majority" in warren(stale, "force-new-cluster", "--yes", status=69)
        cluster.kill(1)
        assert "only member of a new cluster" in warren(stale, "force-new-cluster", "--yes")


@pytest.mark.suite("scenarios")
def test_two_survivors_of_five_combine_their_shards(tmp_path):
    with Cluster(tmp_path / "cluster", 5, shards=5) as cluster:
        cluster.settle()
        publish(cluster, 1, 1, COUNT)
        wait_for_replicas(cluster)
        replicas = [set(shard["replicas"]) for shard in cluster.api(1).get("ring")["placements"]]

        def states(founder, other):
            return [["lost", "held", "complete"][len(names & {founder.name, other.name})] for names in replicas]

        pairs = [(founder, other) for founder in cluster.nodes for other in cluster.nodes if founder is not other]
        founder, other = max(pairs, key=lambda pair: (len(set(states(*pair))), sum(pair[0].name not in names for names in replicas)))
        number = cluster.number_of(founder.name)
        cluster.kill(number)
        with Connection(cluster.amqp(cluster.number_of(other.name)), timeout=60) as connection:
            connection.channel().exchange_declare("declared-later", "fanout")
        cluster.kill(*cluster.all())

        # A copy would normally make the node wait for all its former peers.
        shutil.copytree(data(founder).rename(tmp_path / "original"), data(founder), ignore=shutil.ignore_patterns("*.sock"))
        alone = warren(founder, "force-new-cluster")
        assert [state for state, _, _ in shard_rows(alone)] == states(founder, founder)
        report = warren(founder, "force-new-cluster", "--survivor", data(other), "--yes")
        assert [state for state, _, _ in shard_rows(report)] == states(founder, other)
        assert f"as last seen by node '{other.name}'" in report
        assert lost_queues(report) < lost_queues(alone)
        assert "different clusters" in warren(founder, "force-new-cluster", "--survivor", data(other), status=69)

        cluster.start(number)
        assert cluster.api(number).get("exchanges", "/", "declared-later")["type"] == "fanout"
        rejoin(cluster, *(each for each in cluster.all() if each != number))
        publish(cluster, number, COUNT + 1, 2 * COUNT)
        cluster.kill(number)
        remaining = cluster.number_of(other.name)
        cluster.wait_ready(remaining)
        assert contents(cluster, remaining) == {queue: bodies(COUNT + 1 if queue in lost_queues(report) else 1, 2 * COUNT) for queue in QUEUES}


def test_export_of_a_stopped_node_is_imported_into_another_cluster(tmp_path):
    export = tmp_path / "export"
    properties = {"delivery_mode": 2, "user_id": "guest", "priority": 3, "message_id": "m1"}
    headers = {"bytes": b"\xff\x00", "nested": {"n": 1}, "CC": ["bulk"]}
    # Enough to move messages from the log to chunks, since the first stays and most others are consumed.
    bulk = [b"%d" % number + bytes([number]) * 200_000 for number in range(100)]
    with Cluster(tmp_path / "old", 1, shards=5) as old, Connection(old.amqp(1), timeout=60) as connection:
        node, channel = old.nodes[0], connection.channel()
        channel.confirm_select()
        channel.exchange_declare("events", "topic")
        for queue in ("odd/é", "bulk", "later"):
            channel.queue_declare(queue, arguments={"x-queue-type": "quorum"})
        channel.queue_bind("odd/é", "events", "#")
        channel.publish_confirmed("events", "a.b", b"\xff\xfe", properties=properties, headers=headers)
        original = channel.get("odd/é", no_ack=False)
        channel.publish_confirmed("", "later", b"delayed", headers={"x-delivery-delay": 3_600_000})
        channel.publish_confirmed("", "later", b"ready")
        channel.queue_declare("stream", arguments={"x-queue-type": "stream"})
        fill(channel, "stream", 1, 3)
        channel.exchange_declare("recent", "x-recent-history")
        channel.publish_confirmed("recent", "", b"not exported")
        for body in bulk:
            channel.publish_confirmed("", "bulk", body)
        assert channel.get("bulk", no_ack=False).body == bulk[0]
        assert [channel.get("bulk").body for _ in range(90)] == bulk[1:91]
        eventually(lambda: list(data(node).glob("chunks/*/*.chunk")), 60, "messages have left the log")
        fill(channel, "bulk", 1, 1000)
        definitions = old.api(1).get("definitions")
        old.kill(1)
        connection.drop()

    assert "Exported the definitions and 1016 messages" in warren(node, "export", export)
    assert json.loads((export / "definitions.json").read_text()) == definitions
    assert {stat.S_IMODE(file.stat().st_mode) for file in export.iterdir()} == {0o600}
    assert "already exists" in warren(node, "export", export, status=69)
    assert "is not the data directory of a node" in warren(node, "export", tmp_path / "none", "--data-dir", tmp_path / "typo", status=69)
    assert not (tmp_path / "typo").exists()

    with Cluster(tmp_path / "new", 1, shards=5) as new, Connection(new.amqp(1), timeout=60) as connection:
        node, channel = new.nodes[0], connection.channel()
        warrenctl(node, "definitions", "import", export / "definitions.json", "--yes")
        channel.queue_delete("later")
        assert "resume with --skip 1010" in warrenctl(node, "message", "import", export / "messages.jsonl", status=65).stderr
        channel.queue_declare("later")
        assert "6 messages imported into 3 queues" in warrenctl(node, "message", "import", export / "messages.jsonl", "--skip", "1010").stdout

        assert channel.bodies("bulk") == bulk[:1] + bulk[91:] + bodies(1, 1000)
        assert channel.bodies("later") == [b"ready"]
        [imported] = channel.drain("odd/é")
        assert (imported.exchange, imported.routing_key, imported.body, imported.properties) == ("events", "a.b", original.body, original.properties)

        reader = connection.channel()
        reader.qos(10)
        reader.consume("stream", arguments={"x-stream-offset": "first"})
        assert [message.body for message in reader.deliveries(3)] == bodies(1, 3)

        valid = {"exchange": "", "routing_key": "", "properties": {}, "payload": "", "payload_encoding": "string"}
        for invalid in ({"properties_base64": "/w=="}, {"routing_key": "k" * 256}, {"properties": {"expiration": "soon"}}):
            with pytest.raises(ApiError, match="HTTP 400"):
                new.api(1).post("queues", "/", "bulk", "import", body={"messages": [valid, valid | invalid]})
        assert channel.bodies("bulk") == []
