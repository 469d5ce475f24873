"""Measured routing: counts per binding, frequent keys, plans against traffic, and watching."""

from __future__ import annotations

import contextlib
import json
import random
import secrets
import subprocess
from collections import Counter
from urllib.parse import urlencode

import pytest

from amqp import Connection
from amqp10_client import Client, Detached
from amqp10_types import Message
from launcher import TIMEOUT_S, Cluster
from programs import WARRENCTL, warrenctl
from targets import HOST, ApiError, eventually

KEYS = ["a", "b", "a.b", "b.c", "a.b.c"]
TYPES = ["direct", "fanout", "topic", "topic", "headers", "x-consistent-hash", "x-modulus-hash"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("traffic"), 3, {"audit.file": "audit.log"}, shards=2) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def vhost(cluster):
    name = secrets.token_hex(4)
    cluster.api(1).put("vhosts", name)
    return name


@pytest.fixture
def channels(cluster, vhost):
    """A confirming channel on each node."""
    with contextlib.ExitStack() as stack:
        connect = [Connection(cluster.amqp(node), vhost=vhost, properties={"connection_name": f"app{node}"}) for node in (1, 2, 3)]
        channels = [stack.enter_context(connection).channel() for connection in connect]
        for channel in channels:
            channel.confirm_select()
        yield channels


@pytest.fixture
def ch(channels):
    """The second node's channel. `shop` routes `order.#` to `work`, and `*.paid` through `notices` to `mail`."""
    ch = channels[1]
    ch.exchange_declare("shop", "topic")
    ch.exchange_declare("notices", "fanout")
    for queue, exchange, key in (("work", "shop", "order.#"), ("mail", "notices", "")):
        ch.queue_declare(queue)
        ch.queue_bind(queue, exchange, key)
    ch.exchange_bind("notices", "shop", "*.paid")
    return ch


@pytest.fixture
def ctl(cluster, vhost):
    return lambda *arguments, **options: warrenctl(cluster.nodes[0], *arguments, "--vhost", vhost, **options)


def send(channel, exchange, *keys, **options):
    channel.confirms([channel.publish(exchange, key, b"parcel", **options) for key in keys])


def identity(source, binding):
    return source, binding["destination"], binding["routing_key"], json.dumps(binding["arguments"], sort_keys=True)


def counts(api, vhost):
    rows = api.request("GET", "bindings", vhost, query="traffic=true")[1]
    return Counter({identity(row["source"], row): row["matched"] for row in rows if row["matched"]})


def by_key(api, vhost):
    return {key: count for (_, _, key, _), count in counts(api, vhost).items()}


def await_equal(read, expected):
    """An unroutable message is confirmed in the iteration that ends with its count."""
    with contextlib.suppress(AssertionError):
        eventually(lambda: read() == expected, 5)
    assert read() == expected


def keys_of(api, vhost, exchange):
    traffic = api.get("exchanges", vhost, exchange, "traffic")
    return [{key["routing_key"]: key["messages"] for key in traffic[kind]} for kind in ("routed_keys", "unroutable_keys")]


def add_user(cluster, vhost, read):
    name = f"user-{vhost}"
    cluster.api(1).put("users", name, body={"password": "secret", "tags": "management"})
    cluster.api(1).put("permissions", vhost, name, body={"configure": ".*", "write": ".*", "read": read})
    return name, cluster.api(1, name, "secret")


class Watch:
    def __init__(self, api, vhost, exchange):
        self.api, self.path, self.cursor, self.skipped = api, ("exchanges", vhost, exchange, "watch"), None, 0
        assert self.poll() == []

    def poll(self):
        page = self.api.post(*self.path, body={"cursor": self.cursor})
        assert page["unobserved_nodes"] == []
        self.cursor, self.skipped = page["cursor"], self.skipped + page["skipped"]
        return page["messages"]


def random_binding(rng, kind):
    if kind == "headers":
        return "", {"x-match": rng.choice(["all", "any"]), "colour": rng.choice(["red", "blue"]), "size": 1}
    return rng.choice({"topic": [*KEYS, "#", "a.*", "#.c"], "x-consistent-hash": ["1", "2"]}.get(kind, KEYS)), {}


@pytest.mark.parametrize("seed", range(3))
def test_counts_equal_the_explanations_on_random_topologies(cluster, vhost, channels, seed):
    rng, ch, expected = random.Random(seed), channels[0], Counter()
    exchanges, queues, bound = {f"x{n}": kind for n, kind in enumerate(TYPES)}, ["q0", "q1", "q2"], {}
    for queue in queues:
        ch.queue_declare(queue, durable=False)
    for name, kind in exchanges.items():
        ch.exchange_declare(name, kind, arguments={"alternate-exchange": rng.choice([*exchanges])} if rng.random() < 0.4 else {})

    for _ in range(3):
        # Later bindings take the slots of these, and some have their definitions.
        for name in rng.sample(sorted(bound), len(bound) // 3):
            (ch.queue_unbind if name[1] in queues else ch.exchange_unbind)(*bound.pop(name))
            del expected[name]
        while len(bound) < 24:
            source, destination = rng.choice([*exchanges]), rng.choice([*queues * 4, *exchanges])
            key, arguments = random_binding(rng, exchanges[source])
            (ch.queue_bind if destination in queues else ch.exchange_bind)(destination, source, key, arguments)
            bound[source, destination, key, json.dumps(arguments, sort_keys=True)] = destination, source, key, arguments
        for _ in range(20):
            exchange, key, copies = rng.choice([*exchanges]), rng.choice(KEYS), rng.choice([1, 2, 5])
            headers = {"colour": rng.choice(["red", "blue"]), "size": rng.choice([1, 2])}
            query = urlencode({"vhost": vhost, "exchange": exchange, "key": key, "header": [f"{name}={value}" for name, value in headers.items()]}, doseq=True)
            for step in cluster.api(1).request("GET", "routing", "explain", query=query)[1]["steps"]:
                expected.update({identity(step["exchange"], binding): copies for binding in step["bindings"] if binding["matched"]})
            send(rng.choice(channels), exchange, *[key] * copies, headers=headers)
        assert len(expected) > 5
        for node in cluster.all():
            await_equal(lambda node=node: counts(cluster.api(node), vhost), expected)


def test_every_source_of_messages_counts_once_per_binding(cluster, vhost, ch):
    api = cluster.api(3)
    ch.exchange_declare("dice", "x-random")
    ch.queue_bind("work", "dice", "one")
    ch.queue_bind("mail", "dice", "two")
    ch.queue_bind("work", "shop", "#.new")
    ch.queue_declare("brief", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "shop", "x-dead-letter-routing-key": "late.paid"})
    send(ch, "shop", "order.new", headers={"CC": ["order.copy", "order.new"]})
    send(ch, "", "brief")
    send(ch, "dice", *["k"] * 20)
    api.post("exchanges", vhost, "shop", "publish", body={"routing_key": "order.http", "properties": {}, "payload": "", "payload_encoding": "string"})
    with Client(cluster.amqp(1), vhost=vhost) as client:
        client.session().sender("/exchanges/shop/order.amqp10").send(Message(b"x"))

    def read():
        found = by_key(api, vhost)
        return {"dice": found.pop("one", 0) + found.pop("two", 0), **found}

    await_equal(read, {"dice": 20, "order.#": 3, "#.new": 1, "*.paid": 1, "": 1})
    assert "matched" not in api.get("bindings", vhost)[0]
    assert "order." not in cluster.nodes[1].metrics()


def test_show_lists_bindings_and_frequent_keys(cluster, vhost, channels, ch, ctl):
    send(ch, "shop", *["order.paid"] * 3, "ordr.new")
    send(channels[2], "shop", "order.paid", "order.new", headers={"BCC": ["hidden"]})
    await_equal(lambda: keys_of(cluster.api(1), vhost, "shop"), [{"order.paid": 4, "order.new": 1}, {"ordr.new": 1}])
    assert keys_of(cluster.api(1), vhost, "notices") == [{"order.paid": 4}, {}]
    shown = ctl("exchange", "show", "shop").stdout
    assert shown.index("order.#") < shown.index("order.paid") < shown.index("unroutable keys") < shown.index("ordr.new")
    bindings = json.loads(ctl("queue", "show", "work", "-o", "json").stdout)["bindings"]
    assert [(row["source"], row["matched"]) for row in bindings] == [("", None), ("shop", 5)]
    for selection, destinations in ((["--exchange", "shop"], ["work", "notices"]), (["--queue", "mail"], ["mail"] * 2), (["--exchange", "shop", "--queue", "mail"], [])):
        assert [row["destination"] for row in json.loads(ctl("binding", "list", *selection, "-o", "json").stdout)] == destinations
    assert "shpo" in ctl("binding", "list", "--exchange", "shpo", status=65).stderr

    send(ch, "shop", *(key for number in range(1000) for key in (f"order.{number}", "order.hot")))
    routed, _ = keys_of(cluster.api(1), vhost, "shop")
    assert len(routed) <= 2 * 64 and next(iter(routed.items())) == ("order.hot", 1000)
    ends = next(row["ends"] for row in cluster.api(1).get("topology", vhost)["exchanges"] if row["name"] == "shop")
    assert [(end["name"], end["matched"]) for end in ends] == [("work", 2005), ("notices", 4)]


def test_plan_is_checked_against_traffic(cluster, vhost, ch, ctl):
    ch.queue_bind("work", "amq.headers", "", {"a": 1})
    send(ch, "shop", "order.paid", "order.new", "order.new", "tax.paid")
    send(ch, "amq.headers", "", headers={"a": 1})
    file = cluster.api(1).get("definitions", vhost)
    file["bindings"] = [row | {"routing_key": "tax.*"} if row["routing_key"] == "order.#" else row for row in file["bindings"]]
    plan = ctl("definitions", "plan", "-", "--prune", stdin=json.dumps(file)).stdout
    for line in (
        "warning: binding shop -> work [order.#] is in use: it has matched 3 messages",
        "key 'order.new' to exchange 'shop' (2 messages) would reach no queue instead of 'work'",
        "key 'order.paid' to exchange 'shop' (1 message) would no longer reach 'work'",
        "key 'tax.paid' to exchange 'shop' (1 message) would also reach 'work'",
        "not judged: messages to exchange 'amq.headers' that are routed by headers",
    ):
        assert line in plan

    _, other = add_user(cluster, vhost, "^work$")
    plan = other.request("POST", "definitions", vhost, "plan", body=file, query="prune=true")[1]
    assert "is in use" in plan["warnings"][0] and "which you may not see" in plan["traffic"]["not_judged"][0]
    assert plan["traffic"]["rerouted_keys"] == [] and "order.new" not in json.dumps(plan)


def planned(cluster, vhost, ctl, edit):
    """Returns the plan for an export that `edit` has changed."""
    file = cluster.api(1).get("definitions", vhost)
    edit(file)
    return ctl("definitions", "plan", "-", "--prune", stdin=json.dumps(file)).stdout


def test_plan_routes_the_new_target_of_dead_letters(cluster, vhost, ch, ctl):
    settings = {"message-ttl": 0, "dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "old"}
    cluster.api(2).put("policies", vhost, "brief", body={"pattern": "^brief$", "apply-to": "queues", "definition": settings})
    ch.queue_declare("brief")
    ch.queue_bind("mail", "amq.direct", "old")
    send(ch, "", "brief")
    await_equal(lambda: keys_of(cluster.api(1), vhost, "amq.direct"), [{"old": 1}, {}])

    def plan(key, binding_key):
        def edit(file):
            file["policies"][0]["definition"] = {name: value for name, value in (settings | {"dead-letter-routing-key": key}).items() if value is not None}
            next(row for row in file["bindings"] if row["source"] == "amq.direct")["routing_key"] = binding_key

        return planned(cluster, vhost, ctl, edit)

    lost_key = "key 'old' to exchange 'amq.direct'"
    assert "warning: the dead letters of queue 'brief' would reach no queue instead of 'mail'" in plan("typo", "old")
    assert "not judged: the dead letters of queue 'brief'" in plan(None, "old")
    assert lost_key in plan("old", "new")
    renamed = plan("new", "new")
    assert lost_key not in renamed and "the dead letters of" not in renamed

    def retire(file):
        file["policies"] = []
        file["queues"] = [row for row in file["queues"] if row["name"] != "brief"]
        file["bindings"] = [row for row in file["bindings"] if row["source"] != "amq.direct"]

    retired = planned(cluster, vhost, ctl, retire)
    assert lost_key not in retired and "the dead letters of queue 'brief' would" not in retired
    ch.queue_declare("keyless", arguments={"x-dead-letter-exchange": "amq.direct"})
    beside_keyless = plan("new", "new")
    assert lost_key not in beside_keyless and "not judged: keys of dead letters to exchange 'amq.direct'" in beside_keyless
    send(ch, "amq.direct", "old")
    assert lost_key in plan("new", "new")


@pytest.mark.parametrize("key", ["k", "\ufffd"], ids=["listed key", "unlisted key"])
def test_plan_warns_of_a_removed_exchange_without_bindings(cluster, vhost, ch, ctl, key):
    ch.exchange_declare("nobody", "topic")
    send(ch, "nobody", key)
    await_equal(lambda: keys_of(cluster.api(1), vhost, "nobody"), [{}, {key: 1}])
    plan = planned(cluster, vhost, ctl, lambda file: file.update(exchanges=[row for row in file["exchanges"] if row["name"] != "nobody"]))
    assert "exchange 'nobody' is in use: it has recently received 1 message, and its publishers would get 404" in plan


def test_use_by_stream_clients_and_replays_is_unknown(cluster, vhost, channels, ctl):
    ch = channels[0]
    ch.queue_declare("log", arguments={"x-queue-type": "stream"})
    ch.queue_bind("log", "amq.direct", "eu")
    ch.exchange_declare("prices", "x-lvc")
    ch.queue_declare("q")
    ch.queue_bind("q", "prices", "gold")
    ch.queue_bind("q", "amq.direct", "idle")

    def unused():
        return [row["routing_key"] for row in json.loads(ctl("binding", "list", "--unused", "1s", "-o", "json").stdout)]

    assert eventually(unused, TIMEOUT_S) == ["idle"]
    assert "2 bindings with uncounted use" in ctl("binding", "list", "--unused", "1s").stderr
    listed = ctl("binding", "list", "-o", "json")
    rows = {row["routing_key"]: (row["matched"], row["uncounted"]) for row in json.loads(listed.stdout) if row["source"]}
    assert rows == {"eu": (None, "stream"), "gold": (None, "replay"), "idle": (0, None)}
    assert "omit stream clients" in listed.stderr and "omit the replays" in listed.stderr
    ends = next(row["ends"] for row in cluster.api(1).get("topology", vhost)["exchanges"] if row["name"] == "amq.direct")
    assert {end["name"]: end["matched"] for end in ends} == {"log": None, "q": 0}
    plan = planned(cluster, vhost, ctl, lambda file: file.update(bindings=[]))
    assert "not judged: whether stream clients use binding amq.direct -> log [eu], because" in plan
    ch.exchange_bind("amq.direct", "amq.topic", "front")
    (front,) = json.loads(ctl("binding", "list", "--exchange", "amq.topic", "-o", "json").stdout)
    assert (front["matched"], front["uncounted"]) == (None, "stream")


def test_recorded_tests_pass_with_an_export(cluster, vhost, ch, ctl):
    ch.exchange_declare("front", "direct", arguments={"alternate-exchange": "notices"})
    for options in ({"exclusive": True}, {"auto_delete": True}):
        queue = ch.queue_declare(f"sub-{next(iter(options))}", durable=False, **options).queue
        ch.queue_bind(queue, "shop", "#")
        ch.queue_bind(queue, "front", "live")
        send(ch, "", queue, "work")
    odd = 'order."é\x1b\u202e\\'
    send(ch, "shop", "order.paid", "typo", odd)
    send(ch, "front", "live")
    send(ch, "amq.headers", "")

    recorded = ctl("routing", "record", "-o", "json")
    tests = json.loads(recorded.stdout)["routing_tests"]
    expected = {"work": ["work"], "live": ["mail"], "order.paid": ["mail", "work"], "typo": [], odd: ["work"]}
    assert {test["routing_key"]: test["queues"] for test in tests} == expected
    assert "amq.headers" in recorded.stderr
    export = "".join(f"{name}: {json.dumps(value)}\n" for name, value in cluster.api(1).get("definitions", vhost).items())
    file = ctl("routing", "record").stdout + export
    assert "5 routing tests passed" in ctl("routing", "test", "-", stdin=file).stdout
    assert "no changes" in ctl("definitions", "plan", "-", stdin=file).stdout
    ctl("routing", "test", "-", stdin=file.replace('"order.#"', '"other.#"'), status=65)


def test_watch_shows_routes_and_changes_nothing(cluster, vhost, channels, ch):
    send(ch, "shop", "order.paid")
    version = cluster.api(1).get("routing", "digest")["digest"]
    outer, inner = Watch(cluster.api(1), vhost, "shop"), Watch(cluster.api(3), vhost, "notices")
    assert ch.routed("shop", "order.paid", b"parcel") and not channels[2].routed("shop", "typo", "é".encode() * 5000)
    paid, typo = sorted(outer.poll(), key=lambda message: message["routing_key"])
    assert (paid["payload"], paid["route"]["queues"]) == ("parcel", ["mail", "work"])
    assert sorted(binding["routing_key"] for binding in paid["route"]["bindings"]) == ["", "*.paid", "order.#"]
    assert [paid["publisher"][field] for field in ("user", "user_provided_name", "node")] == ["guest", "app2", "node2"]
    assert (typo["route"]["queue_count"], typo["payload"], typo["payload_bytes"]) == (0, "é" * 512, 10_000)
    assert [(message["exchange"], message["route"]["queues"]) for message in inner.poll()] == [("shop", ["mail"])]
    assert cluster.api(1).get("routing", "digest")["digest"] == version and outer.skipped == 0

    ch.queue_declare("brief", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "notices"})
    send(ch, "", "brief")
    assert [message["dead_letter_of"] for message in eventually(inner.poll, TIMEOUT_S)] == ["brief"]

    send(ch, "shop", *["order.new"] * 2000)
    shown = outer.poll()
    eventually(lambda: shown.extend(outer.poll()) or len(shown) + outer.skipped == 2000, TIMEOUT_S, "all messages are accounted for")
    assert 0 < len(shown) <= 100 and ch.exists("work").message_count == 2002
    with pytest.raises(ApiError, match="400"):
        cluster.api(1).post(*outer.path, body={"cursor": "?"})


def test_watch_command_prints_messages_of_an_inner_exchange(cluster, vhost, ch, ctl):
    command = [WARRENCTL, "--url", f"http://{HOST}:{cluster.nodes[0].http}", "exchange", "watch", "notices", "--vhost", vhost, "--count", "1", "--duration", "60"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert "waiting for messages" in process.stderr.readline()
        send(ch, "shop", "order.paid")
        line, _ = process.communicate(timeout=TIMEOUT_S)
    assert line == 'routed exchange="shop" routing_key="order.paid" sender="app2 (guest)" bindings=["notices -> mail []"] queues=["mail"] payload="parcel"\n'
    assert "no exchange 'shpo'" in ctl("exchange", "watch", "shpo", status=65).stderr
    assert "also gets messages from 'shop'" in ctl("trace", "--exchange", "notices", "--duration", "0.1").stderr
    assert "no exchange 'shpo'" in ctl("trace", "--exchange", "shpo", status=65).stderr


def test_watch_shows_a_direct_reply_without_its_address(cluster, vhost, channels, ch):
    pseudo_queue = "amq.rabbitmq.reply-to"
    ch.consume(pseudo_queue, no_ack=True)
    send(ch, "", "work", properties={"reply_to": pseudo_queue})
    (request,) = cluster.api(1).post("queues", vhost, "work", "get", body={"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"})
    address, watch = request["properties"]["reply_to"], Watch(cluster.api(1), vhost, "amq.default")
    send(channels[2], "", address, address)
    send(channels[2], "", "work", headers={"CC": [address]})
    shown = watch.poll()
    assert [(message["routing_key"], message["route"]["queues"]) for message in shown] == [(pseudo_queue, [pseudo_queue])] * 2 + [("work", ["work", pseudo_queue])]
    assert address not in json.dumps(shown)


def test_watch_says_why_messages_are_missing(cluster, vhost, ctl):
    events = warrenctl(cluster.nodes[0], "exchange", "watch", "amq.rabbitmq.event", "--duration", "0.1")
    assert "only while it has a binding" in events.stderr
    assert "the firehose is on" in ctl("exchange", "watch", "amq.rabbitmq.trace", "--duration", "0.1").stderr


def test_keys_and_bodies_need_the_permission_to_bind(cluster, vhost, ch):
    name, user = add_user(cluster, vhost, "^(shop|amq.default)$")
    admin, watch = Watch(cluster.api(1), vhost, "shop"), Watch(user, vhost, "shop")
    send(ch, "shop", "order.new", "order.paid", "ordr.typo")
    send(ch, "shop", "order.new", headers={"BCC": ["blind.paid"], "a": 1})
    plain, _, _, blind = watch.poll()
    assert (plain["publisher"], plain["route"]["queues"]) == (None, ["work"])
    assert (blind["properties"]["headers"], blind["route"]) == ({"a": 1}, None)
    assert admin.poll()[3]["properties"]["headers"]["BCC"] == ["blind.paid"]
    assert "ordr.typo" in json.dumps(user.get("doctor"))

    cluster.api(1).put("topic-permissions", vhost, name, body={"exchange": "shop", "write": ".*", "read": "^order"})
    for exchange in ("shop", "notices", "amq.default"):
        with pytest.raises(ApiError, match="401"):
            user.post("exchanges", vhost, exchange, "watch", body={"cursor": watch.cursor})
        assert keys_of(user, vhost, exchange) == [{}, {}]
    assert user.get("routing", "record", vhost)["routing_tests"] == [] and by_key(user, vhost)["order.#"] == 3
    findings = json.dumps(user.get("doctor"))
    assert "unroutable-messages" in findings and "ordr.typo" not in findings

    def audited():
        records = map(json.loads, cluster.nodes[0].read_log("audit.log").splitlines())
        return [(record["action"], record["outcome"]) for record in records if record.get("user") == name]

    await_equal(audited, [("exchange.watch", "started"), *[("POST", "refused")] * 3])


def test_explanations_name_the_cause(cluster, vhost, channels, ch, ctl):
    ch.queue_declare("invoices", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    ch.queue_bind("invoices", "notices")
    ch.queue_bind("work", "amq.direct", "order.*")
    ch.queue_bind("work", "amq.headers", "", {"x-tenant": "globex"})
    assert "full" not in ctl("routing", "explain", "notices", "").stdout
    send(ch, "notices", "")
    assert "Queue 'invoices' is full (max-length 1)" in ctl("routing", "explain", "notices", "").stdout
    assert "queue 'invoices' is full" in ctl("message", "publish", "--exchange", "notices", "--payload", "x", status=69).stderr
    ch.queue_declare("scans", arguments={"x-max-length-bytes": 10, "x-overflow": "reject-publish"})
    send(ch, "", "scans")
    explained = ctl("routing", "explain", "amq.default", "scans").stdout
    assert "Queue 'scans' has room for 4 bytes" in explained and "full" not in explained
    assert "only a topic exchange has wildcards" in ctl("routing", "explain", "amq.direct", "order.new").stdout
    assert "'x-tenant' is ignored unless x-match is all-with-x" in ctl("routing", "explain", "amq.headers", "", "--header", "x-tenant=acme").stdout

    def missing():
        findings = cluster.api(1).get("doctor")["findings"]
        return [finding["summary"] for finding in findings if (finding["check"], finding.get("vhost")) == ("exchange-missing", vhost)]

    channels[2].publish("shpo", "k")
    channels[2].expect_close(404)
    assert ["'shpo'" in summary and "connection 'app3'" in summary for summary in missing()] == [True]
    ch.exchange_declare("shpo")
    assert missing() == []
    with Client(cluster.amqp(1), vhost=vhost) as client, pytest.raises(Detached, match="not-found"):
        client.session().sender("/exchanges/absent/k")
    assert ["'absent'" in summary and "user 'guest' on connection" in summary for summary in missing()] == [True]
    ch.consume("work")
    assert "app2" in ctl("consumer", "list").stdout and "app2" in ctl("channel", "list").stdout


def test_unknown_is_not_unused(cluster, vhost, ctl):
    """Restarts a node, and therefore follows the tests that compare counts."""

    def unused(period):
        result = ctl("binding", "list", "--unused", period, "-o", "json")
        return [row["routing_key"] for row in json.loads(result.stdout)], result.stderr

    ctl("queue", "declare", "q")
    for key in ("used", "idle"):
        ctl("binding", "declare", "amq.direct", "q", "--key", key)
    eventually(lambda: unused("2s") == (["idle", "used"], ""), TIMEOUT_S)
    with Connection(cluster.amqp(3), vhost=vhost) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_bind("q", "amq.direct", "new")
        send(channel, "amq.direct", "used")
    rows = cluster.api(1).request("GET", "bindings", vhost, query="traffic=true")[1]
    periods = {row["routing_key"]: row["unused_seconds"] for row in rows}
    assert periods["q"] is None and max(periods["new"], periods["used"]) < periods["idle"]

    cluster.kill(3)
    listed, note = eventually(lambda: unused("1s"), TIMEOUT_S)
    assert listed == [] and "3 bindings have matched nothing, but node3 cannot be observed" in note
    assert "the counts are incomplete: node3 cannot be observed" in ctl("queue", "show", "q").stdout
    cluster.start(3)
    eventually(lambda: "since node3 began to count" in unused("1h")[1], TIMEOUT_S)
    assert unused("1h")[0] == []
    for command in (["binding", "list"], ["queue", "show", "q"], ["exchange", "show", "amq.direct"]):
        result = ctl(*command)
        assert "since node3 began to count" in result.stdout + result.stderr


@pytest.mark.suite("scenarios")
def test_peer_at_its_watch_limit_is_named(cluster, vhost):
    """A restart ends the watches of one node, while the others keep theirs."""
    names = [f"x{number}" for number in range(9)]
    for name in names:
        cluster.api(1).put("exchanges", vhost, name, body={"type": "fanout"})

    def notes():
        """The watches end after ten seconds, so a slow restart needs another attempt."""
        for name in names[:8]:
            cluster.api(1).post("exchanges", vhost, name, "watch")
        cluster.kill(3)
        cluster.start(3)
        cluster.settle()
        page = cluster.api(3).post("exchanges", vhost, names[8], "watch")
        if page["notes"] and not page["unobserved_nodes"]:
            return page["notes"]
        # This attempt has started a ninth watch, which must end first.
        eventually(lambda: all(cluster.api(1).post("exchanges", vhost, name, "watch") for name in names[:8]), TIMEOUT_S)
        return None

    assert "watches too many other exchanges" in eventually(notes, TIMEOUT_S)[0]
