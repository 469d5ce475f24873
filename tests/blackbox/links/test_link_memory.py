"""A policymaker's stalled links hold a bounded number of large messages, and links do not block themselves with an alarm."""

import pytest
from launcher import TIMEOUT_S, Node
from links import EVERYTHING, Site, shovel, until
from targets import eventually

SIZE = 15 << 20
#: The node's 256 MiB, which the last message exceeds, and the virtual host's 128 MiB.
HELD_MAX = 18 + 8
LINKS = HELD_MAX + 4


@pytest.mark.suite("scenarios")
def test_links_without_memory_report_that_and_continue_later(tmp_path):
    with Node(tmp_path, {}) as node:
        site = Site(node.api(), node.amqp)
        site.api.put("users", "maker", body={"password": "p", "tags": "policymaker"})
        site.api.put("permissions", site.vhost, "maker", body=EVERYTHING)
        site.channel.queue_declare("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        site.channel.queue_declare("out")
        site.fill("q", [bytes(SIZE)])
        for number in range(LINKS):
            name = f"s{number}"
            site.channel.queue_declare(name, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
            site.fill(name, [bytes(SIZE)])
            value = shovel(site.local_uri, site.local_uri, src_queue=name)
            node.api("maker", "p").put("parameters", "shovel", site.vhost, name, body={"value": value})

        def waiting_links():
            shovels = site.shovels()
            waiting = [each for each in shovels if "no memory for a message" in each.get("reason", "")]
            return waiting if len(waiting) + sum(each["pending"] for each in shovels) == LINKS else None

        assert len(eventually(waiting_links, 20 + TIMEOUT_S)) == LINKS - HELD_MAX
        # This link needs memory too, and the others wait for it.
        value = shovel(site.local_uri, site.local_uri, dest_queue="out")
        node.api("maker", "p").put("parameters", "shovel", site.vhost, "out", body={"value": value})
        eventually(lambda: site.counts("out") == (LINKS + 1, 0), 2 * TIMEOUT_S)
        until(lambda: {each["state"] for each in site.shovels()} == {"running"})


def test_buffers_of_local_links_raise_no_alarm(tmp_path):
    """Together, the partly published copies exceed the watermark."""
    count = 32
    with Node(tmp_path, {"limits.memory_watermark": "32MiB"}) as node:
        site = Site(node.api(), node.amqp)
        site.channel.exchange_declare("all", "fanout")
        for number in range(count):
            name = f"s{number}"
            site.channel.queue_declare(name)
            site.channel.queue_bind(name, "all", "")
            site.put("shovel", name, shovel(site.local_uri, site.local_uri, src_queue=name, dest_queue=None, dest_exchange="amq.fanout"))
        until(lambda: [each["state"] for each in site.shovels()] == ["running"] * count)
        assert site.channel.routed("all", "", bytes(4 << 20))
        until(lambda: sum(each["forwarded"] for each in site.shovels()) == count)
