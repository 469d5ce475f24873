"""Messages for several shards are sent to each node once, and every replica stores them intact."""

from __future__ import annotations

import os
import re

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from replicated import declare_by_name
from targets import eventually

QUEUES = [f"q{number}" for number in range(10)]
#: The queues that each routing key reaches.
ROUTES = {"all": QUEUES, "some": QUEUES[:6], "one": QUEUES[:1]}
BODY_BYTES = 8192


def bytes_between_nodes(cluster):
    """Returns the bytes of forwarded publishes and of replication that all nodes have sent."""
    sample = re.compile(r'^warren_link_sent_bytes_total\{.*class="(?:publish|shard)".*\} (\S+)$', re.MULTILINE)
    return sum(float(value) for node in cluster.nodes for value in sample.findall(node.metrics()))


def test_fanout_reaches_each_node_once_and_survives_the_publishers_node(tmp_path):
    with Cluster(tmp_path, 3, {"runtime.threads": 4}) as cluster:
        cluster.settle()
        channel = Connection(cluster.amqp(1), timeout=TIMEOUT_S).channel()
        channel.confirm_select()
        expected = {queue: [] for queue in QUEUES}
        for key, queues in ROUTES.items():
            for queue in queues:
                declare_by_name(cluster.api(1), queue)
                channel.queue_bind(queue, "amq.direct", key)

        def round_needs_few_copies():
            before, numbers = bytes_between_nodes(cluster), []
            for key in ["all", "all", "some", "all", "one", "all", "some", "all"] * 2:
                body = os.urandom(BODY_BYTES)
                numbers.append(channel.publish("amq.direct", key, body))
                for queue in ROUTES[key]:
                    expected[queue].append(body)
            assert set(channel.confirms(numbers).values()) == {"ack"}
            # The minimum is one copy for each peer. A copy for each shard would make more than ten.
            return 1 <= (bytes_between_nodes(cluster) - before) / (len(numbers) * BODY_BYTES) <= 4

        # A follower that is slow to receive a body gets whole entries for a while.
        eventually(round_needs_few_copies, TIMEOUT_S, "each body is sent to each node about once")
        omitted = re.compile(r"^warren_shared_body_omitted_bytes_total(?:\{.*\})? (\S+)$", re.MULTILINE)
        assert sum(float(value) for node in cluster.nodes for value in omitted.findall(node.metrics())) >= BODY_BYTES
        cluster.kill(1)

        def survivors_lead():
            return all(shard["leader"] in ("node2", "node3") for shard in cluster.api(2).get("ring")["placements"])

        eventually(survivors_lead, TIMEOUT_S, "the other nodes lead all shards")
        consumer = Connection(cluster.amqp(2), timeout=TIMEOUT_S).channel()
        for queue, bodies in expected.items():
            tag = consumer.consume(queue)
            assert [event.body for event in consumer.deliveries(len(bodies), tag=tag)] == bodies
