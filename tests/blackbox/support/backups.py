"""Helpers for the tests of `warrenctl backup`: a virtual host with every kind of state, and ways to interrupt the command."""

from __future__ import annotations

import contextlib
import http.client
import json
import struct
import subprocess
import threading
import zlib
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from amqp import Channel, Connection
from launcher import TIMEOUT_S, Node
from programs import WARRENCTL, HttpNode, isolated, warrenctl
from replicated import bodies, fill
from stream_client import OK, QUERY_OFFSET, QUERY_SEQUENCE, StreamClient, data_section
from targets import HOST, eventually

STREAM = {"x-queue-type": "stream"}
#: A delay that outlasts the stored backup.
CENTURY_MS = 100 * 365 * 86_400_000
ODD_NAME = "../../odd/é\x1b[31m"
PROPERTIES = {"delivery_mode": 2, "priority": 3, "message_id": "m1"}
HEADERS = {"bytes": b"\xff\x00", "nested": {"n": 1}}


@contextlib.contextmanager
def confirming(node: Node, vhost: str = "/") -> Iterator[Channel]:
    with Connection((HOST, node.amqp), vhost=vhost, timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        yield channel


def create(node: HttpNode, directory: Path, *options: str) -> dict[str, Any]:
    """Creates a backup and returns its manifest."""
    return json.loads(warrenctl(node, "backup", "create", directory, "-o", "json", *options).stdout)


def restore(node: HttpNode, directory: Path, *options: str, status: int | None = 0) -> subprocess.CompletedProcess[str]:
    return warrenctl(node, "backup", "restore", directory, "--yes", *options, status=status)


@contextlib.contextmanager
def started(nodes: list[HttpNode], *arguments: str | Path) -> Iterator[subprocess.Popen[str]]:
    """Runs warrenctl in the background, with standard error in its output."""
    command = [WARRENCTL, "--url", ",".join(f"http://{HOST}:{node.http}" for node in nodes), "--deadline", "60", *arguments]
    with subprocess.Popen(command, env=isolated({}), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def await_line(process: subprocess.Popen[str], text: str) -> None:
    lines = []
    for line in process.stdout:
        if text in line:
            return
        lines.append(line)
    raise AssertionError(f"warrenctl did not print {text!r}: {lines}")


def await_exit(process: subprocess.Popen[str], status: int = 0) -> str:
    output = process.stdout.read()
    assert process.wait() == status, output
    return output


@contextlib.contextmanager
def intercepted(node: HttpNode, after: Callable[[list[str]], int | None], concurrent: bool = False, rewrite: Callable[[str], str] = str,
                edit: Callable[[bytes], bytes] = bytes) -> Iterator[HttpNode]:
    """Yields a proxy for a node's API. After each of the node's responses, it calls `after` with the last
    path segments of all requests so far. If that returns a status, the client gets it instead.
    Requests wait for each other unless `concurrent` is set. `rewrite` changes their paths and queries, and
    `edit` the frames of a new backup."""
    steps: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            with contextlib.closing(http.client.HTTPConnection(HOST, node.http, timeout=TIMEOUT_S)) as upstream:
                upstream.request(self.command, rewrite(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0))), dict(self.headers))
                response = upstream.getresponse()
                body = response.read()
            if self.path.startswith("/api/backup"):
                body = edit(body)
            steps.append(self.path.split("?")[0].rsplit("/", 1)[1])
            self.send_response_only(after(steps) or response.status)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST

    with (ThreadingHTTPServer if concurrent else HTTPServer)((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield SimpleNamespace(http=server.server_port)
        finally:
            server.shutdown()


def without_ttls(backup: bytes) -> bytes:
    """Converts the frames of a backup to format 1, whose queues have no TTLs."""
    frames = b""
    while backup:
        end = 12 + int.from_bytes(backup[:4], "little")
        body, backup = backup[12:end], backup[end:]
        if body[0] == 3:
            # A queue: its number, two names, its kind, a stream's offsets, and the flags. The TTLs follow.
            at = 9
            for _ in range(2):
                at += 4 + int.from_bytes(body[at:at + 4], "little")
            at += 25 if body[at] == 1 else 1
            body = body[:at] + bytes([body[at] & 3])
        header = struct.pack("<II", len(body), zlib.crc32(body))
        frames += header + struct.pack("<I", zlib.crc32(header)) + body
    return frames


@contextlib.contextmanager
def every_state(node: Node) -> Iterator[None]:
    """Fills the virtual host "shop". During the block, it has an unacked message and an exclusive queue."""
    api = node.api()
    api.put("vhosts", "shop", body={"description": "every state"})
    api.put("users", "alice", body={"password": "secret", "tags": "management"})
    api.put("permissions", "shop", "alice", body={"configure": "", "write": "", "read": ".*"})
    api.put("policies", "shop", "long", body={"pattern": "^orders", "definition": {"max-length": 1000}})
    with confirming(node, "shop") as channel:
        _fill_queues(channel)
        _fill_keyed(channel)
        _fill_streams(node, channel)
        api.put("queues", "shop", "paused", "pause")
        api.put("parameters", "shovel", "shop", "mover", body={"value": {"src-uri": "amqp:///shop", "src-queue": "from", "dest-uri": "amqp:///shop", "dest-queue": "orders"}})
        api.put("parameters", "federation-upstream", "shop", "origin", body={"value": {"uri": "amqp:///shop"}})
        api.put("policies", "shop", "federated", body={"pattern": "^events$", "definition": {"federation-upstream": "origin"}, "apply-to": "queues"})
        api.put("vhost-limits", "shop", "max-queues", body={"value": 100})
        eventually(lambda: api.get("queues", "shop", "parking")["messages_parked"] == 1, TIMEOUT_S, "the message is parked")
        # A confirm shows that the earlier changes of its queue have been committed.
        for queue in ("orders", "parking", "once"):
            assert channel.routed("", queue, b"last")
        yield


def _fill_queues(channel: Channel) -> None:
    channel.queue_declare("orders", arguments={"x-queue-type": "quorum"})
    channel.queue_declare("parking", arguments={"x-dead-letter-exchange": "nowhere"})
    channel.queue_declare("ranked", arguments={"x-max-priority": 5})
    channel.queue_declare("memory", durable=False)
    channel.queue_declare("private", exclusive=True)
    for queue in (ODD_NAME, "later", "paused", "from", "events"):
        channel.queue_declare(queue)
    channel.exchange_declare("events", "topic")
    channel.queue_bind(ODD_NAME, "events", "a.#")
    assert channel.routed("events", "a.b", b"\xff\xfe", properties=PROPERTIES, headers=HEADERS)
    assert channel.routed("", "later", b"delayed", headers={"x-delivery-delay": CENTURY_MS})
    for queue in ("later", "paused", "parking", "memory", "private", "ranked"):
        fill(channel, queue, 1, 1)
    assert channel.routed("", "ranked", b"urgent", properties={"priority": 5})
    channel.reject(channel.get("parking", no_ack=False).delivery_tag, requeue=False)
    fill(channel, "orders", 1, 5)
    _unacked, acked, failed = (channel.get("orders", no_ack=False) for _ in range(3))
    channel.ack(acked.delivery_tag)
    channel.reject(failed.delivery_tag)


def _fill_keyed(channel: Channel) -> None:
    channel.queue_declare("once", arguments={"x-message-deduplication": True, "x-cache-ttl": 3_600_000})
    for key in ("consumed", "queued"):
        assert channel.routed("", "once", key.encode(), headers={"x-deduplication-header": key})
    assert channel.get("once").body == b"consumed"
    channel.exchange_declare("news", "x-recent-history")
    channel.exchange_declare("prices", "x-lvc")
    channel.queue_declare("subscriber")
    channel.queue_bind("subscriber", "news")
    for exchange in ("news", "prices"):
        for key in "ab":
            channel.publish_confirmed(exchange, key, key.encode())


def _fill_streams(node: Node, channel: Channel) -> None:
    for stream in ("log", "emptied"):
        channel.queue_declare(stream, arguments=STREAM)
        fill(channel, stream, 0, 4)
    client = StreamClient((HOST, node.stream), vhost="shop")
    assert client.declare_publisher("log", "writer") == OK
    client.publish([data_section(b"5")], [70])
    client.drop()
    api = node.api()
    api.put("streams", "shop", "log", "offsets", "billing", body={"offset": 3})
    api.post("streams", "shop", "log", "truncate", body={"before": 2})
    api.post("streams", "shop", "emptied", "truncate", body={"all": True})


def assert_every_state(node: Node) -> None:
    """Checks, and consumes, what `every_state` has stored."""
    api = node.api()
    assert [vhost["name"] for vhost in node.api("alice", "secret").get("vhosts")] == ["shop"]
    eventually(lambda: [link["state"] for link in api.get("shovels", "shop")] == ["paused"], TIMEOUT_S, "the shovel is paused")
    eventually(lambda: [link["status"] for link in api.get("federation-links", "shop")] == ["paused"], TIMEOUT_S, "the upstream is paused")
    with confirming(node, "shop") as channel:
        orders = channel.drain("orders")
        assert [(message.body, message.headers.get("x-delivery-count", 0)) for message in orders] == [(b"1", 0), (b"3", 1), (b"4", 0), (b"5", 0), (b"last", 0)]
        assert all(message.redelivered for message in orders)
        (odd,) = channel.drain(ODD_NAME)
        assert (odd.exchange, odd.routing_key, odd.body, odd.headers) == ("events", "a.b", b"\xff\xfe", HEADERS)
        assert PROPERTIES.items() <= odd.properties.items()
        assert [channel.bodies(queue) for queue in ("later", "parking", "ranked", "memory")] == [[b"1"], [b"last"], [b"urgent", b"1"], []]
        assert api.get("queues", "shop", "later")["messages_delayed"] == api.get("queues", "shop", "parking")["messages_parked"] == 1
        assert api.get("queues", "shop", "paused")["paused"]
        api.delete("queues", "shop", "paused", "pause")
        assert channel.bodies("paused") == [b"1"]
        _assert_keyed(channel)
        _assert_streams(node, channel)


def _assert_keyed(channel: Channel) -> None:
    for key in ("consumed", "queued", "new"):
        assert channel.routed("", "once", key.encode(), headers={"x-deduplication-header": key})
    assert channel.bodies("once") == [b"queued", b"last", b"new"]
    assert channel.bodies("subscriber") == [b"a", b"b"]
    channel.publish_confirmed("prices", "a", b"replaced")
    channel.queue_declare("newcomer")
    for exchange, key in (("news", ""), ("prices", "a"), ("prices", "b")):
        channel.queue_bind("newcomer", exchange, key)
    assert channel.bodies("newcomer") == [b"a", b"b", b"replaced", b"b"]


def _assert_streams(node: Node, channel: Channel) -> None:
    client = StreamClient((HOST, node.stream), vhost="shop")
    assert (client.query(QUERY_OFFSET, "log", "billing"), client.query(QUERY_SEQUENCE, "log", "writer")) == ((OK, 3), (OK, 70))
    assert client.declare_publisher("log", "writer") == OK
    client.publish([data_section(b"duplicate"), data_section(b"6")], [70, 71])
    client.drop()
    fill(channel, "emptied", 5, 6)
    channel.qos(10)
    for stream, first in (("log", 2), ("emptied", 5)):
        tag = channel.consume(stream, arguments={"x-stream-offset": "first"})
        assert [(message.headers["x-stream-offset"], message.body) for message in channel.deliveries(7 - first, tag=tag)] == list(enumerate(bodies(first, 6), first))
