"""The durable queue of a shovel from an exchange outlasts failures of its source, and ends with the shovel."""

import pytest

from launcher import Node
from links import EVERYTHING, FROM_FANOUT, TEMPORARY_QUEUES, Site, numbered, shovel, until
from poison_relay import POISON, poison_relay
from targets import HOST

pytestmark = pytest.mark.suite("scenarios")

#: A shovel from a queue halts after this many failures on its first message.
FAILURES_UNTIL_HALT = 3


@pytest.fixture
def sites(tmp_path_factory):
    """Two independent brokers with the same virtual host."""
    with Node(tmp_path_factory.mktemp("source")) as first, Node(tmp_path_factory.mktemp("destination")) as second:
        sites = [Site(node.api(), node.amqp, "site") for node in (first, second)]
        yield sites
        for site in sites:
            site.close()


def start_shovel(uri, destination):
    destination.put("shovel", "s", shovel(uri, destination.local_uri, **FROM_FANOUT["amqp091"]))
    destination.await_shovel(state="running")


def shovel_queues(site):
    return [name for name in site.names("queues") if name.startswith("shovel: ")]


def test_lost_connections_do_not_halt_the_shovel(sites):
    source, destination = sites
    with poison_relay(source.port, b"") as port:
        start_shovel(f"amqp://{HOST}:{port}/{source.vhost}", destination)
        [queue] = shovel_queues(source)
        assert source.channel.routed("amq.fanout", "", POISON)
        until(lambda: source.api.get("queues", source.vhost, queue)["message_stats"]["redeliver"] > 2 * FAILURES_UNTIL_HALT)
    start_shovel(source.uri, destination)
    assert destination.take_bodies("q", 1) == [POISON]


def test_backlog_waits_for_a_permission_that_was_withdrawn(sites):
    source, destination = sites
    start_shovel(source.uri_with(EVERYTHING), destination)
    source.api.put("permissions", source.vhost, "limited", body=TEMPORARY_QUEUES)
    source.api.delete("connections", "username", "limited")
    until(lambda: "403 ACCESS_REFUSED" in destination.await_shovel(state="terminated")["reason"])
    for body in numbered(0, 5):
        assert source.channel.routed("amq.fanout", "", body)
    source.api.put("permissions", source.vhost, "limited", body=EVERYTHING)
    assert destination.take_bodies("q", 5) == numbered(0, 5)
    [queue] = source.names("queues")
    assert queue.startswith("shovel: ")


def test_deleted_shovel_leaves_no_queue_at_any_uri(sites):
    destination = sites[1]
    for site in sites:
        start_shovel(site.uri, destination)
        until(lambda site=site: shovel_queues(site))
    start_shovel([site.uri for site in sites], destination)
    assert shovel_queues(sites[0]) == shovel_queues(sites[1]) != []
    destination.api.delete("parameters", "shovel", destination.vhost, "s")
    until(lambda: not any(map(shovel_queues, sites)))
