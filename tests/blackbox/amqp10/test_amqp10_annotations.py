"""The annotations of `modified` stay with one queue's copy of a message, wherever that copy goes."""

import backups
from amqp10_client import Client
from amqp10_types import ACCEPTED, Message, Symbol, modified
from launcher import Node
from targets import HOST

# The node has one shard, so these queues share their records.
QUEUES = ["a", "b", "c"]


def steps(node, queue):
    """Returns the annotation and the delivery count of each message, and releases them."""
    with Client((HOST, node.amqp)) as client:
        receiver = client.session().receiver(f"/queues/{queue}")
        messages = [delivery.message for delivery in receiver.drain()]
        receiver.detach()
    return [(message.annotations["x-step"], message.header.get("delivery_count") or 0) for message in messages]


def annotate(node):
    with backups.confirming(node) as channel, Client((HOST, node.amqp)) as client:
        for queue in QUEUES:
            channel.queue_declare(queue, arguments={"x-queue-type": "quorum"})
            channel.queue_bind(queue, "amq.fanout")
        session = client.session()
        assert session.sender("/exchanges/amq.fanout").send_all([Message(b"job", annotations={"x-step": "new"})] * 2) == [ACCEPTED] * 2
        for queue in QUEUES[:2]:
            delivery = session.receiver(f"/queues/{queue}", credit=1).receive()
            answered = len(session.dispositions)
            delivery.settle(modified(delivery_failed=True, message_annotations={Symbol("x-step"): queue}), settled=False)
            client.wait(lambda answered=answered: len(session.dispositions) > answered)


def test_annotations_survive_a_restart_a_backup_and_a_move(tmp_path):
    expected = [[first, ("new", 0)] for first in (("a", 1), ("b", 1), ("new", 0))]
    with Node(tmp_path / "source") as node:
        annotate(node)
        node.stop()
        node.start()
        node.wait_ready()
        backups.create(node, tmp_path / "backup")
        assert [steps(node, queue) for queue in QUEUES] == expected
        node.api().post("queues", "/", "a", "move", body={"queue": "c"})
        assert [step for step, _ in steps(node, "c")] == ["new", "new", "a", "new"]
    with Node(tmp_path / "target") as node:
        backups.restore(node, tmp_path / "backup")
        assert [steps(node, queue) for queue in QUEUES] == expected
