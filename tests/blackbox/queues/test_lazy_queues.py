"""`x-queue-mode: lazy` on queues that are not durable: their messages go to the disks, and the queues end as others of their kind do."""

import pytest

from helpers import missing, spread_only
from replicated import bodies, fill, queue_led_by
from targets import eventually

LAZY = {"x-queue-mode": "lazy"}


@pytest.fixture(autouse=True)
def only_warren(target):
    target.skip_on("rabbitmq", "all its classic queues are lazy, on one node")


@pytest.mark.parametrize("exclusive", [False, True])
def test_the_messages_take_no_memory(nodes, exclusive):
    ch, size = nodes.channel(2, confirm=True), 100_000
    for queue, arguments in (("lazy", LAZY), ("eager", {})):
        ch.queue_declare(queue, durable=False, exclusive=exclusive, arguments=arguments)
        fill(ch, queue, 1, 20, prefix="." * size)

    def memory(queue):
        listed = nodes.api(3).get("queues", nodes.vhost, queue)
        assert (listed["messages"], listed["durable"]) == (20, False)
        return listed["memory"]

    def only_eager_takes_memory():
        assert [memory(queue) // size for queue in ("lazy", "eager")] == [0, 20]
        return True

    # The first listing reads the head message for its timestamp, and the queue keeps it for a second.
    eventually(only_eager_takes_memory, 15, "only the eager queue holds messages in memory")
    assert [body[size:] for body in ch.bodies("lazy")] == bodies(1, 20)


def test_an_exclusive_one_is_locked_and_goes_with_its_connection(nodes):
    owner = nodes.connect(1)
    owner.channel().queue_declare("mine", exclusive=True, arguments=LAZY)
    fill(nodes.channel(2, confirm=True), "mine", 1, 3)
    other = nodes.channel(3)
    other.send("basic.get", queue="mine")
    other.expect_close(405, "basic.get")
    owner.close()
    assert nodes.channel(2).queue_declare("mine", exclusive=True, arguments=LAZY).message_count == 0


@pytest.mark.slow
@spread_only
def test_one_outlives_a_node_but_not_the_cluster(nodes):
    queue = queue_led_by(nodes, 1, ask=2, durable=False, arguments=LAZY)
    nodes.channel(1).queue_declare("mine", exclusive=True, arguments=LAZY)
    fill(nodes.channel(2, confirm=True), queue, 1, 3)
    nodes.restart(1)
    assert nodes.channel(1).get(queue).body == b"1"
    assert missing(nodes.channel(2), "mine")
    nodes.restart_all()
    assert [missing(nodes.channel(node), queue) for node in nodes.distinct] == [True] * 3
