"""`warrenctl migrate`, as the manual's migration page describes it.

The standard suite migrates from a second Warren, whose API is RabbitMQ's. The full tier migrates a real RabbitMQ.
"""

import contextlib
import itertools
import threading
from urllib.parse import quote

import pytest

from amqp import Closed, Connection, Deadline
from launcher import Cluster
from links import Site, rich_message
from migration import PASSWORD, USER, await_step, from_source, progress
from programs import warrenctl
from rabbitmq import own_rabbitmq
from replicated import bodies, fill
from targets import HOST, eventually

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
ODD = "a.b (é)|*"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]


def names(api, kind):
    return sorted(row["name"] for row in api.get(kind))


def prepare(source):
    source.put("vhosts", "shop")
    source.put("users", USER, body={"password": PASSWORD, "tags": "administrator"})
    for vhost in ("/", "shop"):
        source.put("permissions", vhost, USER, body=EVERYTHING)
    source.put("policies", "shop", "bounded", body={"pattern": "^orders", "apply-to": "all", "priority": 3, "definition": {"max-length": 1_000_000}})


@pytest.fixture
def brokers(tmp_path):
    with Cluster(tmp_path / "old", 1) as old, Cluster(tmp_path / "new", 1) as new:
        prepare(old.api(1))
        yield old, new


def test_consumers_then_publishers_move_and_no_link_remains(brokers):
    old, new = brokers
    source, api, node = old.api(1), new.api(1), new.nodes[0]
    # The import must not replace the login that warrenctl uses.
    api.put("users", "guest", body={"password": "guest", "tags": "administrator,kept"})
    with Connection(old.amqp(1), vhost="shop", timeout=60) as client, contextlib.ExitStack() as stack:
        before = client.channel()
        before.confirm_select()
        before.exchange_declare("ring", "x-consistent-hash")
        before.queue_declare("", durable=False, exclusive=True)
        for queue in ("orders", ODD):
            before.queue_declare(queue)
        fill(before, ODD, 1, 20)
        tag = before.consume("orders", no_ack=True)

        report = from_source(node, source, "migrate", "start", "--dry-run")
        for expected in ("2 queues with 20 messages", "1 temporary queue", "exchange 'ring'", "user 'guest' keeps"):
            assert expected in report
        assert names(api, "vhosts") == ["/"] and api.get("parameters") == []
        await_step(node, source, "run `warrenctl migrate start`")

        assert "linked 2 queues" in from_source(node, source, "migrate", "start")
        linked = api.get("definitions")
        from_source(node, source, "migrate", "start")
        assert api.get("definitions") == linked
        assert api.get("users", "guest")["tags"] == ["administrator", "kept"]
        assert api.get("queues", "shop", "orders")["effective_policy_definition"]["max-length"] == 1_000_000
        await_step(node, source, "move the consumers of queue 'orders'")
        assert "skip: has consumers" in from_source(node, source, "migrate", "drain", "--queue", "orders")
        assert api.get("shovels") == []

        after = stack.enter_context(Connection(new.amqp(1), vhost="shop", timeout=60)).channel()
        after.queue_declare("orders-of-a-moved-client")
        after.consume("orders", no_ack=True)
        before.cancel(tag)
        fill(before, "orders", 1, 10)
        assert [message.body for message in after.deliveries(10, 60)] == bodies(1, 10)
        assert sorted(link["queue"] for link in api.get("federation-links")) == [ODD, "orders"]
        assert await_step(node, source, "run `warrenctl migrate drain`")["queues"][ODD]["remaining"] == 20
        assert "links were kept" in from_source(node, source, "migrate", "finish", status=69)

        from_source(node, source, "migrate", "drain", "--dry-run")
        assert api.get("shovels") == []
        from_source(node, source, "migrate", "drain")
        from_source(node, source, "migrate", "start")
        assert {row["link"] for row in progress(node, source)["queues"].values()} == {"shovel"}
        fill(before, ODD, 21, 30)
        assert await_step(node, source, "move the publishers")["clients"] == [{"user": "guest", "host": HOST, "connections": 1}]
        assert "links were kept" in from_source(node, source, "migrate", "finish", status=69)

    from_source(node, source, "migrate", "finish", "--timeout", "60", "--settle", "1")
    assert (api.get("parameters"), names(api, "policies")) == ([], ["bounded"])
    assert api.get("queues", "shop", "orders")["policy"] == "bounded"
    with Connection(new.amqp(1), vhost="shop", user=USER, password=PASSWORD, timeout=60) as connection:
        assert connection.channel().bodies(ODD) == bodies(1, 30)


def test_mistakes_are_refused_or_shown_and_unlink_leaves_other_vhosts(brokers):
    old, new = brokers
    source, api, node = old.api(1), new.api(1), new.nodes[0]
    for vhost in ("/", "shop"):
        source.put("queues", vhost, f"in {vhost}", body={"durable": True})
    source.post("exchanges", "shop", "amq.default", "publish", body={"routing_key": "in shop", "payload": "x", "payload_encoding": "string", "properties": {}})
    source.put("users", "watcher", body={"password": PASSWORD, "tags": "monitoring"})
    source.put("users", "outsider", body={"password": PASSWORD, "tags": "administrator"})
    for user in ("nobody", "watcher"):
        assert "set --from-user" in from_source(node, source, "migrate", "status", user=user, status=77)
    assert "rabbitmqctl set_permissions -p shop outsider" in from_source(node, source, "migrate", "start", "-p", "shop", user="outsider", status=77)
    assert "returned 404" in from_source(node, source, "migrate", "status", "-p", "typo", status=65)
    assert "the same cluster" in from_source(old.nodes[0], source, "migrate", "start", status=64)
    assert "must not contain a login" in from_source(node, source, "migrate", "status", "--from", f"http://{USER}:p%40ss@{HOST}:{source.port}", status=64)
    assert names(api, "vhosts") == ["/"]

    # The management port does not speak AMQP.
    from_source(node, source, "migrate", "start", "-p", "shop")
    assert names(api, "queues") == ["in shop"]
    from_source(node, source, "migrate", "drain", "-p", "shop", "--from-amqp", f"amqp://{HOST}:{source.port}")
    from_source(node, source, "migrate", "start", "-p", "/")
    assert "--all-vhosts" in from_source(node, source, "migrate", "start", status=64)
    await_step(node, source, "repair the link of queue 'in shop'")
    assert "cannot be drained" in from_source(node, source, "migrate", "drain", "--queue", "typo", status=65)

    old.kill(1)
    assert "check --from" in from_source(node, source, "migrate", "finish", status=69)
    from_source(node, source, "migrate", "unlink", status=64)
    from_source(node, source, "migrate", "unlink", "-p", "shop", "--yes")
    assert {row["vhost"] for row in api.get("parameters")} == {"/"}
    from_source(node, source, "migrate", "unlink", "--yes")
    assert (api.get("parameters"), names(api, "policies")) == ([], ["bounded"])


def test_unlink_keeps_a_link_that_holds_the_only_copy_of_messages(brokers):
    old, new = brokers
    source, api, node = old.api(1), new.api(1), new.nodes[0]
    with Connection(old.amqp(1), timeout=60) as client:
        before = client.channel()
        before.confirm_select()
        before.queue_declare("q", arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
        fill(before, "q", 1, 5)
    from_source(node, source, "migrate", "start")
    with Connection(new.amqp(1), timeout=60) as client:
        after = client.channel()
        after.confirm_select()
        fill(after, "q", 6, 10)
    from_source(node, source, "migrate", "drain")
    await_step(node, source, "it is full")
    old.kill(1)
    eventually(lambda: api.get("shovels")[0]["state"] == "terminated", 60, "the link has lost its source")
    assert "queue 'q' in vhost '/' holds messages" in from_source(node, source, "migrate", "unlink", "--yes", status=69)
    api.delete("queues", "/", "q")
    assert "queue 'q' in vhost '/' holds messages" in from_source(node, source, "migrate", "unlink", "--yes", status=69)
    old.start_process(1)
    eventually(lambda: source.get("queues", "/", "q"), 60, "the source is back")
    assert "queue 'q' in vhost '/' holds messages" in from_source(node, source, "migrate", "drain", status=69)
    assert api.get("shovels")[0]["pending"] > 0
    from_source(node, source, "migrate", "unlink", "--yes", "--force")
    assert api.get("shovels") == []
    eventually(lambda: "link stopped with messages" in node.log, 60, "the node logs the discarded messages")


def test_later_steps_remember_the_options_and_policymakers_see_no_password(brokers):
    old, new = brokers
    source, api, node = Site(old.api(1), old.amqp(1)[1], "shop"), new.api(1), new.nodes[0]
    source.api.put("queues", "/", "not migrated", body={"durable": True})
    for queue in ("plain", ODD):
        source.channel.queue_declare(queue)
    source.channel.queue_bind(ODD, "amq.direct", "k")
    assert "not a valid pattern" in from_source(node, source.api, "migrate", "start", "--amqp10", "(", status=64)
    address = f"amqp://{HOST}:{source.port}?heartbeat=7"
    report = from_source(node, source.api, "migrate", "start", "-p", "shop", "--amqp10", "^a", "--from-amqp", address)
    assert "'plain' in vhost 'shop': linked over AMQP 0-9-1" in report and f"'{ODD}' in vhost 'shop': linked over AMQP 1.0" in report
    receiver = Site(api, node.amqp, "shop").open_session().receiver(f"/queues/{quote(ODD)}", credit=5, settled=True)

    def check_message_crosses():
        source.send("/exchanges/amq.direct/k", [rich_message(b"m")])
        delivery = receiver.receive()
        assert (delivery.bare, delivery.message.annotations["x-routing-key"]) == (rich_message(b"m").bare(), "k")

    check_message_crosses()
    assert "3 queues" in warrenctl(node, "migrate", "start", "--all-vhosts", "--dry-run").stdout
    assert "linked 2 queues" in warrenctl(node, "migrate", "start").stderr
    warrenctl(node, "migrate", "drain", "--queue", ODD)
    name = f"warren-migration:{ODD}"
    value = api.get("parameters", "shovel", "shop", name)["value"]
    assert value["src-protocol"] == "amqp10" and value["src-uri"].endswith("?heartbeat=7")
    check_message_crosses()

    api.put("users", "maker", body={"password": "p", "tags": "policymaker"})
    api.put("permissions", "shop", "maker", body=EVERYTHING)
    for path in [("parameters",), ("parameters", "federation-upstream", "shop", "warren-migration"), ("shovels", "vhost", "shop", name)]:
        assert "p%40ss" in str(api.get(*path)) and "p%40ss" not in str(new.api(1, "maker", "p").get(*path))
    for connection in source.connections:
        connection.close()
    warrenctl(node, "migrate", "finish", "--timeout", "20", "--settle", "0.1")
    assert api.get("parameters") == []
    assert "set --from" in warrenctl(node, "migrate", "status", status=64).stderr


class Application(threading.Thread):
    """A client that reconnects to the next of its addresses after a failure, and can be moved to others."""

    def __init__(self, addresses):
        super().__init__(daemon=True)
        self.addresses, self.seen = addresses, set()
        self.start()

    def run(self):
        for attempt in itertools.count():
            if not (addresses := self.addresses):
                return
            with contextlib.suppress(Closed, OSError), Connection(addresses[attempt % len(addresses)], vhost="shop", timeout=60) as connection:
                self.work(connection.channel(), lambda addresses=addresses: self.addresses is addresses)

    def stop(self):
        self.addresses = None
        self.join(90)
        assert not self.is_alive()

    def await_more(self, count):
        target = len(self.seen) + count
        eventually(lambda: len(self.seen) >= target, 120, f"{type(self).__name__} has seen {count} more messages")


class Publisher(Application):
    numbers = itertools.count()

    def work(self, channel, is_current):
        channel.confirm_select()
        while is_current():
            body = b"%d" % next(self.numbers)
            number = channel.publish("events", "order.new", body, properties={"delivery_mode": 2, "user_id": "guest"})
            if channel.confirms([number], 60) == {number: "ack"}:
                self.seen.add(body)
            channel.connection.pump_for(0.02)


class Consumer(Application):
    def work(self, channel, is_current):
        channel.qos(10)
        channel.consume("orders")
        while is_current():
            with contextlib.suppress(Deadline):
                [message] = channel.deliveries(1, 0.2)
                self.seen.add(message.body)
                channel.ack(message.delivery_tag)


@pytest.mark.suite("rabbitmq")
@pytest.mark.alone
@pytest.mark.timeout(900)
def test_live_rabbitmq_is_migrated_without_loss_while_a_node_is_killed(tmp_path):
    (tmp_path / "rabbitmq").mkdir()
    with own_rabbitmq("4.2.5", tmp_path / "rabbitmq") as rabbit, Cluster(tmp_path / "warren") as cluster, contextlib.ExitStack() as stack:
        source, old, new = rabbit.api, [(HOST, rabbit.amqp)], [cluster.amqp(number) for number in cluster.all()]
        prepare(source)
        source.put("exchanges", "shop", "events", body={"type": "topic", "durable": True})
        for queue, kind in [("orders", "quorum"), ("archive", "classic")]:
            source.put("queues", "shop", queue, body={"durable": True, "arguments": {"x-queue-type": kind}})
            source.post("bindings", "shop", "e", "events", "q", queue, body={"routing_key": "order.#"})
        source.put("queues", "shop", "journal", body={"durable": True, "arguments": {"x-queue-type": "stream"}})
        publisher, consumer = Publisher(old), Consumer(old)
        stack.callback(publisher.stop)
        stack.callback(consumer.stop)
        consumer.await_more(50)

        def kill_and_restart(number, resume):
            cluster.kill(number)
            consumer.await_more(100)
            from_source(cluster.nodes[number % 3], source, "migrate", resume)
            cluster.start(number)

        node = cluster.nodes[0]
        assert "stream 'journal'" in from_source(node, source, "migrate", "start", "--yes")
        await_step(node, source, "move the consumers of queue 'orders'")
        consumer.addresses = new
        await_step(node, source, "run `warrenctl migrate drain`")
        consumer.await_more(100)
        [link] = [link for link in cluster.api(1).get("federation-links") if link["queue"] == "orders"]
        assert link["status"] == "running", link
        kill_and_restart(cluster.number_of(link["node"]), "start")

        from_source(node, source, "migrate", "drain")
        await_step(node, source, "move the publishers")
        assert "links were kept" in from_source(node, source, "migrate", "finish", status=69)
        [shovel] = [shovel for shovel in cluster.api(1).get("shovels") if shovel["src_queue"] == "archive"]
        kill_and_restart(cluster.number_of(shovel["node"]), "drain")

        publisher.addresses = new
        from_source(node, source, "migrate", "finish", "--timeout", "120")
        publisher.await_more(50)
        publisher.stop()
        eventually(lambda: publisher.seen <= consumer.seen, 60, "every confirmed message was consumed")
        with Connection(cluster.amqp(1), vhost="shop", timeout=60) as connection:
            channel = connection.channel()
            count = channel.exists("archive").message_count
            channel.consume("archive", no_ack=True)
            assert publisher.seen - {message.body for message in channel.deliveries(count)} == set()
        assert (cluster.api(1).get("parameters"), names(cluster.api(1), "policies")) == ([], ["bounded"])
        eventually(lambda: source.get("connections") == [], 30, "the links have disconnected")
