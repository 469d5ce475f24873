"""A restore into a cluster that has changed since the backup: it returns what was there, and harms nothing live."""

import json
import threading
import uuid

import pytest

from backups import STREAM, confirming, create, intercepted, restore, without_ttls
from launcher import TIMEOUT_S, Node
from programs import warrenctl
from replicated import bodies, fill
from targets import REPOSITORY, ApiError, eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("live"), {"cluster.shards": 2}) as node:
        yield node


@pytest.fixture
def vhost(node):
    name = uuid.uuid4().hex
    node.api().put("vhosts", name)
    yield name
    node.api().delete("vhosts", name)


@pytest.fixture
def channel(node, vhost):
    """A channel whose virtual host has the queue "q" with three messages."""
    with confirming(node, vhost) as channel:
        channel.queue_declare("q")
        fill(channel, "q", 1, 3)
        yield channel


@pytest.fixture
def back_up(tmp_path, node, vhost, channel):
    """Returns a function that backs up the virtual host, and then deletes "q" and the given queues."""

    def run(*deleted):
        create(node, tmp_path, "--vhost", vhost)
        for queue in ("q", *deleted):
            channel.queue_delete(queue)

    return run


def put_policy(node, vhost, name, pattern, definition, kind="policies"):
    node.api().put(kind, vhost, name, body={"pattern": pattern, "definition": definition, "apply-to": "queues"})


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def report(node, backup, *options):
    return json.loads(restore(node, backup, "-o", "json", *options).stdout)


@pytest.mark.parametrize(("kind", "definition"), [
    ("policies", {"max-length": 2}),
    ("operator-policies", {"max-length-bytes": 2}),
    ("policies", {"expires": 1}),
    ("policies", {"max-length": 5, "overflow": "reject-publish"}),
    ("policies", {"max-length-bytes": 2, "overflow": "reject-publish-dlx"}),
])
def test_policy_that_would_harm_a_live_queue_is_a_conflict(tmp_path, node, vhost, channel, back_up, kind, definition):
    put_policy(node, vhost, "harmful", "^live", definition, kind)
    put_policy(node, vhost, "harmless", "^q", {"max-length": 9}, kind)
    back_up()
    for name in ("harmful", "harmless"):
        node.api().delete(kind, vhost, name)
    channel.queue_declare("live")
    fill(channel, "live", 1, 5)
    for options in ([], ["--dry-run"], ["--append"]):
        errors = restore(node, tmp_path, *options, status=65).stderr
        assert "1 conflict" in errors and "policy 'harmful'" in errors and "queue 'live'" in errors
    assert "policy 'harmful'" in restore(node, tmp_path, "--skip-conflicts").stdout
    assert [policy["name"] for policy in node.api().get(kind, vhost)] == ["harmless"]
    assert (channel.bodies("live"), channel.bodies("q")) == (bodies(1, 5), bodies(1, 3))


@pytest.mark.parametrize(("kind", "arguments"), [("x-consistent-hash", {}), ("x-delayed-message", {"x-delayed-type": "x-modulus-hash"})])
def test_binding_that_would_take_live_messages_is_a_conflict(tmp_path, node, vhost, channel, back_up, kind, arguments):
    channel.exchange_declare("events", kind, arguments=arguments)
    channel.queue_declare("live")
    for queue in ("q", "live"):
        channel.queue_bind(queue, "events", "1")
        channel.queue_bind(queue, "amq.headers", "", arguments={"b": 1, "a": 0.5})
    back_up()
    errors = restore(node, tmp_path, status=65).stderr
    assert "1 conflict" in errors and "exchange 'events' to queue 'q'" in errors
    added = report(node, tmp_path, "--skip-conflicts", "--dry-run")["added_bindings"]["named"]
    assert added == [f"binding of exchange 'amq.headers' to queue 'q' with key '' in vhost '{vhost}'"]
    assert added[0] in restore(node, tmp_path, "--skip-conflicts").stdout
    assert [row["source"] for row in node.api().get("queues", vhost, "q", "bindings")] == ["", "amq.headers"]
    assert channel.bodies("q") == bodies(1, 3)


def test_queue_that_outgrows_a_policy_after_the_plan_is_a_conflict(tmp_path, node, vhost, channel, back_up):
    put_policy(node, vhost, "limit", "^live", {"max-length": 2})
    back_up()
    node.api().delete("policies", vhost, "limit")
    channel.queue_declare("live")
    with intercepted(node, lambda steps: fill(channel, "live", 1, 5) if steps[-1] == "check" and steps.count("check") == 2 else None) as proxy:
        assert "policy 'limit'" in restore(proxy, tmp_path, status=65).stderr
    assert channel.bodies("live") == bodies(1, 5)


def test_restored_messages_and_their_dead_letters_displace_no_live_ones(tmp_path, node, vhost, channel, back_up):
    channel.queue_declare("bounded", arguments={"x-max-length": 3})
    channel.queue_declare("source", arguments=dead_letters_to("bounded"))
    for queue in ("bounded", "source"):
        fill(channel, queue, 1, 3)
    back_up("source")
    fill(channel, "bounded", 4, 6)
    put_policy(node, vhost, "limit", "^source", {"max-length": 1})
    assert "2 conflicts" in restore(node, tmp_path, "--append", status=65).stderr
    result = report(node, tmp_path, "--append", "--skip-conflicts")
    assert (result["messages"], result["messages_skipped"]) == (3, 6)
    assert channel.bodies("bounded") == bodies(4, 6)


@pytest.mark.parametrize(("kind", "key"), [("direct", "a.b"), ("topic", "#.*.b.#"), ("headers", "")])
def test_dead_letters_are_followed_over_restored_bindings(tmp_path, node, vhost, channel, back_up, kind, key):
    channel.exchange_declare("dlx", kind)
    channel.queue_declare("dead", arguments={"x-max-length": 3})
    channel.queue_bind("dead", "dlx", key)
    channel.queue_declare("source", arguments={"x-dead-letter-exchange": "dlx", "x-dead-letter-routing-key": "a.b"})
    fill(channel, "dead", 1, 3)
    fill(channel, "source", 4, 6)
    back_up("source")
    channel.exchange_delete("dlx")
    put_policy(node, vhost, "limit", "^source", {"max-length": 1})
    assert "its dead letters would exceed the length limit of queue 'dead'" in restore(node, tmp_path, status=65).stderr
    channel.queue_delete("dead")
    assert {row["name"]: row["overflowed"] for row in report(node, tmp_path)["removed"]} == {"source": 2, "dead": 2}
    eventually(lambda: {"messages_ready": 1, "messages_dead_lettering": 0}.items() <= node.api().get("queues", vhost, "source").items(), TIMEOUT_S, "the dead letters arrive")
    assert channel.bodies("dead") == bodies(3, 5)


@pytest.mark.parametrize(("exchange", "headers", "is_conflict"), [
    ("amq.headers", {"kind": "other"}, False),
    ("amq.headers", {"kind": "order"}, True),
    ("amq.direct", {"CC": ["copied"]}, True),
    ("amq.fanout", {}, True),
])
def test_dead_letters_are_routed_by_headers_and_through_full_queues(tmp_path, node, vhost, channel, back_up, exchange, headers, is_conflict):
    channel.queue_declare("source", arguments={"x-dead-letter-exchange": exchange})
    assert channel.routed("", "source", b"saved", headers=headers)
    back_up("source")
    put_policy(node, vhost, "limit", "^source", {"max-length": 0})
    channel.queue_declare("relay", arguments=dead_letters_to("live") | {"x-max-length": 0})
    channel.queue_bind("relay", "amq.fanout")
    channel.queue_declare("live", exclusive=True, arguments={"x-max-length": 1})
    channel.queue_bind("live", "amq.headers", arguments={"kind": "order"})
    channel.queue_bind("live", "amq.direct", "copied")
    fill(channel, "live", 1, 1)
    assert ("length limit of queue 'live'" in restore(node, tmp_path, status=65 * is_conflict).stderr) == is_conflict
    assert channel.bodies("live") == [b"1"]


def test_dead_letters_that_would_fill_a_rejecting_queue_are_a_conflict(tmp_path, node, vhost, channel, back_up):
    back_up()
    put_policy(node, vhost, "limit", "^q", {"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "live"})
    channel.queue_declare("live", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    for _ in range(2):
        assert "queue 'live', and make that queue refuse publishes" in restore(node, tmp_path, status=65).stderr
        fill(channel, "live", 1, 1)


def test_append_warns_if_it_overfills_a_rejecting_queue(tmp_path, node, vhost, channel):
    put_policy(node, vhost, "limit", "^q", {"max-length": 4, "overflow": "reject-publish"})
    create(node, tmp_path, "--vhost", vhost)
    assert "refuse publishes" in restore(node, tmp_path, "--append").stderr
    assert channel.bodies("q") == bodies(1, 3) * 2


def test_dead_letters_with_many_keys_spare_an_unrelated_queue(tmp_path, node, vhost, channel, back_up):
    channel.queue_bind("q", "amq.fanout")
    channel.confirms([channel.publish("amq.fanout", f"order.{number}", b"") for number in range(600)], TIMEOUT_S)
    back_up()
    put_policy(node, vhost, "limit", "^q", {"max-length": 0, "dead-letter-exchange": "amq.topic"})
    channel.queue_declare("mail", arguments={"x-max-length": 1})
    channel.queue_bind("mail", "amq.topic", "mail.*")
    fill(channel, "mail", 1, 1)
    assert report(node, tmp_path, "--dry-run")["messages_overflowed"] == 603


@pytest.mark.suite("scenarios")
def test_summary_of_many_different_messages_misses_no_conflict(tmp_path, node, vhost, channel, back_up):
    channel.queue_declare("source", arguments={"x-dead-letter-exchange": "amq.direct"})
    channel.queue_bind("source", "amq.fanout")
    for first in range(0, 40_000, 200):
        channel.confirms([channel.publish("amq.fanout", str(number), bytes(number % 50)) for number in range(first, first + 200)], TIMEOUT_S)
    back_up("source")
    put_policy(node, vhost, "limit", "^source", {"max-length-bytes": 100_000})
    channel.queue_declare("live", arguments={"x-max-length": 1})
    channel.queue_bind("live", "amq.direct", "30000")
    fill(channel, "live", 1, 1)
    assert "length limit of queue 'live'" in restore(node, tmp_path, status=65).stderr
    channel.queue_delete("live")
    (row,) = report(node, tmp_path)["removed"]
    assert row["is_estimate"]
    eventually(lambda: abs(40_000 - row["overflowed"] - channel.exists("source").message_count) <= 2, TIMEOUT_S, "the queue overflows")


def test_missing_route_is_explained(node):
    with intercepted(node, lambda _: None, rewrite=lambda path: path.replace("/preview", "/unknown")) as earlier_release:
        command = ("policy", "declare", "p", "--pattern", "q", "--set", "max-length=1", "--dry-run")
        assert "earlier release" in warrenctl(earlier_release, *command, status=65).stderr


def test_queue_whose_messages_are_skipped_gets_its_bindings(tmp_path, node, vhost, channel):
    channel.exchange_declare("events", "fanout")
    channel.queue_bind("q", "events")
    create(node, tmp_path, "--vhost", vhost)
    channel.exchange_delete("events")
    assert report(node, tmp_path, "--skip-conflicts")["messages_skipped"] == 3
    assert channel.routed("events", "", b"4") and channel.bodies("q") == bodies(1, 4)


def test_messages_of_format_1_keep_their_deadlines(node):
    node.api().put("vhosts", "shop")
    put_policy(node, "shop", "newer", "^ranked", {"message-ttl": 1})
    assert report(node, REPOSITORY / "tests/released/backup-format-1", "--vhost", "shop", "--queue", "ranked")["messages_expired"] == 0
    with confirming(node, "shop") as channel:
        assert channel.bodies("ranked") == [b"urgent", b"1"]


@pytest.mark.parametrize("selection", [[], ["--queue", "q"]])
def test_messages_of_format_1_keep_their_deadlines_under_any_name(tmp_path, node, vhost, channel, selection):
    with intercepted(node, lambda _: None, edit=without_ttls) as earlier_release:
        assert create(earlier_release, tmp_path, "--vhost", vhost, *selection)["format"] == 1
    channel.queue_delete("q")
    channel.queue_declare("declared")
    put_policy(node, vhost, "newer", ".*", {"message-ttl": 1})
    for name in ("q", "declared"):
        result = restore(node, tmp_path, "--vhost", vhost, "--queue", "q", "--as", name)
        assert channel.bodies(name) == bodies(1, 3)
        assert ("--restart-ttl" in result.stderr) == bool(selection)


def test_policy_of_format_1_counts_from_the_arrival_unless_restarted(tmp_path, node, vhost, channel):
    put_policy(node, vhost, "original", "^q$", {"message-ttl": 1})
    with intercepted(node, lambda _: None, edit=without_ttls) as earlier_release:
        create(earlier_release, tmp_path, "--vhost", vhost)
    channel.queue_declare("declared")
    put_policy(node, vhost, "present", "^declared", {"message-ttl": 1})
    options = ["--vhost", vhost, "--queue", "q", "--as", "declared"]
    assert report(node, tmp_path, *options, "--restart-ttl", "--dry-run")["messages_expired"] == 0
    assert report(node, tmp_path, *options)["messages_expired"] == 3
    assert channel.bodies("declared") == []


def test_queues_without_messages_in_the_backup_stay_in_service(tmp_path, node, vhost, channel, back_up):
    deduplicating = {"x-message-deduplication": True, "x-cache-ttl": 3_600_000}
    queues = {"idle": None, "used": None, "deleted": None, "resumed": None, "keyed": deduplicating, "written": STREAM, "truncated": STREAM}
    for queue, arguments in queues.items():
        channel.queue_declare(queue, arguments=arguments)
    for queue in ("keyed", "truncated"):
        assert channel.routed("", queue, b"old", headers={"x-deduplication-header": "seen"})
    channel.queue_purge("keyed")
    node.api().post("streams", vhost, "truncated", "truncate", body={"all": True})
    node.api().put("queues", vhost, "resumed", "pause")
    back_up("deleted", "keyed", "truncated")
    node.api().delete("queues", vhost, "resumed", "pause")
    for queue in ("used", "written"):
        fill(channel, queue, 1, 1)
    outcomes = {}

    def publish(steps):
        if steps[-1] == "load":
            outcomes.update({queue: channel.publish_confirmed("", queue, b"new").outcome for queue in ("q", *queues)})

    with intercepted(node, publish) as proxy:
        restore(proxy, tmp_path)
    assert outcomes == dict.fromkeys(queues, "ack") | {"q": "nack"}
    assert channel.routed("", "keyed", b"old", headers={"x-deduplication-header": "seen"})
    assert set(channel.bodies("keyed")) == set(channel.bodies("resumed")) == {b"new"}


def test_prompt_dry_run_and_result_count_the_messages_over_a_limit(tmp_path, node, vhost, channel, back_up):
    channel.queue_declare("bounded", arguments={"x-max-length": 3})
    fill(channel, "bounded", 1, 2)
    assert channel.get("bounded", no_ack=False) and channel.get("bounded", no_ack=False)
    fill(channel, "bounded", 3, 5)
    back_up("bounded")
    prompt = warrenctl(node, "backup", "restore", tmp_path, status=64).stderr
    for text in (prompt, restore(node, tmp_path, "--dry-run").stdout, restore(node, tmp_path).stdout):
        assert "keeps 3 of 5: 2 over the length limit" in text
    restore(node, tmp_path, "--vhost", vhost, "--queue", "bounded", "--as", "copy")
    assert (channel.bodies("bounded"), channel.bodies("copy")) == (bodies(3, 5), bodies(1, 5))


def test_copy_is_inert(tmp_path, node, vhost, channel, back_up):
    api = node.api()
    channel.queue_declare("live", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    channel.queue_declare("retry", auto_delete=True, arguments=dead_letters_to("live") | {"x-message-ttl": 600_000, "x-expires": 600_000})
    fill(channel, "retry", 1, 2)
    channel.reject(channel.get("retry", no_ack=False).delivery_tag, requeue=False)
    assert channel.routed("", "retry", b"3", properties={"expiration": "1"})
    back_up()
    channel.queue_declare("q")
    put_policy(node, vhost, "all", "^copy", {"dead-letter-exchange": "", "dead-letter-routing-key": "q", "message-ttl": 1})
    put_policy(node, vhost, "all", "^copy", {"max-length": 1}, "operator-policies")
    assert report(node, tmp_path, "--vhost", vhost, "--queue", "retry", "--as", "copy")["messages_remaining"] == 3
    copy = api.get("queues", vhost, "copy")
    assert not (copy["auto_delete"] or copy.get("policy") or "x-dead-letter-exchange" in copy["arguments"])
    assert (channel.bodies("copy"), channel.bodies("q")) == (bodies(1, 3), [])
    with pytest.raises(ApiError, match="only a restore"):
        api.put("queues", vhost, "copy.forged", body={"durable": True, "arguments": copy["arguments"]})


def test_temporary_queues_return_only_on_request(tmp_path, node, vhost, channel, back_up):
    queues = [
        channel.queue_declare(name, **options).queue
        for name, options in {
            "": {"durable": False},
            "auto-delete": {"durable": False, "auto_delete": True},
            "expiring": {"durable": False, "arguments": {"x-expires": 600_000}},
            "durable": {"auto_delete": True},
            "backlog": {"auto_delete": True},
            "permanent": {"durable": False},
        }.items()
    ]
    for queue in queues:
        channel.queue_bind(queue, "amq.fanout")
    fill(channel, "backlog", 1, 1)
    node.api().put("exchanges", vhost, "own", body={"type": "fanout", "auto_delete": True})
    channel.queue_bind("auto-delete", "own")
    back_up(*queues)
    result = restore(node, tmp_path)
    assert "own" not in [row["name"] for row in node.api().get("exchanges", vhost)]
    assert result.stdout.count("the queue is temporary") == 5 and "skipping 1 message in temporary queues" in result.stderr
    assert channel.routed("amq.fanout", "", b"event")
    assert {row["name"]: channel.bodies(row["name"]) for row in node.api().get("queues", vhost)} == {"q": bodies(1, 3), "permanent": [b"event"]}
    assert report(node, tmp_path, "--include-temporary", "--append")["skipped"] == []
    assert channel.routed("amq.fanout", "", b"2") and channel.bodies("backlog") == bodies(1, 2)


def test_classic_queues_ignore_the_default_type(tmp_path, tmp_path_factory, node, vhost, channel, back_up):
    channel.queue_declare("ranked", arguments={"x-max-priority": 5, "note": b"\xff"})
    back_up()
    node.api().put("vhosts", vhost, body={"default_queue_type": "stream"})
    restore(node, tmp_path, "--vhost", vhost, "--queue", "q")
    with Node(tmp_path_factory.mktemp("quorum"), {"limits.default_queue_type": "quorum", "cluster.shards": 1}) as other:
        restore(other, tmp_path)
        for target in (node, other):
            assert [queue["type"] for queue in target.api().get("queues", vhost)] == ["classic"] * 2


def test_messages_keep_their_deadlines(tmp_path, node, vhost, channel, back_up):
    channel.queue_declare("later")
    fill(channel, "later", 1, 3)
    put_policy(node, vhost, "before", "^q", {"message-ttl": 1})
    fill(channel, "q", 4, 5)
    back_up("later")
    put_policy(node, vhost, "after", "^later", {"message-ttl": 1})
    assert report(node, tmp_path)["messages_expired"] == 2
    assert channel.bodies("q") == channel.bodies("later") == bodies(1, 3)


def test_shovel_continues_at_its_offset_and_with_its_remaining_count(tmp_path, node, vhost, channel):
    api, uri = node.api(), f"amqp:///{vhost}"
    channel.queue_declare("log", arguments=STREAM)
    fill(channel, "log", 4, 5)
    value = {"src-uri": uri, "src-queue": "log", "src-consumer-args": {"x-stream-offset": "first"}, "src-delete-after": 4, "dest-uri": uri, "dest-queue": "q"}
    api.put("parameters", "shovel", vhost, "feed", body={"value": value})

    def is_stored():
        probe = tmp_path.with_name(uuid.uuid4().hex)
        create(node, probe, "--vhost", vhost)
        (row,) = json.loads((probe / "definitions.json").read_text())["parameters"]
        return (row["progress"]["offset"], row["progress"]["remaining"]) == (2, 2) if "progress" in row else False

    eventually(is_stored, TIMEOUT_S, "the shovel has stored its progress")
    create(node, tmp_path, "--vhost", vhost)
    with Node(tmp_path.with_name(vhost), {"cluster.shards": 1}) as other:
        restore(other, tmp_path)
        with confirming(other, vhost) as restored:
            fill(restored, "log", 6, 9)
            eventually(lambda: [row["state"] for row in other.api().get("shovels")] == ["paused"], TIMEOUT_S, "the shovel is paused")
            warrenctl(other, "shovel", "resume", "feed", "--vhost", vhost)
            eventually(lambda: not other.api().get("parameters", "shovel"), TIMEOUT_S, "the shovel finishes")
            assert restored.bodies("q") == bodies(1, 7)


def test_shards_are_loaded_concurrently(tmp_path, node, vhost, channel, back_up):
    queues = [f"q{number}" for number in range(20)]
    for queue in queues:
        channel.queue_declare(queue)
        fill(channel, queue, 1, 1)
    back_up(*queues)
    both_in_flight = threading.Barrier(2, timeout=20)

    def meet(steps):
        if steps[-1] == "load":
            both_in_flight.wait()

    with intercepted(node, meet, concurrent=True) as proxy:
        restore(proxy, tmp_path)
    assert not both_in_flight.broken
