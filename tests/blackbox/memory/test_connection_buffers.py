"""A memory alarm lets only those publishes continue that relieve it."""

import pytest
from amqp import Connection
from launcher import TIMEOUT_S, Node
from links import Site, shovel, until
from targets import HOST, eventually

WATERMARK = {"limits.memory_watermark": "16MiB", "limits.paging_bytes_max": 0}


def has_alarm(site):
    return any(node["mem_alarm"] for node in site.api.get("nodes"))


@pytest.mark.parametrize("size", [1000 << 10, 3 << 20])
def test_publishes_that_have_begun_finish_during_their_alarm(tmp_path, size):
    with Node(tmp_path, WATERMARK) as node:
        site = Site(node.api(), node.amqp)
        channels = [site.open_channel() for _ in range((16 << 20) // (size - (128 << 10)) + 1)]
        frames = channels[0].publish_bytes("amq.fanout", "", bytes(size))
        for channel in channels:
            channel.connection.send_raw(frames[:-1])
            channel.published += 1
        eventually(lambda: has_alarm(site), TIMEOUT_S)
        for channel in channels:
            channel.connection.send_raw(frames[-1:])
        assert [channel.confirms([1]) for channel in channels] == [{1: "ack"}] * len(channels)


def test_client_that_claims_to_be_a_link_is_blocked(tmp_path):
    with Node(tmp_path, WATERMARK) as node:
        site = Site(node.api(), node.amqp)
        site.channel.queue_declare("q", durable=False)
        site.fill("q", [bytes(1 << 20)] * 15)
        site.channel.connection.send_raw(site.channel.publish_bytes("amq.fanout", "", bytes(2 << 20))[:-1])
        eventually(lambda: has_alarm(site), TIMEOUT_S)
        connection = Connection((HOST, node.amqp), vhost=site.vhost, properties={"product": "Warren", "capabilities": {"connection.blocked": True}})
        connection.channel().publish("", "q")
        connection.wait(0, "connection.blocked")
        connection.drop()
        site.channel.connection.drop()


def test_link_ends_the_alarm_of_its_source_unless_it_multiplies_messages(tmp_path):
    with Node(tmp_path, {"limits.paging_bytes_max": 0}) as node:
        site = Site(node.api(), node.amqp)
        for name in "q", "a", "b":
            site.channel.queue_declare(name, durable=False)
        for name in "a", "b":
            site.channel.queue_bind(name, "amq.fanout")
        site.fill("q", [bytes(1 << 20)] * 20)
        site.api.put("nodes", site.api.get("nodes")[0]["name"], "watermarks", body={"memory": {"bytes": 16 << 20}})
        assert has_alarm(site)
        site.put("shovel", "s", shovel(site.local_uri, site.local_uri, dest_queue=None, dest_exchange="amq.fanout"))
        until(lambda: any(row["state"] == "blocked" for row in site.api.get("connections")))
        assert site.counts("a") == (0, 0)
        site.channel.queue_delete("b")
        site.take("a", 20)
        until(lambda: not has_alarm(site))
        site.close()


def test_link_empties_a_source_that_is_close_to_the_watermark(tmp_path):
    with Node(tmp_path, WATERMARK) as node:
        site = Site(node.api(), node.amqp)
        site.channel.queue_declare("q", durable=False)
        site.channel.queue_declare("out")
        site.fill("q", [bytes(1 << 20)] * 15)
        # This incomplete publish takes the node over the watermark.
        other = site.open_channel()
        other.connection.send_raw(other.publish_bytes("amq.fanout", "", bytes(2 << 20))[:-1])
        eventually(lambda: has_alarm(site), TIMEOUT_S)
        site.put("shovel", "s", shovel(site.local_uri, site.local_uri, dest_queue="out"))
        until(lambda: site.counts("out") == (15, 0))
