"""Shovels and federation between Warren and a real RabbitMQ, in both directions."""

from __future__ import annotations

import pytest
from launcher import Node
from links import (
    FROM_FANOUT,
    Site,
    amqp10_end,
    check_amqp10_queue_federation,
    check_amqp10_shovel,
    check_exchange_federation,
    check_exchange_shovel_keeps_backlog,
    check_exchange_shovel_outlasts_timeout,
    check_exchange_shovel_without_rights,
    check_halt_keeps_messages,
    check_queue_federation,
    check_shovel_from_stream,
    check_upstream_edit,
    numbered,
    shovel,
    until,
)
from rabbitmq import own_rabbitmq

pytestmark = pytest.mark.suite("rabbitmq")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with own_rabbitmq("4.2.5", tmp_path_factory.mktemp("rabbitmq")) as rabbit:
        with Node(tmp_path_factory.mktemp("warren")) as warren:
            yield {"rabbitmq": (rabbit.api, rabbit.amqp), "warren": (warren.api(), warren.amqp)}


@pytest.fixture
def sites(brokers):
    sites = {name: Site(*broker) for name, broker in brokers.items()}
    yield sites
    for site in sites.values():
        site.close()


@pytest.mark.parametrize("check", [check_exchange_federation, check_queue_federation], ids=["exchange", "queue"])
@pytest.mark.parametrize(("upstream", "downstream"), [("rabbitmq", "warren"), ("warren", "rabbitmq")])
def test_federation(sites, check, upstream, downstream):
    check(sites[upstream], sites[downstream])


def test_pair_of_exchanges_delivers_once(sites):
    pair = list(sites.values())
    for site in pair:
        site.channel.exchange_declare("fed", "topic")
        site.channel.queue_declare("inbox")
        site.channel.queue_bind("inbox", "fed", "k")
    for site, other in pair, pair[::-1]:
        site.federate(other.uri, "exchanges", **{"max-hops": 3})
    for site, other in pair, pair[::-1]:
        site.await_links("running")
        until(lambda other=other: any("->" in b["destination"] and b["source"] == "fed" for b in other.api.get("bindings", other.vhost)))
    # An echo of one message would arrive before the next, which takes the same link.
    for body, (site, other) in zip(numbered(0, 4), [pair, pair[::-1]] * 2, strict=True):
        assert site.channel.routed("fed", "k", body)
        assert other.take_bodies("inbox", 1) == site.take_bodies("inbox", 1) == [body]


@pytest.mark.parametrize(("source", "destination"), [("rabbitmq", "warren"), ("warren", "rabbitmq")])
def test_shovel(sites, source, destination):
    warren, source, destination = sites["warren"], sites[source], sites[destination]
    bodies = [*numbered(0, 500), bytes(300_000)]
    source.channel.queue_declare("q", arguments={"x-queue-type": "quorum"})
    source.fill("q", bodies)
    value = {"src-uri": source.uri, "src-queue": "q", "dest-uri": destination.uri, "dest-queue": "q"}
    warren.put("shovel", "s", value | {"src-delete-after": "queue-length", "src-prefetch-count": 100})
    until(lambda: warren.shovels() == [])
    assert destination.take_bodies("q", len(bodies)) == bodies
    assert source.counts("q")[0] == 0


def test_oversized_message_halts_a_shovel_without_loss(sites, tmp_path):
    with Node(tmp_path, {"limits.message_bytes_max": 100_000}) as small:
        site = Site(small.api(), small.amqp)
        check_halt_keeps_messages(sites["rabbitmq"], site, site, 100_000)


@pytest.mark.parametrize("keys", [{}, amqp10_end("src", "/queues/q")], ids=["amqp091", "amqp10"])
def test_repeated_stops_of_a_stalled_shovel_halt_it_at_the_delivery_limit(sites, keys):
    source, warren = sites["rabbitmq"], sites["warren"]
    source.channel.queue_declare("q", arguments={"x-queue-type": "quorum", "x-delivery-limit": 3})
    warren.channel.queue_declare("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    source.fill("q", numbered(0, 5))
    value = shovel(source.uri, warren.local_uri, **keys)
    warren.put("shovel", "s", value)
    for _ in range(3):
        warren.await_shovel(blocked_status="flow", pending=4)
        warren.put("shovel", "s", value)
    assert "delivery limit of 3" in warren.await_shovel(halted=True)["reason"]
    warren.put("shovel", "s", value)
    until(lambda: warren.api.get("link-backlogs", warren.vhost)[0]["lost_on_stop"] == 4)
    assert sorted(warren.take_bodies("q", 5)) == numbered(0, 5)


def test_shovel_continues_in_a_stream(sites):
    check_shovel_from_stream(sites["rabbitmq"], sites["rabbitmq"].uri, sites["warren"])


def test_upstream_queue_is_replaced_without_a_gap(sites):
    check_upstream_edit(sites["rabbitmq"], sites["warren"])


@pytest.mark.parametrize(("source", "destination"), [("rabbitmq", "warren"), ("warren", "rabbitmq")])
def test_amqp10_shovel(sites, source, destination):
    check_amqp10_shovel(sites[source], sites[destination], sites["warren"])


def test_amqp10_shovel_continues_in_a_stream(sites):
    check_shovel_from_stream(sites["rabbitmq"], sites["rabbitmq"].uri, sites["warren"], **amqp10_end("src", "/queues/q"))


def test_amqp10_queue_federation(sites):
    check_amqp10_queue_federation(sites["rabbitmq"], sites["warren"])


def test_exchange_shovel_outlasts_the_consumer_timeout(tmp_path, sites):
    with own_rabbitmq("4.2.5", tmp_path, settings="consumer_timeout = 500\n") as rabbit:
        # By default, a channel checks its deliveries once a minute.
        rabbit.ctl("eval", "application:set_env(rabbit, channel_tick_interval, 100).")
        source, destination = Site(rabbit.api, rabbit.amqp), sites["warren"]
        value = shovel(source.uri, destination.local_uri, src_queue=None, src_exchange="amq.fanout")
        check_exchange_shovel_outlasts_timeout(source, destination, value)
        source.close()


@pytest.mark.parametrize("protocol", FROM_FANOUT)
def test_exchange_shovel_keeps_its_backlog(sites, protocol):
    source, destination = sites["rabbitmq"], sites["warren"]
    check_exchange_shovel_keeps_backlog(source, destination, shovel(source.uri, destination.local_uri, **FROM_FANOUT[protocol]))


@pytest.mark.parametrize("protocol", FROM_FANOUT)
def test_exchange_shovel_has_a_replicated_queue_without_a_low_delivery_limit(sites, protocol):
    source, destination = sites["rabbitmq"], sites["warren"]
    destination.put("shovel", "s", shovel(source.uri, destination.local_uri, **FROM_FANOUT[protocol]))
    destination.await_shovel(state="running")
    [queue] = until(lambda: source.api.get("queues", source.vhost))
    assert (queue["type"], queue["arguments"].get("x-delivery-limit")) == ("quorum", 2**31 - 1)


@pytest.mark.parametrize("missing", ["configure", "write", "read"])
@pytest.mark.parametrize("protocol", FROM_FANOUT)
def test_exchange_shovel_falls_back_to_a_temporary_queue(sites, protocol, missing):
    check_exchange_shovel_without_rights(sites["rabbitmq"], sites["warren"], protocol, missing)
