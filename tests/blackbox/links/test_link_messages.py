"""Links carry the whole message, deliver it only where they should, and discard none unannounced."""

import json

import pytest

from amqp import Closed, Connection
from launcher import Node
from links import (
    EVERYTHING,
    TEMPORARY_QUEUES, Site,
    amqp10_end,
    check_amqp10_queue_federation,
    check_amqp10_shovel,
    check_shovel_from_stream,
    numbered,
    rich_message,
    shovel,
    until,
)
from poison_relay import INTERNAL_ERROR, POISON, poison_relay
from programs import warrenctl
from targets import HOST, ApiError

SIZE_MAX = 400_000
FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("links"), {"authorization.queue_write_checks": True, "limits.message_bytes_max": SIZE_MAX}) as server:
        yield server


def new_site(server):
    site = Site(server.api(), server.amqp)
    yield site
    site.close()


source, destination = (pytest.fixture(new_site, name=name) for name in ("source", "destination"))


def test_local_shovel_keeps_the_record_and_overrides_both_forms(source, destination):
    source.channel.queue_declare("q")
    messages = [rich_message(body) for body in (b"", b"small", bytes(SIZE_MAX - 200))]
    source.send("/queues/q", messages)
    source.put("shovel", "s", shovel(source.local_uri, destination.local_uri, dest_add_forward_headers=True))
    source.await_shovel(forwarded=3)
    assert [delivery.bare for delivery in destination.receive("q", 3)] == [message.bare() for message in messages]

    source.put("shovel", "s", shovel(source.local_uri, destination.local_uri, dest_publish_properties={"content_type": "a/b"}))
    source.await_shovel(state="running", forwarded=0)
    source.send("/queues/q", messages[:1])
    assert destination.take("q", 1)[0].properties["content_type"] == "a/b"
    source.send("/queues/q", messages[:1])
    assert destination.receive("q", 1)[0].message.properties == messages[0].properties | {"content_type": "a/b"}


@pytest.mark.parametrize("kind", ["queues", "exchanges"])
def test_local_federation_removes_only_the_user_id(source, destination, kind):
    destination.channel.exchange_declare("fed", "fanout")
    destination.channel.queue_declare("fed")
    destination.channel.queue_bind("fed", "fed")
    destination.federate(source.local_uri, kind)
    destination.await_links("running")
    message = rich_message(b"m")
    message.properties["user_id"] = b"guest"
    source.send(f"/{kind}/fed", [message])
    found = destination.receive("fed", 1)[0].message
    assert (found.properties, found.application, found.footer) == (rich_message(b"").properties, message.application, message.footer)


def test_amqp10_shovel_keeps_messages(source, destination):
    check_amqp10_shovel(source, destination, source)


def test_amqp10_shovel_continues_in_a_stream(source):
    check_shovel_from_stream(source, source.uri, source, **amqp10_end("src", "/queues/q"))


def test_amqp10_upstream_follows_demand(source, destination):
    check_amqp10_queue_federation(source, destination)


def test_amqp10_shovel_retries_and_pauses_without_failed_deliveries(source, destination):
    source.channel.queue_declare("q", arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
    destination.channel.queue_declare("q", arguments=FULL)
    source.fill("q", numbered(0, 5))
    source.put("shovel", "s", shovel(source.uri, destination.uri, **amqp10_end("src", "q"), **amqp10_end("dest", "q")))
    source.await_shovel(blocked_status="flow", pending=4, src_protocol="amqp10", dest_address="q")
    source.api.put("shovels", source.vhost, "s", "pause")
    until(lambda: source.counts("q") == (4, 0))
    source.api.put("shovels", source.vhost, "s", "resume")
    assert sorted(destination.take_bodies("q", 5)) == numbered(0, 5)


@pytest.mark.parametrize("ack_mode", ["on-confirm", "on-publish", "no-ack"])
def test_amqp10_shovel_between_exchanges_applies_overrides(source, destination, ack_mode):
    destination.subscribe("out")
    keys = amqp10_end("src", "/topic/in") | amqp10_end("dest", "/exchanges/fed/out")
    keys |= {"dest-properties": {"subject": "s"}, "dest-application-properties": {"a": "b"}, "dest-message-annotations": {"x-c": "d"}}
    source.put("shovel", "s", shovel(source.uri, destination.uri, ack_mode=ack_mode, **keys))
    source.await_shovel(state="running")
    assert source.channel.routed("amq.topic", "in", b"m", headers={"x-c": "old", "kept": 1})
    found = destination.receive("inbox", 1)[0].message
    assert (found.body, found.properties["subject"], found.application, found.annotations["x-c"]) == (b"m", "s", {"kept": 1, "a": "b"}, "d")


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("end", ["src", "dest"])
def test_oversized_message_halts_an_amqp10_shovel(tmp_path, source, end):
    source.channel.queue_declare("q", arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
    source.fill("q", [b"first", bytes(SIZE_MAX), b"last"])
    with Node(tmp_path, {"limits.message_bytes_max": 100_000}) as node:
        small = Site(node.api(), node.amqp)
        runner = small if end == "src" else source
        runner.put("shovel", "s", shovel(source.uri, small.uri, **amqp10_end(end, "/queues/q")))
        assert "100000" in runner.await_shovel(halted=True, forwarded=1)["reason"]
        until(lambda: source.counts("q") == (2, 0))


@pytest.mark.parametrize(("farewell", "limit"), [(INTERNAL_ERROR, 2), (b"", 3), (b"", 2)], ids=["internal error", "lost connection", "low limit"])
def test_failing_source_halts_only_its_link_within_the_delivery_limit(server, source, destination, farewell, limit):
    source.channel.queue_declare("q", arguments={"x-queue-type": "quorum", "x-delivery-limit": limit})
    source.fill("q", [*numbered(0, 5), POISON, *numbered(5, 10)])
    with poison_relay(server.amqp, farewell) as port:
        uri = f"amqp://{HOST}:{port}/{source.vhost}?shared_connection=both"
        destination.put("shovel", "s", shovel(uri, destination.local_uri, src_queue="other", dest_queue="other"))
        destination.await_shovel(state="running")
        source.put("shovel", "s", shovel(uri, destination.local_uri))
        assert "delivery limit" in source.await_shovel(halted=True, failed_end="source")["reason"]
        until(lambda: source.counts("q") == (6, 0))
        assert set(destination.channel.bodies("q")) == set(numbered(0, 5))
        source.fill("other", [b"m"])
        assert destination.take_bodies("other", 1) == [b"m"]


def test_standby_link_survives_repeated_disconnections(source):
    source.channel.queue_declare("q", arguments={"x-single-active-consumer": True})
    source.fill("q", numbered(0, 5))
    source.channel.qos(1)
    source.channel.consume("q")
    source.put("shovel", "s", shovel(source.uri, source.local_uri, dest_queue="moved"))
    closed = set()

    def new_connections():
        consumers = source.api.get("consumers", source.vhost)
        return {row["channel_details"]["connection_name"] for row in consumers if row["consumer_tag"] == "shovel-s"} - closed

    for _ in range(5):
        [name] = until(new_connections)
        source.api.delete("connections", name)
        closed.add(name)
    source.await_shovel(state="running")


@pytest.mark.parametrize("way", ["local", "amqp091", "amqp10"])
def test_cc_reaches_no_other_queue(source, destination, way):
    source.channel.queue_declare("q")
    destination.channel.queue_declare("q", arguments={"x-dead-letter-exchange": ""})
    destination.channel.queue_declare("payroll")
    message = rich_message(b"1.0")
    message.annotations["x-cc"] = ["payroll"]
    source.send("/queues/q", [message])
    assert source.channel.routed("", "q", b"0-9-1", headers={"CC": ["payroll"]})
    keys = amqp10_end("dest", "/queues/q") if way == "amqp10" else {"dest-protocol": way}
    source.put("shovel", "s", shovel(source.local_uri, destination.local_uri if way == "local" else destination.uri, **keys))
    source.await_shovel(forwarded=2)
    destination.channel.consume("q")
    for delivery in destination.channel.deliveries(2):
        assert delivery.headers["CC" if way == "local" else "x-original-cc"] == ["payroll"]
        destination.channel.reject(delivery.delivery_tag, requeue=False)
    assert [letter.headers["x-death"][0]["routing-keys"] for letter in destination.channel.deliveries(2)] == [["q"]] * 2
    assert destination.counts("payroll")[0] == 0


def test_new_queue_cannot_name_a_forbidden_dead_letter_queue(server, source):
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "payroll"}
    source.channel.queue_declare("own.old", arguments=arguments)
    source.api.put("users", "app", body={"password": "p", "tags": "management"})
    source.api.put("permissions", source.vhost, "app", body=EVERYTHING | {"write": "^(amq.default$|own)"})
    with Connection((HOST, server.amqp), vhost=source.vhost, user="app", password="p") as connection:
        channel = connection.channel()
        channel.queue_declare("own.old", arguments=arguments)
        channel.queue_declare("own.retry", arguments=arguments | {"x-dead-letter-routing-key": "own.old"})
        with pytest.raises(Closed, match="queue 'payroll'"):
            channel.queue_declare("own.new", arguments=arguments)
    with pytest.raises(ApiError, match="payroll"):
        server.api("app", "p").put("queues", source.vhost, "own.new", body={"durable": True, "arguments": arguments})


def test_new_queue_cannot_reach_a_forbidden_queue_through_its_dead_letter_exchange(server, source):
    source.api.put("users", "app", body={"password": "p", "tags": "management"})
    source.api.put("permissions", source.vhost, "app", body=EVERYTHING | {"write": "^own"})
    source.channel.exchange_declare("own.dlx", "topic")
    source.channel.queue_declare("audit")
    source.channel.queue_bind("audit", "own.dlx", "#")
    arguments = {"x-dead-letter-exchange": "own.dlx", "x-dead-letter-routing-key": "pay"}
    with Connection((HOST, server.amqp), vhost=source.vhost, user="app", password="p") as connection:
        channel = connection.channel()
        for queue in "own.dead", "payroll":
            source.channel.queue_declare(queue)
            source.channel.queue_bind(queue, "own.dlx", "pay")
            channel.queue_declare("own.old", arguments=arguments)
        with pytest.raises(Closed, match="queue 'payroll'"):
            channel.queue_declare("own.new", arguments=arguments)


@pytest.mark.parametrize("demand", ["get", "drain", "low priority"])
def test_federated_queue_fetches_for_any_demand(source, destination, demand):
    for site in source, destination:
        site.channel.queue_declare("fed")
    source.fill("fed", [b"m"])
    destination.federate(source.local_uri, "queues")
    if demand == "get":
        message = until(lambda: destination.channel.get("fed"))
    elif demand == "drain":
        [message] = until(destination.open_session().receiver("/queues/fed").drain)
    else:
        destination.channel.consume("fed", arguments={"x-priority": -5})
        [message] = destination.channel.deliveries(1)
    assert message.body == b"m"


@pytest.mark.parametrize("group_by", ["routing-key", "header:key"])
def test_blocked_group_delays_no_other_in_a_federated_queue(source, destination, group_by):
    source.channel.queue_declare("fed")
    source.channel.queue_bind("fed", "amq.fanout")
    destination.channel.queue_declare("fed", arguments={"x-group-by": group_by})
    for key in ["slow"] * 5 + ["a", "b"]:
        assert source.channel.routed("amq.fanout", key, key.encode(), headers={"key": key})
    destination.federate(source.local_uri, "queues", **{"prefetch-count": 1})
    destination.channel.consume("fed")
    assert [message.body for message in destination.channel.deliveries(3)] == [b"slow", b"a", b"b"]


@pytest.mark.parametrize("limit", [{"x-max-length": 10}, {"x-max-length-bytes": 30}], ids=["messages", "bytes"])
def test_links_do_not_overflow_a_federated_queue(source, destination, limit):
    source.channel.queue_declare("fed")
    source.fill("fed", numbered(100, 160))
    destination.channel.queue_declare("fed", arguments=limit)
    destination.put("federation-upstream", "second", {"uri": source.local_uri, "prefetch-count": 20})
    destination.federate(source.local_uri, "queues")
    destination.await_links("running", "running")
    assert destination.channel.get("fed") is None
    until(lambda: destination.counts("fed")[0] == 10)
    assert sorted(destination.take_bodies("fed", 60)) == numbered(100, 160)


def await_backlog(site, on_stop, on_delete):
    until(lambda: [(row["lost_on_stop"], row["lost_on_delete"]) for row in site.api.get("link-backlogs", site.vhost)] == [(on_stop, on_delete)])


@pytest.mark.parametrize("is_temporary", [False, True], ids=["durable", "temporary"])
def test_commands_count_the_messages_that_a_shovel_would_discard(tmp_path, server, source, is_temporary):
    uri = source.uri_with(TEMPORARY_QUEUES) if is_temporary else source.uri
    source.channel.queue_declare("q", arguments=FULL)
    source.put("shovel", "s", shovel(uri, source.local_uri, src_queue=None, src_exchange="amq.fanout", src_prefetch_count=5))
    source.await_shovel(state="running")
    for body in numbered(0, 21):
        assert source.channel.routed("amq.fanout", "", body)
    await_backlog(source, 20 if is_temporary else 0, 20)
    changed = {"component": "shovel", "vhost": source.vhost, "name": "s", "value": shovel(source.uri, source.uri)}
    file = tmp_path / "definitions.json"
    file.write_text(json.dumps({"parameters": [changed]}))
    preview = warrenctl(server, "definitions", "import", str(file), "--dry-run").stdout
    assert ("loses 20 of 20" in preview, "leaves its backlog in its old queue" in preview) == (is_temporary, not is_temporary)
    unasked = [([verb, "s"], 65) for verb in ("pause", "restart") if is_temporary]
    for command, status in [(["pause", "s", "--dry-run"], 0), (["delete", "s"], 64), (["declare", "s", "{}"], 65), *unasked, (["pause", "s", "--allow-loss"], 0)]:
        warnings = warrenctl(server, "shovel", *command, "--vhost", source.vhost, status=status).stderr
        assert ("would discard 20 messages" in warnings) == (is_temporary or command[0] == "delete")
    source.await_shovel(state="paused")


def test_only_deleting_an_exchange_link_discards_its_backlog(server, source, destination):
    destination.subscribe()
    destination.api.put("policies", destination.vhost, "full", body={"pattern": "^inbox$", "definition": {"max-length": 1, "overflow": "reject-publish"}})
    destination.federate(source.uri, "exchanges", **{"prefetch-count": 5})
    destination.await_links("running")
    for body in numbered(0, 21):
        assert source.channel.routed("fed", "k", body)
    await_backlog(destination, 0, 20)
    clear = ["parameter", "clear", "origin", "--component", "federation-upstream"]
    for command in clear, ["exchange", "delete", "fed"]:
        assert "would discard 20 messages" in warrenctl(server, *command, "--vhost", destination.vhost, status=64).stderr
    assert "would discard 20 messages" in warrenctl(server, "vhost", "delete", destination.vhost, status=64).stderr
    declare = ["declare", "other", "--pattern", "^fed", "--priority", "9", "--set"]
    for command, is_removed in [(["delete", "federate"], True), ([*declare, "alternate-exchange=x"], True), ([*declare, "federation-upstream=origin"], False)]:
        report = warrenctl(server, "policy", *command, "--dry-run", "--vhost", destination.vhost).stdout
        assert ("loses 20 of 20" in report) == is_removed, report
    assert "discard" not in warrenctl(server, "federation", "pause", "origin", "--vhost", destination.vhost).stderr


@pytest.mark.parametrize("change", ["clear the set", "empty the set", "name another exchange"])
def test_parameter_that_removes_a_link_reports_its_backlog(server, source, destination, change):
    destination.subscribe()
    destination.api.put("policies", destination.vhost, "full", body={"pattern": "^inbox$", "definition": {"max-length": 1, "overflow": "reject-publish"}})
    destination.put("federation-upstream", "origin", {"uri": source.uri})
    destination.put("federation-upstream-set", "some", [{"upstream": "origin"}])
    destination.api.put("policies", destination.vhost, "p", body={"pattern": "^fed$", "definition": {"federation-upstream-set": "some"}})
    destination.await_links("running")
    for body in numbered(0, 4):
        assert source.channel.routed("fed", "k", body)
    await_backlog(destination, 0, 3)
    command = {
        "clear the set": ["clear_parameter", "federation-upstream-set", "some"],
        "empty the set": ["set_parameter", "federation-upstream-set", "some", "[]"],
        "name another exchange": ["set_parameter", "federation-upstream", "origin", json.dumps({"uri": source.uri, "exchange": "other"})],
    }[change]
    # Unlike a removal, an edit does not ask for the loss.
    status = 65 if change == "name another exchange" else 0
    assert "loses 3 of 3" in warrenctl(server, *command, "-p", destination.vhost, status=status).stderr


def test_backlog_of_a_disconnected_exchange_link_is_not_reported_as_empty(server, source, destination):
    destination.subscribe()
    destination.federate(source.uri + "-missing", "exchanges")
    destination.await_links("error")
    assert "could not be counted" in warrenctl(server, "exchange", "delete", "fed", "--vhost", destination.vhost, status=64).stderr
