"""A shovel gives each message to RabbitMQ's delayed-message exchange once."""

import contextlib
import socket
import struct
import threading

import pytest

from launcher import Node
from links import Site, numbered, shovel, until
from targets import HOST


def short(text):
    return bytes([len(text)]) + text


def frame(kind, channel, payload):
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


class Rabbit(contextlib.AbstractContextManager):
    """A broker with one exchange of type `kind` that has no binding. A delayed-message exchange keeps a message with
    `x-delay`. Like RabbitMQ's plugin, it still returns that message if it is mandatory."""

    def __init__(self, kind, may_configure=True):
        self.kind, self.may_configure, self.kept, self.probes = kind, may_configure, [], 0
        self.listener = socket.create_server((HOST, 0))
        self.uri = f"amqp://u:p@{HOST}:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def __exit__(self, *_):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, client):
        def read():
            _, channel, size = struct.unpack(">BHI", stream.read(7))
            return channel, stream.read(size + 1)[:-1]

        def send(channel, method, fields=b""):
            client.sendall(frame(1, channel, struct.pack(">HH", *method) + fields))

        with client, client.makefile("rb") as stream, contextlib.suppress(OSError, struct.error):
            stream.read(8)
            send(0, (10, 10), b"\0\x09" + bytes(4) + b"\0\0\0\5PLAIN\0\0\0\5en_US")
            replies = {(10, 11): ((10, 30), struct.pack(">HIH", 2047, 131072, 0)), (10, 40): ((10, 41), b"\0"), (10, 50): ((10, 51), b""),
                       (20, 10): ((20, 11), bytes(4)), (20, 40): ((20, 41), b""), (85, 10): ((85, 11), b"")}
            sequences = {}
            while True:
                channel, payload = read()
                method = struct.unpack(">HH", payload[:4]) if payload else None
                if method == (20, 10):
                    sequences.pop(channel, None)
                elif method == (85, 10):
                    sequences.setdefault(channel, 0)
                if method in replies:
                    send(channel, *replies[method])
                elif method == (40, 10):
                    send(channel, *self.declare(is_passive=payload[-5] & 1))
                elif method == (60, 40):
                    (_, header), (_, body) = read(), read()
                    if self.kind == b"x-delayed-message" and b"x-delay" in header:
                        self.kept.append(body)
                    if payload[-1] & 1:
                        send(channel, (60, 50), struct.pack(">H", 312) + short(b"NO_ROUTE") + payload[6:-1])
                        client.sendall(frame(2, channel, header) + frame(3, channel, body))
                    if channel in sequences:
                        sequences[channel] += 1
                        send(channel, (60, 80), struct.pack(">QB", sequences[channel], 0))

    def declare(self, is_passive):
        if is_passive:
            return (40, 11), b""
        self.probes += 1
        code, text = 403, b"ACCESS_REFUSED - configure access to exchange 'x' refused"
        if self.may_configure:
            code, text = 406, b"PRECONDITION_FAILED - inequivalent arg 'type' for exchange 'x' in vhost '/': received 'direct' but current is '%s'" % self.kind
        return (20, 40), struct.pack(">H", code) + short(text) + struct.pack(">HH", 40, 10)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("delayed"), {}) as server:
        yield server


@pytest.fixture
def site(server):
    with contextlib.closing(Site(server.api(), server.amqp)) as site:
        site.channel.queue_declare("q")
        for body in numbered(0, 5):
            assert site.channel.routed("", "q", body, headers={"x-delay": 1000})
        yield site


def start(site, rabbit):
    site.put("shovel", "s", shovel(site.local_uri, rabbit.uri, dest_queue=None, dest_exchange="x"))


def test_delayed_messages_arrive_once_and_an_unroutable_one_waits(site):
    with Rabbit(b"x-delayed-message") as rabbit:
        start(site, rabbit)
        site.await_shovel(state="running", forwarded=5, pending=0)
        site.fill("q", [b"undelayed"])
        assert "to no queue" in site.await_shovel(state="terminated", forwarded=5, halted=False)["reason"]
        assert (rabbit.kept, rabbit.probes) == (numbered(0, 5), 1)


def test_shovel_halts_if_a_delayed_exchange_may_be_behind_another(site):
    with Rabbit(b"topic") as rabbit:
        start(site, rabbit)
        assert "publish directly to that exchange" in site.await_shovel(halted=True, forwarded=0)["reason"]
        until(lambda: site.counts("q") == (5, 0))


def test_shovel_halts_if_a_returned_message_may_have_been_delayed(site):
    with Rabbit(b"x-delayed-message", may_configure=False) as rabbit:
        start(site, rabbit)
        assert "may configure it" in site.await_shovel(halted=True, forwarded=0)["reason"]
        until(lambda: site.counts("q") == (5, 0))
        assert rabbit.kept == [b"0"]
