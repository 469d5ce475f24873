"""A queue that is deleted during a publish does not fail a message that another queue has."""

from __future__ import annotations

import contextlib
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from amqp import Connection
from amqp10_types import ACCEPTED, Message
from launcher import Cluster
from links import Site, amqp10_end, numbered, shovel, until

ADDRESS = "/exchanges/amq.fanout"
CLIENTS = ["confirm", "transaction", "amqp10"]
FORWARDERS = ["dead-letter", "shovel", "amqp10-shovel"]


@pytest.fixture
def site(nodes: Any) -> Iterator[Site]:
    with contextlib.closing(Site(nodes.api(1), nodes.target.amqp(nodes.number(1))[1])) as site:
        yield site


def come_and_go(nodes: Any, site: Site, ends: list[str]) -> None:
    for node in nodes.distinct:
        with Connection(nodes.target.amqp(node), vhost=site.vhost, timeout=30) as connection:
            on = connection.channel()
            for durable in (False, True):
                for end in ends:
                    queue, arguments = f"subscriber-{node}-{durable}-{end}", {"x-expires": 1000} if end == "expiry" else {}
                    on.queue_declare(queue, durable=durable, auto_delete=end == "cancel", exclusive=end == "close", arguments=arguments)
                    on.queue_bind(queue, "amq.fanout")
                    if end == "cancel":
                        on.cancel(on.consume(queue))
                    elif end == "delete":
                        on.queue_delete(queue)
                    elif end == "http":
                        site.api.delete("queues", site.vhost, queue)


def open_publisher(site: Site, mode: str) -> Callable[[bytes], bool]:
    """Returns a function that sends a body to amq.fanout, and returns whether it was accepted."""
    channel = site.channel
    if mode == "confirm":
        return lambda body: channel.routed("amq.fanout", "", body)
    if mode == "amqp10":
        sender = site.open_session().sender(ADDRESS)
        return lambda body: sender.send(Message(body)) == ACCEPTED
    if mode == "transaction":
        channel = channel.connection.channel()
        channel.call("tx.select")

        def commit(body: bytes) -> bool:
            channel.publish("amq.fanout", "", body)
            return channel.call("tx.commit").name == "tx.commit-ok"

        return commit
    if mode == "dead-letter":
        channel.queue_declare("q", durable=False, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"})
    else:
        channel.queue_declare("q", durable=False)
        end = amqp10_end("dest", ADDRESS) if mode == "amqp10-shovel" else {"dest-queue": None, "dest-exchange": "amq.fanout"}
        site.put("shovel", "s", shovel(site.local_uri, site.uri, **end))
        site.await_shovel(state="running")
    return lambda body: channel.routed("", "q", body)


def check_publishes_during(site: Site, mode: str, leave: Callable[[], object]) -> None:
    """Checks that a queue that stays gets each message once, while `leave` ends the subscribers."""

    def leave_and_wait() -> None:
        leave()
        until(lambda: not any(row["destination"].startswith("subscriber") for row in site.api.get("bindings", site.vhost)))

    site.channel.queue_declare("archive", durable=False)
    site.channel.queue_bind("archive", "amq.fanout")
    publish, archive, published = open_publisher(site, mode), site.open_channel(), 0
    archive.consume("archive", no_ack=True)
    with ThreadPoolExecutor() as pool:
        subscribers = pool.submit(leave_and_wait)
        while not subscribers.done():
            assert publish(b"%d" % published)
            assert archive.deliveries(1)[0].body == b"%d" % published
            published += 1
        subscribers.result()
    if mode in FORWARDERS:
        until(lambda: (source := site.api.get("queues", site.vhost, "q"))["messages"] == source["messages_parked"] == 0)
    assert publish(b"last")
    assert archive.deliveries(1)[0].body == b"last"


@pytest.mark.parametrize("mode", CLIENTS)
def test_leaving_subscribers_fail_no_publish(nodes: Any, site: Site, mode: str) -> None:
    check_publishes_during(site, mode, lambda: come_and_go(nodes, site, ["cancel", "delete"]))


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("mode", CLIENTS + FORWARDERS)
def test_no_kind_of_deletion_fails_or_duplicates_a_message(nodes: Any, site: Site, mode: str) -> None:
    check_publishes_during(site, mode, lambda: come_and_go(nodes, site, ["cancel", "delete", "close", "expiry", "http"]))


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize(("mode", "stop"), [("confirm", signal.SIGTERM), ("amqp10", signal.SIGKILL), ("transaction", signal.SIGKILL), ("dead-letter", signal.SIGTERM)])
def test_subscriber_that_is_lost_with_its_node_fails_no_publish(tmp_path: Path, mode: str, stop: signal.Signals) -> None:
    with (
        Cluster(tmp_path, 3, {"cluster.grace_period_ms": "4s"}, shards=1) as cluster,
        contextlib.closing(Site(cluster.api(1), cluster.nodes[0].amqp)) as site,
    ):
        with Connection(cluster.amqp(3), vhost=site.vhost) as connection:
            channel = connection.channel()
            channel.queue_declare("subscriber", durable=False)
            channel.queue_bind("subscriber", "amq.fanout")
        check_publishes_during(site, mode, lambda: cluster.nodes[2].stop(stop))


def return_dead_letters(site: Site) -> tuple[Counter[str], Counter[str]]:
    """Counts the messages of the queue `dead` that returned, and those whose queue is missing. One request works for a limited time."""
    returned, missing, query = Counter[str](), Counter[str](), ""
    while True:
        _, page = site.api.request("POST", "queues", site.vhost, "dead", "return", body={}, query=query)
        returned.update(page["queues"])
        missing.update(page["missing"])
        if not page["more"]:
            return returned, missing
        query = f"from={page['from']}"


@pytest.mark.suite("scenarios")
def test_return_of_dead_letters_continues_without_a_deleted_queue(site: Site) -> None:
    count, channel = 10_000, site.channel
    channel.queue_declare("dead")
    for queue in "leaves", "stays":
        channel.queue_declare(queue, durable=False, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        site.fill(queue, numbered(0, count))
        tag = channel.consume(queue)
        last = channel.deliveries(count)[-1]
        channel.cancel(tag)
        channel.nack(last.delivery_tag, multiple=True, requeue=False)
    until(lambda: site.counts("dead")[0] == 2 * count)
    channel.qos(1)
    channel.consume("leaves")
    with ThreadPoolExecutor() as pool:
        returning = pool.submit(return_dead_letters, site)
        channel.deliveries(1)
        channel.queue_delete("leaves")
        returned, missing = returning.result()
    left = missing["leaves"]
    assert returned == {"leaves": count - left, "stays": count}
    assert (site.counts("stays")[0], site.counts("dead")[0]) == (count, left)
