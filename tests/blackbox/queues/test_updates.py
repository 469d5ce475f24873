"""Queues and exchanges change their arguments in place, and keep their messages, bindings and consumers."""

import json
import signal

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from amqp import Connection
from launcher import HOST, Cluster, Node
from programs import warrenctl
from targets import ApiError, eventually


@pytest.fixture(scope="module")
def audit(tmp_path_factory):
    return tmp_path_factory.mktemp("audit") / "log"


@pytest.fixture(scope="module")
def node(tmp_path_factory, audit):
    with Node(tmp_path_factory.mktemp("updates"), {"audit.file": str(audit), "cluster.shards": 1}) as node:
        yield node


@pytest.fixture
def channel(node):
    with node.connect() as connection:
        yield confirming(connection)


def confirming(connection):
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


def update(node, queue, arguments, remove=()):
    return node.api().request("POST", "queues", "/", queue, "update", body={"arguments": arguments, "remove": remove}, query="allow_loss=true")[1]


def publish(channel, queue, *priorities):
    """Each message has its priority as its body."""
    for priority in priorities:
        channel.basic_publish("", queue, b"%d" % priority, pika.BasicProperties(priority=priority))


def drain(channel, queue):
    return [int(body) for body in iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)]


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def accepts(node, queue, arguments):
    with node.connect() as connection:
        try:
            connection.channel().queue_declare(queue, durable=True, arguments=arguments)
        except ChannelClosedByBroker as error:
            if error.reply_code != 406:
                raise
            return False
    return True


def receive(channel, received, count):
    """Waits until the consumers have added `count` items to `received`, and takes them."""
    eventually(lambda: channel.connection.process_data_events(0.01) or len(received) >= count, 30)
    items, received[:] = list(received), []
    return items


@pytest.mark.parametrize("durable", [True, False])
def test_new_priorities_order_ready_and_unacked_messages(node, channel, durable):
    queue = f"ranked.{durable}"
    channel.queue_declare(queue, durable=durable)
    publish(channel, queue, 5, 1, 9, 3)
    unacked, _, _ = channel.basic_get(queue)
    update(node, queue, {"x-max-priority": 9})
    channel.basic_nack(unacked.delivery_tag)
    eventually(lambda: depth(channel, queue) == 4, 30)
    assert drain(channel, queue) == [9, 5, 3, 1]


def test_scan_fails_if_the_order_changes(node, channel):
    def search(query):
        return node.api().request("POST", "queues", "/", "scanned", "messages", "search", body={}, query=query)[1]

    channel.queue_declare("scanned", durable=True)
    publish(channel, "scanned", 1, 5, 9)
    rest = "from=" + search("count=1")["from"]
    update(node, "scanned", {"x-max-length": 100})
    assert len(search(rest)["messages"]) == 2
    for arguments, remove in [({"x-max-priority": 9}, []), ({"x-group-by": "routing-key"}, ["x-max-priority"])]:
        update(node, "scanned", arguments, remove)
        with pytest.raises(ApiError, match="409"):
            search(rest)


def fill(node, queue, count, priorities):
    """Declares a queue without priorities, whose messages have `priorities` in turn."""
    node.api().put("queues", "/", queue, body={"durable": True})
    connection = Connection((HOST, node.amqp))
    channel = connection.channel()
    block = b"".join(channel.publish_bytes("", queue, b"", properties={"priority": priority}) for priority in priorities)
    connection.send_raw(block * (count // len(priorities)))
    eventually(lambda: node.api().get("queues", "/", queue).get("messages_ready") == count, 60)
    connection.drop()


def apply_priorities(node, *queues):
    wanted = [{"name": queue, "durable": True, "auto_delete": False, "arguments": {"x-max-priority": 9}} for queue in queues]
    node.api().post("definitions", "/", "apply", body={"queues": wanted})


def test_priorities_are_refused_without_memory_for_the_backlog(tmp_path):
    with Node(tmp_path, {"cluster.shards": 1}) as node:
        fill(node, "mixed", 12_000, [1, 2])
        fill(node, "uniform", 12_000, [1])
        fill(node, "short", 10, [1, 2])
        update(node, "mixed", {"x-max-priority": 9})
        node.api().put("nodes", node.api().get("nodes")[0]["name"], "watermarks", body={"memory": {"bytes": 0}})
        update(node, "mixed", {}, ["x-max-priority"])
        [removal] = json.loads(warrenctl(node, "routing", "history", "--limit", "1", "-o", "json").stdout)
        eventually(lambda: node.api().post("queues", "/", "mixed", "messages", "search", body={})["messages"][0]["properties"]["priority"] == 1, 30)
        for change in [
            lambda: update(node, "mixed", {"x-max-priority": 9}),
            lambda: update(node, "mixed", {"x-queue-type": "quorum"}),
            lambda: apply_priorities(node, "mixed"),
            lambda: node.api().post("routing", "history", str(removal["id"]), "undo", body={}),
        ]:
            with pytest.raises(ApiError, match=r"409.*mixed.*needs 1 MiB.*has 0 MiB"):
                change()
        assert "x-max-priority" not in node.api().get("queues", "/", "mixed")["arguments"]
        apply_priorities(node, "uniform")
        apply_priorities(node, "short")


@pytest.mark.suite("scenarios")
def test_backlogs_of_one_apply_must_fit_in_memory_together(tmp_path):
    with Node(tmp_path, {"cluster.shards": 1, "limits.memory_watermark": "16MiB"}) as node:
        for queue in "ab":
            fill(node, queue, 300_000, [1, 2])
        with pytest.raises(ApiError, match=r"409.*and 1 more.*needs 19 MiB"):
            apply_priorities(node, "a", "b")
        apply_priorities(node, "a")


def test_losses_need_consent_and_reach_the_new_dead_letter_exchange(node, channel):
    for queue in ("bounded", "dead"):
        channel.queue_declare(queue, durable=True)
    publish(channel, "bounded", 1, 2, 3)
    update(node, "bounded", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    command = ("queue", "update", "bounded", "--argument", "x-max-length=1")
    assert "loses 2 of 3" in warrenctl(node, *command, "--dry-run").stdout
    assert "--allow-loss" in warrenctl(node, *command, "--yes", status=65).stderr
    assert depth(channel, "bounded") == 3
    assert "loses 2 of 3" in warrenctl(node, *command, "--allow-loss").stderr
    eventually(lambda: depth(channel, "dead") == 2, 30)

    update(node, "bounded", {"x-message-ttl": 1, "x-expiry": "exact"}, ["x-max-length"])
    publish(channel, "bounded", 4)
    eventually(lambda: depth(channel, "dead") == 3, 30)
    assert (drain(channel, "bounded"), drain(channel, "dead")) == ([3], [1, 2, 4])


def test_consumers_stay_through_changes_of_type_election_and_grouping(node, channel):
    received = []
    channel.queue_declare("shared", durable=True)
    for _ in range(2):
        channel.basic_consume("shared", lambda _, method, *__: received.append(method.consumer_tag))
    for kind, is_single, statuses in [("quorum", True, {"single_active", "waiting"}), ("classic", False, {"up"})]:
        update(node, "shared", {"x-queue-type": kind, "x-single-active-consumer": is_single})
        publish(channel, "shared", 1, 1, 1, 1)
        assert len(set(receive(channel, received, 4))) == (1 if is_single else 2)
        # The response omits the consumers of a connection that is slow to report them.
        shown = eventually(lambda: (queue := node.api().get("queues", "/", "shared"))["consumer_details"] and queue, 30)
        assert (shown["type"], {consumer["activity_status"] for consumer in shown["consumer_details"]}) == (kind, statuses)
    update(node, "shared", {"x-group-by": "routing-key"})
    publish(channel, "shared", 1, 1)
    assert depth(channel, "shared") == 2
    update(node, "shared", {}, ["x-group-by"])
    assert len(receive(channel, received, 2)) == 2


def test_previous_arguments_are_accepted_and_change_nothing(node, channel):
    old, new = {"x-max-length": 1, "x-max-priority": 1}, {"x-max-length": 2, "x-max-priority": 2}
    channel.queue_declare("rolling", durable=True, arguments=old)
    update(node, "rolling", new)
    assert update(node, "rolling", new)["changed"] == 0
    assert [accepts(node, "rolling", arguments) for arguments in (old, new, old | {"x-max-length": 2}, {})] == [True, True, False, False]
    row = {"vhost": "/", "name": "rolling", "durable": True, "arguments": old}
    assert node.api().put("queues", "/", "rolling", body=row) == 204
    for query in ("dry_run=true", "report=true"):
        assert node.api().request("POST", "definitions", body={"queues": [row]}, query=query)[1]["without_effect"] == []
    shown = node.api().get("queues", "/", "rolling")
    assert (shown["arguments"], shown["previous_arguments"]) == (new, old)
    warnings = warrenctl(node, "queue", "update", "rolling", "--argument", "x-max-length=3", "--remove", "x-typo").stderr
    assert 'stops accepting declarations with the arguments {"x-max-length":1,' in warnings
    assert "no argument 'x-typo'" in warnings
    assert not accepts(node, "rolling", old)
    assert "warnings" not in update(node, "rolling", new)


def test_alternate_exchange_is_changed_audited_and_undone(node, channel, audit):
    channel.exchange_declare("front")
    channel.queue_declare("unrouted")
    channel.queue_bind("unrouted", "amq.fanout")
    channel.basic_publish("front", "k", b"1")
    warrenctl(node, "exchange", "update", "front", "--argument", "alternate-exchange=amq.fanout")
    channel.exchange_declare("front")
    channel.basic_publish("front", "k", b"2")
    [change] = json.loads(warrenctl(node, "routing", "history", "--limit", "1", "-o", "json").stdout)
    assert (change["action"], change["user"]) == ("exchange.update", "guest")
    warrenctl(node, "routing", "undo", str(change["id"]), "--yes")
    channel.basic_publish("front", "k", b"3")
    assert drain(channel, "unrouted") == [2]
    eventually(lambda: any("exchange.update" in line and "alternate-exchange" in line for line in audit.read_text().splitlines()), 30)


def test_stream_applies_new_retention(node, channel):
    arguments = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 1000}
    channel.queue_declare("log", durable=True, arguments=arguments)
    for _ in range(10):
        channel.basic_publish("", "log", bytes(2000))
    command = ("queue", "update", "log", "--argument", "x-max-length-bytes=5000")
    assert "--allow-loss" in warrenctl(node, *command, status=65).stderr
    warrenctl(node, *command, "--allow-loss")
    eventually(lambda: 0 < depth(channel, "log") <= 3, 30)
    assert accepts(node, "log", arguments)


def test_updates_are_events_and_an_unused_queue_expires(node, channel):
    received = []
    for queue in ("watcher", "unused"):
        channel.queue_declare(queue, durable=True)
    channel.exchange_declare("unused")
    channel.queue_bind("watcher", "amq.rabbitmq.event", "*.updated")
    channel.basic_consume("watcher", lambda _, method, properties, __: received.append((method.routing_key, properties.headers["name"])))
    node.api().post("exchanges", "/", "unused", "update", body={"arguments": {"note": 1}})
    assert "--allow-loss" in warrenctl(node, "queue", "update", "unused", "--argument", "x-expires=1", status=65).stderr
    update(node, "unused", {"x-expires": 1})
    assert receive(channel, received, 2) == [("exchange.updated", "unused"), ("queue.updated", "unused")]
    eventually(lambda: "unused" not in [queue["name"] for queue in node.api().get("queues", "/")], 30)
    channel.queue_delete("watcher")


def test_refusals_give_the_reason(node, channel):
    channel.queue_declare("fixed", durable=True, arguments={"x-max-priority": 3})
    channel.queue_declare("transient")
    channel.queue_declare("private", exclusive=True)
    channel.exchange_declare("hashed", "x-consistent-hash")
    for kind, name, body, reason in [
        ("queues", "fixed", {"durable": False}, "how the object is stored"),
        ("queues", "fixed", {"arguments": {"x-queue-type": "stream"}}, "store messages differently"),
        ("queues", "fixed", {"arguments": {"x-queue-type": "quorum"}}, "invalid arg 'x-max-priority'"),
        ("queues", "fixed", {"arguments": {"x-group-by": "routing-key"}}, "cannot be combined"),
        ("queues", "fixed", {"arguments": {"x-message-ttl": -1}}, "value_negative"),
        ("queues", "fixed", {"arguments": {"x-cache-size": 0}}, "expected an integer"),
        ("queues", "fixed", {"arguments": {"x-internal-purpose": "restored-copy"}}, "a link or a restore"),
        ("queues", "fixed", {"arguments": {"note": "x" * 70_000}}, "would exceed"),
        ("queues", "fixed", {"arguments": {"a": 1}, "remove": ["a"]}, "both set and removed"),
        ("queues", "fixed", {"x-max-length": 1}, "unknown field"),
        ("queues", "transient", {"arguments": {"x-queue-type": "quorum"}}, "must be durable"),
        ("queues", "transient", {"arguments": {"x-queue-mode": "lazy"}}, "needs a disk"),
        ("queues", "private", {"arguments": {"a": 1}}, "exclusive"),
        ("queues", "missing", {}, "no queue"),
        ("exchanges", "hashed", {"type": "topic"}, "its bindings"),
        ("exchanges", "hashed", {"arguments": {"hash-header": "h"}}, "part of the exchange"),
        ("exchanges", "amq.topic", {"arguments": {"a": 1}}, "use a policy"),
    ]:
        with pytest.raises(ApiError) as refused:
            node.api().post(kind, "/", name, "update", body=body)
        assert reason in json.loads(refused.value.body)["reason"]
    assert "previous_arguments" not in node.api().get("queues", "/", "fixed")


def test_update_needs_the_permissions_of_a_declaration(node):
    node.api().put("users", "team", body={"password": "p", "tags": "management"})
    node.api().put("permissions", "/", "team", body=dict.fromkeys(("configure", "write", "read"), "^own"))
    team = node.api("team", "p")
    for kind, argument in [("queues", "x-dead-letter-exchange"), ("exchanges", "alternate-exchange")]:
        for name, exchange in [("foreign", "own.target"), ("own", "foreign")]:
            node.api().put(kind, "/", name)
            with pytest.raises(ApiError, match="401"):
                team.post(kind, "/", name, "update", body={"arguments": {argument: exchange}})
        assert team.post(kind, "/", "own", "update", body={"arguments": {argument: "own.target"}})["changed"] == 1


def test_backup_has_current_and_previous_arguments(node, channel, tmp_path):
    channel.exchange_declare("saved", durable=True)
    channel.queue_declare("saved", durable=True, arguments={"x-queue-type": "quorum"})
    channel.queue_bind("saved", "saved")
    publish(channel, "saved", 1, 9)
    update(node, "saved", {}, ["x-queue-type"])
    node.api().post("exchanges", "/", "saved", "update", body={"arguments": {"alternate-exchange": "other"}})
    warrenctl(node, "backup", "create", tmp_path / "backup", "--vhost", "/", "--queue", "saved")
    channel.queue_delete("saved")
    channel.exchange_delete("saved")
    warrenctl(node, "backup", "restore", tmp_path / "backup", "--yes")
    assert accepts(node, "saved", {"x-queue-type": "quorum"})
    assert node.api().get("exchanges", "/", "saved")["previous_arguments"] == {}
    assert drain(channel, "saved") == [1, 9]


@pytest.mark.suite("scenarios")
def test_update_survives_a_failover_and_restarts(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        cluster.nodes[0].api().put("queues", "/", "q", body={"durable": True})
        name = eventually(lambda: cluster.nodes[0].api().get("queues", "/", "q")["node"], 30)
        leader, survivor, _ = sorted(cluster.nodes, key=lambda node: node.name != name)
        with survivor.connect() as connection:
            channel, received = confirming(connection), []
            channel.basic_qos(prefetch_count=1)
            channel.basic_consume("q", lambda _, __, ___, body: received.append(int(body)), exclusive=True)
            publish(channel, "q", 2, 1, 5, 9)
            assert receive(channel, received, 1) == [2]
            update(leader, "q", {"x-max-priority": 9, "x-single-active-consumer": True})
            leader.stop(signal.SIGKILL)
            publish(channel, "q", 3)
            channel.basic_ack(1)
            assert receive(channel, received, 1) == [9]
        update(survivor, "q", {"x-queue-type": "quorum"}, ["x-max-priority", "x-single-active-consumer"])
        survivor.stop(signal.SIGKILL)
        for node in (leader, survivor):
            node.start()
        for node in (leader, survivor):
            node.wait_ready()
            assert accepts(node, "q", {"x-max-priority": 9, "x-single-active-consumer": True})
            assert not accepts(node, "q", {})
        with leader.connect() as connection:
            assert drain(connection.channel(), "q") == [9, 5, 3, 1]
