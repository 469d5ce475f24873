"""A policymaker's stalled links hold a bounded number of large messages, and lose none of the others."""

import pytest
from launcher import TIMEOUT_S, Node
from links import EVERYTHING, Site, shovel, until
from targets import eventually

SIZE = 15 << 20
#: The node's 256 MiB, which the last message exceeds, and the virtual host's 128 MiB.
HELD_MAX = 18 + 8
LINKS = HELD_MAX + 4


@pytest.mark.suite("scenarios")
def test_links_without_memory_halt_and_keep_their_messages(tmp_path):
    with Node(tmp_path, {}) as node:
        site = Site(node.api(), node.amqp)
        site.api.put("users", "maker", body={"password": "p", "tags": "policymaker"})
        site.api.put("permissions", site.vhost, "maker", body=EVERYTHING)
        full = {"pattern": "^q$", "definition": {"max-length": 0, "overflow": "reject-publish"}}
        site.api.put("policies", site.vhost, "full", body=full)
        site.channel.queue_declare("q")
        for number in range(LINKS):
            name = f"s{number}"
            site.channel.queue_declare(name, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
            site.fill(name, [bytes(SIZE)])
            value = shovel(site.local_uri, site.local_uri, src_queue=name)
            node.api("maker", "p").put("parameters", "shovel", site.vhost, name, body={"value": value})

        def halted_links():
            shovels = site.shovels()
            halted = [each for each in shovels if each.get("halted")]
            return halted if len(halted) + sum(each["pending"] for each in shovels) == LINKS else None

        halted = eventually(halted_links, 20 + TIMEOUT_S)
        assert len(halted) == LINKS - HELD_MAX
        assert all("no memory for a message" in each["reason"] for each in halted)
        site.api.delete("policies", site.vhost, "full")
        for each in halted:
            site.api.delete("shovels", "vhost", site.vhost, each["name"], "restart")
        until(lambda: site.counts("q") == (LINKS, 0))
