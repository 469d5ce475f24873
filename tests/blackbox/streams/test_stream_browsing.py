"""Reading a stream through the HTTP API and `warrenctl`."""

import gzip
import json
import secrets

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Node, listen
from programs import warrenctl
from running import next_row, running_warrenctl
from stream_client import OK, StreamClient, data_section, sized, sub_batch
from targets import HOST, ApiError


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("browsing"))
    node.stream = listen(node, "stream.listen")
    with node:
        yield node


@pytest.fixture
def ch(node):
    with Connection((HOST, node.amqp), timeout=TIMEOUT_S) as connection:
        ch = connection.channel()
        ch.confirm_select()
        yield ch


@pytest.fixture
def stream(ch):
    """A stream of twenty messages, whose bodies are their offsets."""
    name = ch.queue_declare(secrets.token_hex(4), arguments={"x-queue-type": "stream"}).queue
    ch.confirms([ch.publish("", name, b"%d" % n, headers={"BCC": ["hidden"], "a": 1}) for n in range(20)])
    return name


def offsets(rows):
    assert all(int(row["payload"]) == row["offset"] for row in rows)
    return [row["offset"] for row in rows]


def peek(node, stream, *options):
    return offsets(json.loads(warrenctl(node, "stream", "peek", stream, "--count", "3", "-o", "json", *options).stdout))


def tail(node, stream, *options):
    return offsets([json.loads(line) for line in warrenctl(node, "stream", "tail", stream, "-o", "json", *options).stdout.splitlines()])


def test_message_peek_shows_a_stream_and_queue_operations_say_why_they_fail(node, stream):
    rows = json.loads(warrenctl(node, "message", "peek", stream, "--count", "2", "-o", "json").stdout)
    assert offsets(rows) == [0, 1] and rows[0]["properties"]["headers"] == {"a": 1}
    for command in "queue pause", "queue parked", "queue delayed", "queue groups", "queue await-settled", "message return", "message consume", f"message move {stream}":
        assert "is a stream" in warrenctl(node, *command.split(), stream, status=65).stderr


def test_peek_starts_at_an_offset_or_a_time(node, stream):
    node.api().post("streams", "/", stream, "truncate", body={"before": 4})
    for start, expected in {"first": [4, 5, 6], "1": [4, 5, 6], "9": [9, 10, 11], "-2": [18, 19], "next": [], str(2**64 - 1): []}.items():
        assert peek(node, stream, "--offset", start) == expected
    assert (peek(node, stream, "--newer-than", "3600"), peek(node, stream, "--newer-than", "0")) == ([4, 5, 6], [])
    assert "continue with --offset 14" in warrenctl(node, "stream", "peek", stream).stderr
    for invalid in "--offset=soon", "--count=1001":
        warrenctl(node, "stream", "peek", stream, invalid, status=65)
    node.api().post("streams", "/", stream, "truncate", body={"all": True})
    assert peek(node, stream) == tail(node, stream) == []


def test_pages_continue_inside_a_compressed_batch(node, stream):
    client = StreamClient((HOST, node.stream))
    assert client.declare_publisher(stream) == OK
    plain = b"".join(sized(data_section(b"%0100d" % n)) for n in range(20, 1220))
    client.wait_for_confirms(client.send_entries([sub_batch(1, 1200, len(plain), gzip.compress(plain))]))
    client.publish([data_section(b"1220")])
    client.drop()
    assert peek(node, stream, "--offset", "700") == [700, 701, 702]
    assert tail(node, stream, "--offset", "first") == list(range(1221))


def test_page_of_large_messages_is_limited(node, ch, stream):
    ch.confirms([ch.publish("", stream, (b"%d" % n).ljust(8 << 20)) for n in range(20, 23)])
    assert peek(node, stream, "--offset", "20", "--truncate", "2") == [20, 21]


def test_tail_follows_without_becoming_a_consumer(node, ch, stream):
    assert tail(node, stream) == list(range(10, 20))
    with running_warrenctl([node], "stream", "tail", stream, "--count", "1", "--follow") as process:
        assert next_row(process)["offset"] == 19
        assert ch.routed("", stream, b"new")
        assert next_row(process)["payload"] == "new"
        assert node.api().get("streams", "/", stream)["consumers"] == 0
        ch.queue_delete(stream)
        assert process.wait(TIMEOUT_S) == 65


def test_reading_and_cancelling_require_the_read_permission(node, ch, stream):
    node.api().put("users", "u", body={"password": "p", "tags": "management"})
    ch.queue_declare("q")
    routes = [f"GET streams {stream} messages", f"GET queues {stream} messages", "GET queues q delayed", "POST queues q delayed purge", "POST queues q consume"]

    def status(route):
        method, kind, *path = route.split()
        try:
            return node.api("u", "p").request(method, kind, "/", *path, body={"close": True} if path[-1] == "consume" else None)[0]
        except ApiError as error:
            return error.status

    for read, others, expected in ("^$", ".*", [401] * 6), (".*", "^$", [200] * 5 + [404]):
        node.api().put("permissions", "/", "u", body={"configure": others, "write": others, "read": read})
        assert [status(route) for route in [*routes, "DELETE queues q delayed 1-1-1"]] == expected
