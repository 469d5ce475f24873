"""Commands that add stored messages to a queue with a length limit, and conditions that must not be ignored."""

from __future__ import annotations

import contextlib
import json
import secrets
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from pika import BasicProperties
from pika.adapters.blocking_connection import BlockingChannel

from launcher import TIMEOUT_S, Node
from programs import warrenctl
from targets import ApiError, eventually

#: Each admits five of the bodies that `publish` sends.
LIMITS = {"length": {"x-max-length": 5}, "bytes": {"x-max-length-bytes": 22}}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("bounded")) as node:
        yield node


@pytest.fixture
def channel(node: Node) -> Iterator[BlockingChannel]:
    with node.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def declare(channel: BlockingChannel, arguments: dict[str, Any] | None = None) -> str:
    return channel.queue_declare(secrets.token_hex(4), durable=True, arguments=arguments).method.queue


def publish(channel: BlockingChannel, queue: str, prefix: str, count: int, *, rejects: bool = False) -> None:
    for number in range(count):
        channel.basic_publish("", queue, f"{prefix}{number}")
        if rejects:
            channel.basic_reject(channel.basic_get(queue)[0].delivery_tag, requeue=False)


def bodies(node: Node, queue: str) -> list[str]:
    return sorted(message["payload"] for message in node.api().get("queues", "/", queue, "messages"))


def await_field(node: Node, queue: str, field: str, value: int) -> None:
    eventually(lambda: node.api().get("queues", "/", queue).get(field) == value, TIMEOUT_S, f"{field} is {value}")


def export(queue: str, count: int) -> str:
    row = {"vhost": "/", "queue": queue, "exchange": "", "routing_key": "", "properties": {}, "payload_encoding": "string"}
    return "".join(json.dumps(row | {"payload": f"new{number}"}) + "\n" for number in range(count))


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("way", ["move", "return", "import", "return parked", "move parked"])
def test_command_stops_before_it_displaces(node: Node, channel: BlockingChannel, way: str, limit: str) -> None:
    parks = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "nowhere"}
    source = declare(channel, parks)
    target = declare(channel, LIMITS[limit] | parks | ({"x-dead-letter-routing-key": source} if way == "return" else {}))
    words, rejected_in, (holder, field) = {
        "move": (["message", "move", source, target], None, (source, "messages_ready")),
        "return": (["message", "return", source], target, (source, "messages_ready")),
        "import": (["message", "import", "-"], None, (source, "messages_ready")),
        "return parked": (["queue", "parked", target, "--return"], target, (target, "messages_parked")),
        "move parked": (["queue", "parked", source, "--move-to", target], source, (source, "messages_parked")),
    }[way]
    publish(channel, rejected_in or source, "new", 7, rejects=bool(rejected_in))
    await_field(node, holder, field, 7)
    publish(channel, target, "old", 2)

    refusal = warrenctl(node, *words, stdin=export(target, 7), status=65).stderr
    assert "--allow-loss" in refusal and ("resume with --skip 3\n" if way == "import" else "3 messages") in refusal
    assert bodies(node, target) == ["new0", "new1", "new2", "old0", "old1"]
    await_field(node, holder, field, 7 if way == "import" else 4)

    resume = ["--skip", "3"] if way == "import" else []
    assert warrenctl(node, *words, *resume, "--allow-loss", stdin=export(target, 7)).stdout.startswith("4 messages ")


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("durable", [True, False])
def test_concurrent_commands_displace_nothing(node: Node, channel: BlockingChannel, limit: str, durable: bool) -> None:
    def run(request: tuple[str, str, dict[str, Any]]) -> None:
        queue, route, body = request
        start.wait(TIMEOUT_S)
        try:
            node.api().request("POST", "queues", "/", queue, *route.split("/"), body=body)
        except ApiError as error:
            assert "409" in str(error) or route == "import"

    for _ in range(3):
        parks = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "nowhere"}
        target = channel.queue_declare(secrets.token_hex(4), durable=durable, arguments=LIMITS[limit] | parks).method.queue
        publish(channel, target, "new", 3, rejects=True)
        await_field(node, target, "messages_parked", 3)
        publish(channel, target, "old", 2)
        sources = [declare(channel) for _ in range(3)]
        for source in sources:
            publish(channel, source, "new", 3)
        rows = [json.loads(line) for line in export(target, 3).splitlines()]
        requests = [(source, "move", {"queue": target}) for source in sources]
        requests += [(target, "import", {"messages": rows}), (target, "parked/return", {})]
        start = threading.Barrier(len(requests))
        with ThreadPoolExecutor(len(requests)) as pool:
            list(pool.map(run, requests))
        assert [body[:3] for body in bodies(node, target)] == ["new"] * 3 + ["old"] * 2
        assert sum(len(bodies(node, source)) for source in sources) >= 6


def test_moved_message_keeps_its_priority_and_dead_letter_route(node: Node, channel: BlockingChannel) -> None:
    source, dead = declare(channel), declare(channel, {"x-max-length": 1})
    target = declare(channel, {"x-max-length": 2, "x-max-priority": 5, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    for queue, body, priority in (dead, "old", 0), (target, "low", 1), (source, "high", 5):
        channel.basic_publish("", queue, body, BasicProperties(priority=priority))
    warrenctl(node, "message", "move", source, target)
    channel.basic_reject(channel.basic_get(target)[0].delivery_tag, requeue=False)
    eventually(lambda: bodies(node, dead) == ["high"], TIMEOUT_S, "the dead letter displaces like any other")


def test_unset_unknown_field_is_ignored(node: Node, channel: BlockingChannel) -> None:
    queue = declare(channel)
    for route in "return", "parked/return", "delayed/purge":
        assert node.api().request("POST", "queues", "/", queue, *route.split("/"), body={"count": None, "dry_run": False})[1]["messages"] == 0


@pytest.mark.parametrize("limit", LIMITS)
def test_dry_run_reports_the_excess(node: Node, channel: BlockingChannel, limit: str) -> None:
    source, target = declare(channel), declare(channel, LIMITS[limit])
    publish(channel, source, "new", 7)
    publish(channel, target, "old", 2)
    assert f"4 beyond the length limit of queue '{target}'" in warrenctl(node, "message", "move", source, target, "--dry-run").stdout
    assert warrenctl(node, "message", "move", source, target, "--dry-run", "--count", "3").stdout == "3 messages would be moved\n"
    warrenctl(node, "message", "move", source, target, "--count", "3")


@pytest.mark.parametrize("durable", [True, False])
def test_move_stops_before_messages_expire_on_arrival(node: Node, channel: BlockingChannel, durable: bool) -> None:
    source, target = declare(channel), channel.queue_declare(secrets.token_hex(4), durable=durable, arguments={"x-message-ttl": 0}).method.queue
    publish(channel, source, "new", 3)
    assert "3 would expire at once" in warrenctl(node, "message", "move", source, target, "--dry-run").stdout
    assert "TTL is 0" in warrenctl(node, "message", "move", source, target, status=65).stderr
    assert "TTL is 0" in warrenctl(node, "message", "import", "-", stdin=export(target, 1), status=65).stderr

    received: list[bytes] = []
    channel.basic_qos(prefetch_count=2)
    channel.basic_consume(target, lambda *delivery: received.append(delivery[3]))
    assert "stopped after 2 messages" in warrenctl(node, "message", "move", source, target, status=65).stderr
    eventually(lambda: channel.connection.process_data_events() or len(received) == 2, TIMEOUT_S, "the consumer has two")
    assert (received, bodies(node, source)) == ([b"new0", b"new1"], ["new2"])
    assert warrenctl(node, "message", "move", source, target, "--allow-loss").stdout == "1 message moved\n"


def test_import_reports_exactly_what_a_full_queue_has_accepted(node: Node, channel: BlockingChannel) -> None:
    target = declare(channel, LIMITS["bytes"] | {"x-overflow": "reject-publish"})
    report = warrenctl(node, "message", "import", "-", stdin=export(target, 5).replace("new2", "x" * 30), status=69).stderr
    assert bodies(node, target) == ["new0", "new1", "new3", "new4"]
    assert "imported 4 messages; resume with --skip 2\n" in report and "before you resume: 4, 5\n" in report


def test_move_into_a_stream_stops_at_its_size_limit(node: Node, channel: BlockingChannel) -> None:
    source, target = declare(channel), declare(channel, {"x-queue-type": "stream", "x-max-length-bytes": 2500})
    publish(channel, source, "x" * 1000, 3)
    with pytest.raises(ApiError, match="409.*stopped after 2 messages"):
        node.api().post("queues", "/", source, "move", body={"queue": target})
    assert node.api().request("POST", "queues", "/", source, "move", query="allow_loss=true", body={"queue": target})[1]["messages"] == 1


def test_concurrent_moves_do_not_overfill_a_stream(node: Node, channel: BlockingChannel) -> None:
    def move(source: str) -> None:
        start.wait(TIMEOUT_S)
        with contextlib.suppress(ApiError):
            node.api().post("queues", "/", source, "move", body={"queue": target})

    for _ in range(3):
        target = declare(channel, {"x-queue-type": "stream", "x-max-length-bytes": 2500})
        sources = [declare(channel) for _ in range(4)]
        for source in sources:
            publish(channel, source, "x" * 1000, 2)
        start = threading.Barrier(len(sources))
        with ThreadPoolExecutor(len(sources)) as pool:
            list(pool.map(move, sources))
        assert sum(len(bodies(node, source)) for source in sources) == 6
        channel.basic_qos(prefetch_count=2)
        method, _, body = next(channel.consume(target, arguments={"x-stream-offset": "first"}, inactivity_timeout=TIMEOUT_S))
        assert body == b"x" * 1000 + b"0"
        channel.basic_ack(method.delivery_tag)
        channel.cancel()


@pytest.mark.suite("scenarios")
def test_move_follows_the_consumer_of_a_bounded_queue(node: Node, channel: BlockingChannel) -> None:
    source, target = declare(channel), declare(channel, LIMITS["length"])
    publish(channel, source, "", 100)
    channel.basic_qos(prefetch_count=1)
    deliveries = channel.consume(target, inactivity_timeout=TIMEOUT_S)
    publish(channel, target, "first", 1)
    channel.basic_ack(next(deliveries)[0].delivery_tag)
    with ThreadPoolExecutor() as pool:
        move = pool.submit(warrenctl, node, "message", "move", source, target)
        for number in range(100):
            method, _, body = next(deliveries)
            assert body == b"%d" % number
            channel.basic_ack(method.delivery_tag)
        assert move.result().stdout == "100 messages moved\n"


def test_unknown_condition_changes_nothing(node: Node, channel: BlockingChannel) -> None:
    source, target = declare(channel, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "nowhere"}), declare(channel)
    publish(channel, source, "parked", 1, rejects=True)
    await_field(node, source, "messages_parked", 1)
    publish(channel, source, "ready", 1)
    for method, route, fields in [
        ("POST", "move", {"queue": target}),
        ("POST", "parked/move", {"queue": target}),
        ("POST", "return", {}),
        ("POST", "messages/delete", {"body_contains": "ready"}),
        ("POST", "parked/return", {}),
        ("DELETE", "parked", {}),
        ("POST", "delayed/purge", {}),
    ]:
        for query, body in ("", fields | {"message-id": "m"}), ("message-id=m", fields):
            with pytest.raises(ApiError, match="400.*unknown .*message-id"):
                node.api().request(method, "queues", "/", source, *route.split("/"), query=query, body=body)
    assert (bodies(node, source), len(node.api().get("queues", "/", source, "parked"))) == (["ready0"], 1)


def test_selection_reports_the_messages_that_it_cannot_reach(node: Node, channel: BlockingChannel) -> None:
    queue = declare(channel)
    publish(channel, queue, "held", 1)
    channel.basic_get(queue)
    for words in ["peek", queue], ["delete", queue, "--yes"], ["move", queue, declare(channel)], ["return", queue]:
        assert "not searched: 1 unacknowledged" in warrenctl(node, "message", *words, "--body-contains", "held").stderr


@pytest.mark.parametrize("way", ["return", "move"])
def test_full_queue_does_not_dead_letter_a_returning_message(node: Node, channel: BlockingChannel, way: str) -> None:
    dead = declare(channel, {"x-max-length": 2})
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
    target = declare(channel, {"x-max-length": 1, "x-overflow": "reject-publish-dlx"} | route)
    publish(channel, target, "new", 2, rejects=True)
    await_field(node, dead, "messages_ready", 2)
    publish(channel, target, "old", 1)
    words = [dead, target] if way == "move" else [dead]
    assert "stopped after 0 messages" in warrenctl(node, "message", way, *words, "--body-contains", "new1", status=69).stderr
    assert (bodies(node, dead), bodies(node, target)) == (["new0", "new1"], ["old0"])


def test_progress_omits_the_messages_that_did_not_fit(node: Node, channel: BlockingChannel) -> None:
    source, target = declare(channel), declare(channel, LIMITS["length"])
    publish(channel, source, "new", 7)
    result = node.api().request("POST", "queues", "/", source, "move", query="work_ms=0", body={"queue": target})[1]
    assert result["examined"] == result["messages"] < result["total"]
