"""A client's close succeeds only after its publishes and no-ack gets have reached their replicated queues."""

import contextlib
import secrets
import signal

import pytest

from amqp import Connection, ConnectionClosed
from amqp10_client import Client
from amqp10_types import composite
from launcher import TIMEOUT_S, Cluster
from targets import eventually

pytestmark = pytest.mark.slow


class Publisher091(Connection):
    def publish_and_close(self, queue):
        channel = self.channel()
        channel.publish("", queue, b"0-9-1")
        channel.close()
        self.send(0, "connection.close", reply_code=200, reply_text="bye")

    def close_error(self):
        try:
            self.wait(0, "connection.close-ok", timeout=TIMEOUT_S)
        except ConnectionClosed as closed:
            return str(closed)
        return None


class Publisher10(Client):
    def publish_and_close(self, queue):
        session = self.session()
        session.sender(f"/queues/{queue}", settled=True).transfer(b"1.0")
        session.sync()
        self.has_sent_end = True
        self.send(composite("close"))

    def close_error(self):
        closed = self.wait_closed(TIMEOUT_S)
        return str(closed) if closed.condition else None


@contextlib.contextmanager
def queue_on_another_node(folder, replicas):
    """Yields a cluster, a queue, its leader, and the address of another node."""
    with Cluster(folder, 3, {"cluster.replicas": replicas}, shards=1) as cluster:
        cluster.settle(replicas)
        queue = secrets.token_hex(4)
        cluster.api(1).put("queues", "/", queue, body={"durable": True})
        leader = cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"])
        yield cluster, queue, leader, cluster.amqp(leader % 3 + 1)


def test_close_waits_for_the_next_leader(tmp_path):
    with queue_on_another_node(tmp_path, 3) as (cluster, queue, leader, address):
        with Publisher091(address) as old, Publisher10(address) as new, Publisher091(address) as hasty:
            cluster.signal(leader, signal.SIGSTOP)
            for client in (old, new, hasty):
                client.publish_and_close(queue)
            hasty.drop()
            cluster.kill(leader)
            assert (old.close_error(), new.close_error()) == (None, None)
        with Connection(address) as connection:
            channel = connection.channel()
            channel.consume(queue)
            assert sorted(each.body for each in channel.deliveries(3, TIMEOUT_S)) == [b"0-9-1", b"0-9-1", b"1.0"]


def test_settlements_of_ended_connections_survive_the_leader(tmp_path):
    with queue_on_another_node(tmp_path, 3) as (cluster, queue, leader, address):
        with contextlib.ExitStack() as stack:
            channels = [stack.enter_context(Connection(address, timeout=TIMEOUT_S)).channel() for _ in range(4)]
            for body in (b"taken",) * 4 + (b"left",):
                channels[0].publish("", queue, body)
            for number, channel in enumerate(channels):
                assert channel.get(queue, no_ack=number >= 2).body == b"taken"
            cluster.signal(leader, signal.SIGSTOP)
            for channel in channels[:2]:
                channel.ack(1)
                channel.qos(1)  # The response shows that the node has read the acknowledgement.
            for channel in channels[::2]:
                channel.connection.drop()
            channels[1].connection.send(0, "connection.close", reply_code=200, reply_text="bye")
            cluster.kill(leader)
        with Connection(address, timeout=TIMEOUT_S) as connection:
            assert connection.channel().bodies(queue) == [b"left"]


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize(("is_sent", "reason"), [(False, "found no queue leader"), (True, "timed out waiting for queues")])
def test_close_fails_if_no_leader_follows(tmp_path, is_sent, reason):
    with queue_on_another_node(tmp_path, 1) as (cluster, queue, leader, address), Publisher091(address) as old, Publisher10(address) as new:
        cluster.signal(leader, signal.SIGSTOP)
        if not is_sent:
            node = cluster.nodes[leader % 3]
            eventually(lambda: "warren_links 1" in node.metrics().splitlines(), TIMEOUT_S, "the link to the leader is down")
        for client in (old, new):
            client.publish_and_close(queue)
        cluster.kill(leader)
        errors = [client.close_error() for client in (old, new)]
        assert all(reason in str(error) for error in errors), errors
