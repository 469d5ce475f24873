"""Searching a queue, and deleting, moving or returning selected messages."""

import contextlib
import http.server
import json
import re
import secrets
import signal
import subprocess
import threading
import time
import uuid
from types import SimpleNamespace
from urllib.parse import unquote

import pytest

from amqp import Connection
from amqp10_client import Client
from amqp10_types import ACCEPTED, Message, Ulong
from launcher import TIMEOUT_S, Cluster, Node
from programs import warrenctl
from running import running_warrenctl
from targets import HOST, ApiError, eventually


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("selection")
    with Node(folder, {"audit.file": str(folder / "audit")}) as node:
        yield node


@contextlib.contextmanager
def channel_of(node):
    with Connection((HOST, node.amqp), timeout=TIMEOUT_S) as connection:
        ch = connection.channel()
        ch.confirm_select()
        yield ch


@pytest.fixture
def ch(node):
    with channel_of(node) as ch:
        yield ch


def declare(ch, arguments=None, bodies=()):
    name = "q" + secrets.token_hex(4)
    ch.queue_declare(name, arguments=arguments)
    ch.confirms([ch.publish("", name, body) for body in bodies])
    return name


def ctl(node, *words):
    return json.loads(warrenctl(node, "message", *words, "--yes", "-o", "json").stdout)


def peek(node, *words):
    return [message["payload"] for message in ctl(node, "peek", *words)]


def post(api, queue, route, query="", /, **body):
    return api.request("POST", "queues", "/", queue, *route.split("/"), query=query, body=body)[1]


@contextlib.contextmanager
def stepping_proxy(node, before=lambda path: None):
    """Forwards POST requests, and limits each to one step of its scan."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            path, _, query = re.sub(r"work_ms=\d+", "work_ms=0", self.path).partition("?")
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status, response = before(path) or node.api().request("POST", *map(unquote, path.split("/")[2:]), query=query, body=body)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(response).encode())

    with http.server.HTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield SimpleNamespace(http=server.server_port)
        finally:
            server.shutdown()


def interrupted(node, *words):
    """Returns the output of a command that gets SIGINT during its first request."""
    started = threading.Event()

    def interrupt(_):
        assert started.wait(TIMEOUT_S)
        process.send_signal(signal.SIGINT)

    with stepping_proxy(node, interrupt) as proxy, running_warrenctl([proxy], "message", *words, stderr=subprocess.PIPE) as process:
        started.set()
        stdout, stderr = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 69 and b"interrupted;" in stderr, stderr
    return json.loads(stdout)


def test_conditions_select_and_combine(node, ch):
    queue = declare(ch)
    ch.queue_bind(queue, "amq.fanout")
    for body, key, version in [("one", "eu", "1.1"), ("two ü", "us", "1.10"), ("three", "eu", 7), ("four", "", "7")]:
        ch.publish_confirmed("amq.fanout", key, body.encode(), headers={"v": version}, properties={"message_id": body[:3], "correlation_id": f"call-{key}"})
    for options, expected in [
        ("--message-id thr", ["three"]),
        ("--message-id th", []),
        ("--correlation-id call-eu", ["one", "three"]),
        ("--correlation-id call-e", []),
        ("--correlation-id call-eu --header v=7", ["three"]),
        ("--correlation-id call-eu --message-id fou", []),
        ("--header x-correlation-id=call-eu", []),
        ("--key=", ["four"]),
        ("--body-contains ü", ["two ü"]),
        ("--header v=1.10", ["two ü"]),
        ("--header v=7", ["three", "four"]),
        ("--header v=7 --routing-key eu", ["three"]),
        ("--newer-than 3600 --count 1", ["one"]),
        ("--older-than 3600", []),
    ]:
        assert peek(node, queue, *options.split()) == expected, options


@pytest.mark.parametrize("arguments", [{"x-max-priority": 3}, {"x-queue-type": "quorum"}, {"x-group-by": "routing-key"}], ids=str)
def test_other_messages_keep_order_and_flags(node, ch, arguments):
    target = declare(ch)
    dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
    queue = declare(ch, arguments | dead_letters, [b"bad held", b"bad", b"a", b"odd 1", b"b", b"odd 2", b"bad"])
    held = ch.get(queue, no_ack=False)
    assert ctl(node, "delete", queue, "--body-contains", "bad", "--dry-run")["messages"] == 2
    assert ctl(node, "move", queue, target, "--dry-run")["messages"] == 6
    assert ctl(node, "delete", queue, "--body-contains", "bad") == {"messages": 2, "more": False}
    assert ctl(node, "move", queue, target, "--body-contains", "odd", "--count", "1")["messages"] == 1
    ch.nack(held.delivery_tag)
    eventually(lambda: len(peek(node, queue)) == 4, TIMEOUT_S)
    ch.consume(queue, no_ack=True)
    assert [(got.body, got.redelivered) for got in ch.deliveries(4)] == [(b"bad held", True), (b"a", False), (b"b", False), (b"odd 2", False)]
    assert ch.bodies(target) == [b"odd 1"]


def test_correlation_id_selects_what_is_moved_and_deleted(node, ch):
    queue, target = declare(ch), declare(ch)
    for name in "abc":
        ch.publish_confirmed("", queue, name.encode(), properties={"correlation_id": name})
    assert ctl(node, "move", queue, target, "--correlation-id", "b")["messages"] == 1
    assert ctl(node, "delete", queue, "--correlation-id", "c")["messages"] == 1
    assert (peek(node, queue), peek(node, target)) == (["a"], ["b"])
    eventually(lambda: "selected by correlation id 'c'" in node.read_log("audit"), TIMEOUT_S, "the deletion is audited")


def test_key_that_looks_like_a_pattern_gets_a_note(node, ch):
    queue = declare(ch, bodies=[b"kept"])
    for key, is_noted in ("#", True), ("eu.*", True), ("eu.paid", False):
        assert ("not wildcards" in warrenctl(node, "message", "delete", queue, "--key", key, "--yes").stderr) == is_noted
    assert peek(node, queue) == ["kept"]


def test_default_table_shows_why_and_where_a_message_was_dead_lettered(node, ch):
    def table(*options):
        return [line.split() for line in warrenctl(node, "message", "peek", dead, *options).stdout.splitlines()]

    dead = declare(ch, bodies=[b"plain"])
    assert "death_reason" not in table()[0]
    assert table("--columns", "death_reason") == [["death_reason"], ["-"]]
    queue = declare(ch, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}, [b"failed"])
    ch.reject(ch.get(queue, no_ack=False).delivery_tag, requeue=False)
    eventually(lambda: len(peek(node, dead)) == 2, TIMEOUT_S)
    assert [row[-2:] for row in table()] == [["death_reason", "death_queue"], ["-", "-"], ["rejected", queue]]
    assert table("--body-contains", "failed")[1][-2:] == ["rejected", queue]
    assert "death_reason" not in warrenctl(node, "message", "peek", dead, "-o", "json").stdout


def test_selected_dead_letter_is_returned(node, ch):
    dead = declare(ch)
    queue = declare(ch, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}, [b"a", b"b"])
    for _ in range(2):
        ch.reject(ch.get(queue, no_ack=False).delivery_tag, requeue=False)
    eventually(lambda: len(peek(node, dead)) == 2, TIMEOUT_S)
    with stepping_proxy(node) as proxy:
        assert ctl(proxy, "return", dead, "--body-contains", "b")["queues"] == {queue: 1}
    assert (peek(node, dead), peek(node, queue)) == (["a"], ["b"])


def test_deletion_frees_deduplication_key_and_spares_delayed_messages(node, ch):
    queue = declare(ch, {"x-message-deduplication": True})
    ch.publish_confirmed("", queue, b"bad", headers={"x-delivery-delay": 3_600_000})
    ch.publish_confirmed("", queue, b"bad", headers={"x-deduplication-header": "k"})
    assert post(node.api(), queue, "messages/delete", body_contains="bad")["messages"] == 1
    ch.publish_confirmed("", queue, b"corrected", headers={"x-deduplication-header": "k"})
    assert ch.bodies(queue) == [b"corrected"]
    assert len(node.api().get("queues", "/", queue, "delayed")) == 1


def test_id_names_one_message_of_one_queue(node, ch):
    queue = declare(ch, bodies=[b"same"] * 3)
    first, second, third = (message["id"] for message in ctl(node, "peek", queue))
    assert [ctl(node, "delete", queue, "--id", second)["messages"] for _ in range(2)] == [1, 0]
    assert [message["id"] for message in ctl(node, "peek", queue)] == [first, third]
    ch.queue_delete(queue)
    ch.queue_declare(queue)
    ch.publish_confirmed("", queue, b"same")
    for stale in first, "0-0", "ffffffffffffffff-0":
        assert post(node.api(), queue, "messages/delete", id=stale)["messages"] == 0


def test_amqp10_messages_are_selected_and_moved_intact(node, ch):
    queue, target = declare(ch), declare(ch)
    ids = [uuid.UUID(int=7), Ulong(42), b"binary", "long" * 100]
    messages = [Message(value={"note": f"text {n}"}, properties={"message_id": id_}, application={"n": n}) for n, id_ in enumerate(ids)]
    with Client((HOST, node.amqp), timeout=TIMEOUT_S) as client:
        session = client.session()
        assert session.sender(f"/queues/{queue}").send_all(messages) == [ACCEPTED] * 4
        for n, text in enumerate([str(ids[0]), "42", "binary", ids[3]]):
            assert post(node.api(), queue, "move", queue=target, message_id=text, headers={"n": n}, body_contains=f"text {n}")["messages"] == 1
        assert [got.bare for got in session.receiver(f"/queues/{target}", credit=4).take(4)] == [message.bare() for message in messages]


def test_invalid_selection_deletes_nothing(node, ch):
    queue = declare(ch, bodies=[b"kept"])
    for body, reason in [
        ({"headers": {}, "min_age_ms": 0, "id": None}, "purge"),
        ({"body_contains": ""}, "must not be empty"),
        ({"routing_key": queue, "messageid": "m"}, "unknown field .*messageid"),
        ({"body_contains": "k" * 5000}, "the limit is 4096"),
        ({"id": "order-1"}, "invalid id"),
        ({"message_id": 1}, "must be a string"),
    ]:
        with pytest.raises(ApiError, match=reason):
            post(node.api(), queue, "messages/delete", **body)
    for route, query, body in [("messages/delete", "dry_run=true", {}), ("move", "count=0", {"queue": queue}), ("return", "message_id=m", {})]:
        with pytest.raises(ApiError, match="belongs in the request body"):
            post(node.api(), queue, route, query, body_contains="k", **body)
    for options, reason in [("--yes", "purge"), ("--body-contains k", "not confirmed"), ("--header a=1 --header a=2 --yes", "twice")]:
        assert reason in warrenctl(node, "message", "delete", queue, *options.split(), status=64).stderr
    assert ch.bodies(queue) == [b"kept"]


def test_selection_needs_read_permission_and_is_audited(node, ch):
    queue, user = declare(ch, bodies=[b"private"]), node.api("reader", "p")
    node.api().put("users", "reader", body={"password": "p", "tags": "management"})
    for route in "messages/search", "messages/delete":
        node.api().put("permissions", "/", "reader", body={"configure": ".*", "write": ".*", "read": ""})
        with pytest.raises(ApiError, match="401"):
            post(user, queue, route, body_contains="private")
        node.api().put("permissions", "/", "reader", body={"configure": "", "write": "", "read": queue})
        assert post(user, queue, route, body_contains="private")["messages"]
    [line] = eventually(lambda: [line for line in node.read_log("audit").split("\n")[:-1] if "message.delete" in line and queue in line], TIMEOUT_S)
    record = json.loads(line)
    assert (record["user"], record["detail"]) == ("reader", "1 message selected by text in the body")


def test_scan_resumes_reports_progress_and_stops_on_interrupt(node, ch):
    # A step returns about a MiB.
    queue, target = declare(ch, bodies=[str(n).encode() + b"x" * 600_000 for n in range(8)]), declare(ch)
    with stepping_proxy(node) as proxy:
        assert peek(proxy, queue, "--body-contains", "x", "--truncate", "1") == list("01234567")
        moved = warrenctl(proxy, "message", "move", queue, target, "--body-contains", "x", "--count", "3")
    assert moved.stdout == "3 messages moved\n"
    assert re.match(r"examined \d of 8 messages; \d moved", moved.stderr)

    found = "".join(message["payload"] for message in interrupted(node, "peek", queue, "--body-contains", "x", "--truncate", "1"))
    assert found in ("3", "34")
    count = 3 + interrupted(node, "move", queue, target)["messages"]
    assert 3 < count < 8
    assert ["".join(peek(node, name, "--truncate", "1")) for name in (target, queue)] == ["01234567"[:count], "01234567"[count:]]


@pytest.mark.suite("scenarios")
def test_deletion_survives_failover_and_restart(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        bodies = [str(n).encode() for n in range(5000)]
        with channel_of(cluster.nodes[0]) as ch:
            queue = declare(ch, {"x-queue-type": "quorum"}, bodies)
        leader = cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"])
        other = cluster.nodes[leader % 3]
        first = post(other.api(), queue, "messages/delete", "work_ms=0", body_contains="7")
        cluster.kill(leader)
        eventually(lambda: not post(other.api(), queue, "messages/delete", f"from={first['from']}", body_contains="7")["more"], TIMEOUT_S)
        cluster.kill(*{1, 2, 3} - {leader})
        cluster.start(1, 2, 3)
        expected = [(body, False) for body in bodies if b"7" not in body]
        with channel_of(other) as ch:
            ch.consume(queue, no_ack=True)
            assert [(got.body, got.redelivered) for got in ch.deliveries(len(expected))] == expected


@pytest.mark.timed
def test_search_of_a_million_messages_is_faster_than_consuming_them(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster, channel_of(cluster.nodes[0]) as ch, Connection(cluster.amqp(1), timeout=TIMEOUT_S) as raw:
        queue, bulk = declare(ch, {"x-queue-type": "quorum"}), raw.channel()
        frames = bulk.publish_bytes("", queue, b"x" * 200, headers={"tenant": "a"}) * 10_000
        for _ in range(100):
            raw.send_raw(frames)
        bulk.confirm_select()
        bulk.publish_confirmed("", queue, b"last", headers={"tenant": "b"})

        def terms():
            return cluster.view(1)["term"], cluster.api(1).get("queues", "quorum", "/", queue, "status")["term"]

        before, started = terms(), time.monotonic()
        assert peek(cluster.nodes[0], queue, "--header", "tenant=b") == ["last"]
        search_s = time.monotonic() - started
        assert terms() == before

        # The consumer parses nothing, so that only the broker limits its speed.
        started, tail = time.monotonic(), b""
        bulk.consume(queue, no_ack=True)
        raw.sock.settimeout(TIMEOUT_S)
        while b"last\xce" not in tail:
            received = raw.sock.recv(1 << 20)
            assert received
            tail = tail[-8:] + received[-32:]
        consume_s = time.monotonic() - started
        print(f"search: {search_s:.2f} s, consumption: {consume_s:.2f} s")
        assert search_s < consume_s
        raw.drop()
