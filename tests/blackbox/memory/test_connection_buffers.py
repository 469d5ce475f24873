"""An alarm that the buffers of connections have raised lets the publishes continue that empty them."""

import pytest
from launcher import TIMEOUT_S, Cluster, Node
from links import Site, shovel, until
from targets import eventually

WATERMARK = {"limits.memory_watermark": "16MiB"}


def has_alarm(site):
    return any(node["mem_alarm"] for node in site.api.get("nodes"))


def stall_consumers(site, count):
    """Leaves deliveries of 8 MiB unread, and returns their channels."""
    channels = [site.open_channel() for _ in range(count)]
    site.channel.queue_declare("unread")
    site.fill("unread", [bytes(8 << 20)] * count)
    for channel in channels:
        channel.qos(1)
        channel.send("basic.consume", queue="unread")
    return channels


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


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("end", ["local_uri", "uri"])
def test_links_publish_during_a_peers_buffer_alarm_but_no_other(tmp_path, end):
    with Cluster(tmp_path) as cluster:
        site, peer = (Site(node.api(), node.amqp) for node in cluster.nodes[:2])

        def set_watermark(size):
            site.api.put("nodes", "node2", "watermarks", body={"memory": {"bytes": size}})

        for name in "q", "later", "out":
            site.channel.queue_declare(name)
        for name in "q", "later":
            site.fill(name, [bytes(1 << 20)] * 3)
        stall_consumers(peer, 4)
        set_watermark(16 << 20)
        eventually(lambda: has_alarm(site), TIMEOUT_S)
        uri = getattr(site, end)
        site.put("shovel", "s", shovel(uri, uri, dest_queue="out"))
        until(lambda: site.counts("out") == (3, 0))
        assert has_alarm(site)

        set_watermark(0)
        until(lambda: all("links_continue=false" in node.log for node in cluster.nodes))
        site.put("shovel", "s", shovel(uri, uri, src_queue="later", dest_queue="out"))
        site.await_shovel(blocked_status="blocked")
        assert site.counts("out") == (3, 0)
        set_watermark(16 << 20)
        until(lambda: site.counts("out") == (6, 0))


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
