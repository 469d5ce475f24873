"""The buffers of connections do not keep publishers blocked."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from launcher import TIMEOUT_S, Node
from links import Site
from targets import eventually

pytestmark = pytest.mark.suite("scenarios")

SIZE = 15 << 20


def test_large_publishes_take_turns_instead_of_raising_the_alarm(tmp_path):
    with Node(tmp_path, {"limits.memory_watermark": "64MiB"}) as node:
        site = Site(node.api(), node.amqp)
        channels = [site.open_channel() for _ in range(16)]
        frames = channels[0].publish_bytes("amq.fanout", "", bytes(SIZE))

        def publish(channel):
            channel.connection.send_raw(frames * 2)
            channel.published += 2
            return channel.confirms([1, 2])

        with ThreadPoolExecutor(len(channels)) as pool:
            assert list(pool.map(publish, channels)) == [{1: "ack", 2: "ack"}] * len(channels)
        assert not any(channel.connection.inbox[0] for channel in channels)


def test_clients_that_sustain_the_alarm_are_closed_unless_messages_would_be_lost(tmp_path):
    with Node(tmp_path, {"limits.memory_watermark": "128MiB"}) as node:
        site = Site(node.api(), node.amqp)
        spared = {
            "no-ack": ({}, True),
            "auto-delete": ({"auto_delete": True}, False),
            "expiring": ({"arguments": {"x-expires": 600_000}}, False),
        }
        queues = spared | {f"q{number}": ({}, False) for number in range(10)}
        for name, (options, _) in queues.items():
            site.channel.queue_declare(name, **options)
            site.fill(name, [bytes(SIZE)])
        for name, (_, no_ack) in queues.items():
            site.open_channel().send("basic.consume", queue=name, no_ack=no_ack)

        def has_alarm():
            return site.api.get("nodes")[0]["mem_alarm"]

        eventually(has_alarm, TIMEOUT_S)
        eventually(lambda: not has_alarm(), 30 + TIMEOUT_S)
        eventually(lambda: sum(site.counts(name) == (1, 0) for name in queues) >= 6, TIMEOUT_S)
        assert [site.counts(name) for name in spared] == [(0, 1)] * len(spared)
