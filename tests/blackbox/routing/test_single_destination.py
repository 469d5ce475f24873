"""The exchange types that pick one destination: x-random, x-local-random and x-modulus-hash."""

import pytest

from amqp import refused
from targets import eventually


def publish_keys(channel, exchange, count):
    numbers = [channel.publish(exchange, f"key{number}", b"%d" % number) for number in range(count)]
    assert set(channel.confirms(numbers).values()) == {"ack"}


@pytest.mark.parametrize("kind", ["x-random", "x-modulus-hash"])
def test_each_message_reaches_one_queue_through_an_exchange_binding(nodes, kind):
    ch = nodes.channel(1, confirm=True)
    ch.exchange_declare("front", "fanout")
    ch.exchange_declare("spread", kind, arguments={"alternate-exchange": "amq.fanout"})
    ch.exchange_bind("spread", "front")
    ch.queue_declare("rest")
    ch.queue_bind("rest", "amq.fanout")
    publish_keys(ch, "front", 1)
    for queue in "ab":
        ch.queue_declare(queue)
        ch.queue_bind(queue, "spread", "ignored")
    # The second pass would hit the route cache if a random route were stored in it.
    publish_keys(ch, "front", 60)
    publish_keys(ch, "front", 60)
    a, b = ch.bodies("a"), ch.bodies("b")
    assert sorted(a + b) == sorted([b"%d" % number for number in range(60)] * 2)
    assert a and b and ch.bodies("rest") == [b"0"]
    assert bool(set(a) & set(b)) == (kind == "x-random")


def test_local_random_exchange_routes_only_on_the_node_of_the_queue(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.exchange_declare("near", "x-local-random")
    queue = ch.queue_declare("", durable=False, exclusive=True).queue
    ch.queue_bind(queue, "near")
    for node in (1, 2, 3):
        is_local = nodes.number(node) == nodes.number(1)
        assert nodes.channel(node, confirm=True).routed("near", "any") == is_local
    ch.queue_declare("other")
    assert "Non empty binding 'k'" in refused(ch.connection, 406, "queue.bind", queue="other", exchange="near", routing_key="k").text


def test_dead_letters_wait_for_the_full_queue_that_a_random_exchange_chose(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.exchange_declare("dice", "x-random")
    for queue in "ab":
        ch.queue_declare(queue, arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
        ch.queue_bind(queue, "dice")
    ch.queue_declare("source", arguments={"x-max-length": 0, "x-dead-letter-exchange": "dice"})
    ch.queue_bind("source", "amq.fanout")
    publish_keys(ch, "amq.fanout", 12)
    received = []

    def all_arrived():
        received.extend(ch.bodies("a") + ch.bodies("b"))
        return len(received) == 12

    eventually(all_arrived, 30, "all dead letters arrive")
    assert sorted(map(int, received)) == list(range(12))
