"""Stages the incidents that an operator must be able to diagnose, on a cluster of three nodes.

Each incident is a context manager. It causes the fault, waits until the fault has taken effect, and
repairs it on exit, so incidents can share one cluster. node1 stays up in all of them: query it, or
open its management UI. Tests of `warrenctl doctor`, the log and the UI all use these functions.
"""

from __future__ import annotations

import contextlib
import signal
import subprocess
import time
from dataclasses import dataclass
from typing import Any, Iterator

from amqp import Channel, Connection
from launcher import Cluster
from targets import eventually

#: How long a fault or its repair may take to show on a busy machine.
TIMEOUT = 60
#: The doctor reports a consumer without a consumer timeout after this many seconds.
STUCK_AFTER = 30
#: Seconds for which the expiring certificate is valid. The node must start within this time.
CERTIFICATE_LIFETIME = 8


def findings(cluster: Cluster, check: str, node: int = 1) -> list[dict[str, Any]]:
    """Returns the current findings of one check."""
    return [finding for finding in cluster.api(node).get("doctor")["findings"] if finding["check"] == check]


def await_finding(cluster: Cluster, check: str, node: int = 1, timeout: float = TIMEOUT) -> dict[str, Any]:
    """Waits for a finding of one check, and returns the first."""
    return eventually(lambda: findings(cluster, check, node), timeout, f"the doctor reports {check}")[0]


def connect(cluster: Cluster, name: str, node: int = 1) -> Connection:
    """Opens a connection whose client-provided name is `name`."""
    return Connection(cluster.amqp(node), properties={"connection_name": name})


@contextlib.contextmanager
def two_nodes_down(cluster: Cluster, survivor: int = 1) -> Iterator[None]:
    """Kills the other two nodes, so that the survivor loses quorum. The durable queue `orders` has one message."""
    others = [number for number in cluster.all() if number != survivor]
    with connect(cluster, "order-service", survivor) as connection:
        channel = connection.channel()
        channel.queue_declare("orders")
        channel.confirm_select()
        channel.publish_confirmed("", "orders", b"order", timeout=TIMEOUT)
    cluster.kill(*others)
    try:
        eventually(lambda: not cluster.nodes[survivor - 1].healthy(), TIMEOUT, "the survivor has lost its lease")
        yield
    finally:
        cluster.heal()
        cluster.settle()
        cluster.api(survivor).delete("queues", "/", "orders")


@contextlib.contextmanager
def disk_alarm(cluster: Cluster) -> Iterator[None]:
    """Raises node2's free space limit above any disk's size, which blocks publishers on all nodes."""
    api = cluster.api(1)
    usual_limit = api.get("nodes", "node2")["disk_free_limit"]

    def set_limit(limit: int, alarm: bool) -> None:
        api.put("nodes", "node2", "watermarks", body={"disk_free": {"bytes": limit}})
        eventually(lambda: api.get("nodes", "node2")["disk_free_alarm"] == alarm, TIMEOUT, f"the disk alarm is {alarm}")

    try:
        set_limit(1 << 50, True)
        yield
    finally:
        set_limit(usual_limit, False)


@dataclass
class StuckConsumer:
    """The client side of `stuck_consumer`."""

    channel: Channel
    connection_name: str
    """The name under which the broker lists the connection."""


@contextlib.contextmanager
def stuck_consumer(cluster: Cluster, timeout_ms: int | None = None) -> Iterator[StuckConsumer]:
    """The consumer `invoice-worker` on node2 holds 2 of the 5 messages of the queue `invoices` and acknowledges none.

    Without `timeout_ms`, the doctor reports it after `STUCK_AFTER` seconds. With it, the doctor reports
    it after half that time, and the broker cancels it after the full time.
    """
    arguments = {} if timeout_ms is None else {"x-consumer-timeout": timeout_ms}
    try:
        with connect(cluster, "billing-service", node=2) as connection:
            channel = connection.channel()
            channel.queue_declare("invoices", arguments={"x-queue-type": "quorum", **arguments})
            channel.confirm_select()
            channel.confirms([channel.publish("", "invoices", b"invoice") for _ in range(5)], timeout=TIMEOUT)
            channel.qos(2)
            channel.consume("invoices", "invoice-worker")
            channel.deliveries(2, timeout=TIMEOUT)
            [listed] = [row for row in cluster.api(1).get("consumers") if row["consumer_tag"] == "invoice-worker"]
            yield StuckConsumer(channel, listed["channel_details"]["connection_name"])
    finally:
        cluster.api(1).delete("queues", "/", "invoices")


@contextlib.contextmanager
def wrong_binding_key(cluster: Cluster) -> Iterator[Channel]:
    """The queue `shipping` is bound to the exchange `events` with `order.*`, but a client of node2 publishes 3 messages with `orders.created`.

    Yields the publisher's channel.
    """
    try:
        with connect(cluster, "order-service", node=2) as connection:
            channel = connection.channel()
            channel.exchange_declare("events", "topic")
            channel.queue_declare("shipping")
            channel.queue_bind("shipping", "events", "order.*")
            channel.confirm_select()
            channel.confirms([channel.publish("events", "orders.created", b"order") for _ in range(3)], timeout=TIMEOUT)
            yield channel
    finally:
        cluster.api(1).delete("queues", "/", "shipping")
        cluster.api(1).delete("exchanges", "/", "events")


def reissue_certificate(cluster: Cluster, name: str, not_after: int) -> None:
    """Replaces a certificate with one that expires at a Unix time. Unlike `openssl x509`, `openssl ca` accepts an exact time."""
    directory = cluster.authority.folder
    (directory / "index.txt").write_text("")
    (directory / "ca.cnf").write_text(
        "[ca]\ndefault_ca=own\n[own]\ndatabase=index.txt\nnew_certs_dir=.\npolicy=any\ndefault_md=default\nrand_serial=yes\n[any]\nCN=supplied\n"
    )
    end = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(not_after))
    arguments = f"ca -batch -notext -config ca.cnf -cert ca.pem -keyfile ca.key -in {name}.csr -extfile {name}.extensions -enddate {end} -out {name}.pem"
    result = subprocess.run(["openssl", *arguments.split()], cwd=directory, capture_output=True, text=True, timeout=30)
    assert result.returncode == 0, result.stderr


@contextlib.contextmanager
def expired_certificate(cluster: Cluster) -> Iterator[None]:
    """Lets node3's peer certificate expire, then breaks its links. It runs and serves its HTTP API, but the other nodes refuse new links."""
    node, certificate = cluster.nodes[2], cluster.authority.folder / "node3.pem"
    valid = certificate.read_bytes()
    node.stop()
    try:
        # A node does not start with an expired certificate, so it must expire while the node runs.
        expiry = int(time.time()) + CERTIFICATE_LIFETIME
        reissue_certificate(cluster, "node3", expiry)
        node.start()
        eventually(lambda: cluster.api(3).get("whoami"), TIMEOUT, "node3 serves its HTTP API")
        eventually(lambda: time.time() > expiry + 1, TIMEOUT, "the certificate has expired")
        # Established links survive the expiry. Pausing the process makes them time out.
        cluster.signal(3, signal.SIGSTOP)
        try:
            for peer in (1, 2):
                eventually(lambda: not any(m["linked"] for m in cluster.view(peer)["members"] if m["name"] == "node3"), TIMEOUT, "the link is down")
        finally:
            cluster.signal(3, signal.SIGCONT)
        yield
    finally:
        certificate.write_bytes(valid)
        node.stop()
        cluster.heal()
        cluster.settle()
