"""Changed permissions apply to the running consumers of every protocol, and an ended session stays ended."""

import contextlib
import secrets
import time

import pytest

from amqp import ChannelClosed, Connection
from amqp10_client import Client as Amqp10Client
from identity import WebService, http_backend, with_token
from launcher import Node, listen, logged
from mqtt_client import Client as MqttClient
from stomp_client import Client as StompClient
from stomp_client import Refused
from stream_client import METADATA_UPDATE, OK, StreamClient, data_section
from targets import HOST, ApiError, eventually

EVERYTHING = dict.fromkeys(("configure", "write", "read"), ".*")
TIMEOUT_S = 30


class Service(WebService):
    """Knows the user `remote`, and grants everything except the names and keys in `denied`. It fails at the key `broken`."""

    def __init__(self):
        super().__init__(self.answer)
        self.denied = set()

    def answer(self, _, asked):
        if asked.get("routing_key") == "broken":
            return 500, ""
        return "allow" if asked["username"] == "remote" and not self.denied & {asked.get("name"), asked.get("routing_key")} else "deny"


@pytest.fixture(scope="module")
def service():
    with Service() as service:
        yield service


@pytest.fixture(scope="module")
def node(tmp_path_factory, service):
    node = Node(tmp_path_factory.mktemp("revocation"), {"auth.backends": ["internal", "http"], "auth.cache_s": 0} | http_backend(service), protocols=True)
    node.stream = listen(node, "stream.listen")
    with node:
        yield node


class Tenant(contextlib.ExitStack):
    """A virtual host, and a user with the same name and password. `admin` is a channel of `guest`."""

    def __init__(self, node):
        super().__init__()
        self.node, self.api, self.name = node, node.api(), f"t-{secrets.token_hex(4)}"
        self.api.put("vhosts", self.name)
        self.callback(self.api.delete, "vhosts", self.name)
        self.set_password(self.name)
        self.permit()
        self.admin = self.amqp("guest").channel()
        self.admin.confirm_select()
        self.admin.queue_declare("q", arguments={"x-queue-type": "quorum"})
        self.login = {"user": self.name, "password": self.name, "vhost": self.name}

    def set_password(self, password, tags="management"):
        self.api.put("users", self.name, body={"password": password, "tags": tags})

    def permit(self, **patterns):
        self.api.put("permissions", self.name, self.name, body=EVERYTHING | patterns)

    def permit_topics(self, read):
        self.api.put("topic-permissions", self.name, self.name, body={"exchange": "amq.topic", "write": ".*", "read": read})

    def revoke(self):
        self.api.delete("permissions", self.name, self.name)

    def amqp(self, user=None):
        connection = Connection((HOST, self.node.amqp), user=user or self.name, password=user or self.name, vhost=self.name)
        self.callback(connection.drop)
        return connection

    def amqp10(self):
        return self.enter_context(Amqp10Client((HOST, self.node.amqp), **self.login))

    def stomp(self):
        return self.enter_context(StompClient(self.node.stomp)).connect({"host": self.name, "login": self.name, "passcode": self.name})

    def mqtt(self, **options):
        client = MqttClient(self.node.mqtt, f"{self.name}:{self.name}", "device", password=self.name, **options)
        self.callback(client.drop)
        return client

    def stream(self, **login):
        client = StreamClient((HOST, self.node.stream), **self.login | login)
        self.callback(client.drop)
        return client

    def await_ready(self, count):
        eventually(lambda: self.admin.exists("q").message_count == count, TIMEOUT_S, "the messages are ready")


@pytest.fixture
def tenant(node):
    with Tenant(node) as tenant:
        yield tenant


def test_lost_vhost_closes_connections_and_requeues_their_messages(tenant):
    amqp, amqp10, stomp, mqtt, stream = tenant.amqp(), tenant.amqp10(), tenant.stomp(), tenant.mqtt(), tenant.stream()
    for _ in range(3):
        assert tenant.admin.routed("", "q")
    assert amqp.channel().get("q", no_ack=False) and amqp10.session().receiver("/queues/q", credit=1).receive()
    assert stomp.subscribe("/amq/queue/q", {"ack": "client"}).take(1)
    tenant.revoke()
    amqp.expect_close(320)
    assert "access to vhost" in str(amqp10.wait_closed())
    with pytest.raises(Refused, match="access to vhost"):
        stomp.expect("ERROR")
    assert mqtt.end_code() is not None
    stream.wait_for_end()
    tenant.await_ready(3)


def test_lost_read_permission_ends_only_the_consumers_of_that_queue(tenant):
    tenant.admin.queue_declare("open")
    tenant.admin.queue_bind("open", "amq.topic", "#")
    for _ in range(2):
        assert tenant.admin.routed("", "q")
    session, stream = tenant.amqp10().session(), tenant.stream()
    barred, kept = session.receiver("/queues/q", credit=1), session.receiver("/queues/open", credit=1)
    assert barred.receive()
    stomp = tenant.stomp().subscribe("/amq/queue/q", {"ack": "client"})
    assert stomp.take(1)
    assert [stream.create("s"), stream.subscribe("s")] == [OK, OK]
    tenant.permit(read="^open$")
    assert barred.wait_detached().condition == "amqp:unauthorized-access"
    with pytest.raises(Refused, match="access to queue 'q'"):
        stomp.expect("ERROR")
    stream.wait(METADATA_UPDATE)
    assert tenant.admin.routed("amq.topic", "k", b"kept") and kept.receive().body == b"kept"
    session.client.close()
    tenant.await_ready(2)


def test_lost_write_permission_ends_a_stream_publisher(tenant):
    stream = tenant.stream()
    assert [stream.create("s"), stream.declare_publisher("s")] == [OK, OK]
    stream.publish([data_section(b"m")])
    tenant.permit(write="^$")
    stream.wait(METADATA_UPDATE)
    assert stream.subscribe("s") == OK


@pytest.mark.parametrize("narrow", [lambda tenant: tenant.permit_topics("^other"), lambda tenant: tenant.permit(read="^(?!amq.topic)")], ids=["topic", "exchange"])
def test_subscription_ends_when_its_binding_is_forbidden(tenant, narrow):
    amqp, amqp10, stomp, mqtt = tenant.amqp(), tenant.amqp10(), tenant.stomp(), tenant.mqtt(expiry=60)
    channel = amqp.channel()
    channel.queue_declare("own", exclusive=True, durable=False)
    channel.queue_bind("own", "amq.topic", "news.#")
    channel.consume("own", "own")
    receiver = amqp10.session().receiver("/topic/news.#", credit=10)
    stomp.subscribe("/topic/news.#")
    assert mqtt.subscribe("news/a", "$share/g/news/b") == [1, 1]
    tenant.permit_topics("^news")
    tenant.permit(configure="^$", write="^$")
    assert tenant.admin.routed("amq.topic", "news.a")
    assert channel.deliveries(1) and receiver.receive() and stomp.take(1) and mqtt.receive()
    narrow(tenant)
    amqp.expect_close(320)
    assert receiver.wait_detached().condition == "amqp:unauthorized-access"
    with pytest.raises(Refused, match="amq.topic"):
        stomp.expect("ERROR")
    assert mqtt.end_code() is not None


@pytest.mark.parametrize("is_bound", [False, True])
def test_consumer_of_a_named_queue_ends_when_its_own_binding_is_forbidden(tenant, is_bound):
    if is_bound:
        tenant.admin.queue_bind("q", "amq.topic", "news.#")
    channel = tenant.amqp().channel()
    channel.queue_bind("q", "amq.topic", "news.#")
    channel.consume("q", "barred")
    tenant.permit_topics("^other")
    assert channel.wait("basic.cancel").consumer_tag == "barred"
    assert tenant.admin.routed("amq.topic", "news.a")
    tenant.await_ready(1)


@pytest.mark.parametrize("way", ["amqp", "http", "apply", "exchange"])
def test_forbidden_binding_of_an_earlier_connection_bars_only_its_user(node, tenant, way):
    api, setup = node.api(tenant.name, tenant.name), tenant.amqp()
    if way == "amqp":
        setup.channel().queue_bind("q", "amq.topic", "news.#")
    elif way == "http":
        api.post("bindings", tenant.name, "e", "amq.topic", "q", "q", body={"routing_key": "news.#"})
    elif way == "apply":
        tenant.set_password(tenant.name, "policymaker")
        binding = {"source": "amq.topic", "destination": "q", "destination_type": "queue", "routing_key": "news.#"}
        api.post("definitions", tenant.name, "apply", body={"bindings": [binding]})
    else:
        tenant.admin.queue_bind("q", "amq.fanout", "")
        setup.channel().exchange_bind("amq.fanout", "amq.topic", "news.#")
    setup.drop()
    running = tenant.amqp().channel()
    running.consume("q", "barred")
    tenant.permit_topics("^other")
    assert running.wait("basic.cancel").consumer_tag == "barred"
    assert tenant.admin.routed("amq.topic", "news.a", b"secret")

    for read in (lambda: running.consume("q"), lambda: tenant.amqp().channel().get("q")):
        with pytest.raises(ChannelClosed, match=f"key 'news.#' bars queue 'q' for user '{tenant.name}'"):
            read()
    with pytest.raises(ApiError, match="HTTP 401.*news.#"):
        api.post("queues", tenant.name, "q", "get", body={"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})
    assert tenant.admin.bodies("q") == [b"secret"]

    if way == "exchange":
        tenant.admin.exchange_unbind("amq.fanout", "amq.topic", "news.#")
    else:
        tenant.admin.queue_unbind("q", "amq.topic", "news.#")
    tenant.admin.queue_bind("q", "amq.topic", "news.#")
    assert tenant.admin.routed("amq.topic", "news.a", b"granted")
    assert tenant.amqp().channel().bodies("q") == [b"granted"]


def forbid_binding_to(tenant, kind, name):
    """Leaves the user with a forbidden binding of `news.#` to a queue or an exchange."""
    tenant.node.api(tenant.name, tenant.name).post("bindings", tenant.name, "e", "amq.topic", kind, name, body={"routing_key": "news.#"})
    tenant.permit_topics("^other")


@pytest.mark.parametrize("is_running", [False, True], ids=["before", "while-consuming"])
@pytest.mark.parametrize("route", ["binding", "alternate", "alternate-policy", "dead-letter", "dead-letter-key", "dead-letter-policy"])
def test_forbidden_binding_bars_the_queues_behind_every_route(tenant, route, is_running):
    admin, is_dead_letter = tenant.admin, route.startswith("dead-letter")
    admin.queue_bind("q", "amq.fanout", "")
    arguments = {
        "alternate": {"alternate-exchange": "last"},
        "dead-letter": {"x-dead-letter-exchange": "last"},
        "dead-letter-key": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "middle"},
    }.get(route, {})
    admin.exchange_declare("last", "fanout")
    if is_dead_letter:
        admin.queue_declare("first", arguments=arguments | {"x-message-ttl": 0})
    else:
        admin.exchange_declare("first", "direct" if route.startswith("alternate") else "fanout", arguments=arguments)
    forbid_binding_to(tenant, "q" if is_dead_letter else "e", "first")
    if route.endswith("policy"):
        admin.queue_bind("q", "last", "")
    running = tenant.amqp().channel()
    if is_running:
        running.consume("q", "barred")

    if route.endswith("policy"):
        key = "dead-letter-exchange" if is_dead_letter else "alternate-exchange"
        tenant.api.put("policies", tenant.name, "p", body={"pattern": "^first$", "definition": {key: "last"}})
    elif route == "dead-letter-key":
        admin.queue_declare("middle", arguments={"x-dead-letter-exchange": "amq.fanout", "x-message-ttl": 0})
    else:
        admin.queue_bind("q", "first" if route == "binding" else "last", "")
    if is_running:
        assert running.wait("basic.cancel").consumer_tag == "barred"
    assert admin.routed("amq.topic", "news.a", b"secret")
    tenant.await_ready(1)
    with pytest.raises(ChannelClosed, match="key 'news.#' bars queue 'q'"):
        running.get("q")


def test_dead_letter_key_bars_only_the_queues_that_it_selects(tenant):
    tenant.admin.queue_declare("first", arguments={"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": "dead"})
    tenant.admin.queue_declare("other")
    tenant.admin.queue_bind("q", "amq.direct", "dead")
    tenant.admin.queue_bind("other", "amq.direct", "other")
    forbid_binding_to(tenant, "q", "first")
    assert tenant.admin.routed("amq.direct", "other", b"granted")
    assert tenant.amqp().channel().bodies("other") == [b"granted"]
    with pytest.raises(ChannelClosed, match="key 'news.#' bars queue 'q'"):
        tenant.amqp().channel().get("q")


def test_user_cannot_extend_or_adopt_its_forbidden_binding(node, tenant):
    forbid_binding_to(tenant, "e", "amq.fanout")
    tenant.set_password(tenant.name, "policymaker")
    with pytest.raises(ChannelClosed, match="key 'news.#' bars exchange 'amq.fanout'"):
        tenant.amqp().channel().queue_bind("q", "amq.fanout", "")
    tenant.admin.queue_bind("q", "amq.fanout", "")
    api, own = node.api(tenant.name, tenant.name), {"source": "amq.topic", "destination": "amq.fanout", "destination_type": "exchange", "routing_key": "news.#"}
    for status, *path in (401, "definitions", tenant.name), (404, "routing", "history", "1", "undo"), (401, "restores", "1", "begin"):
        with pytest.raises(ApiError, match=f"HTTP {status}"):
            api.post(*path, body={"bindings": [own]})
    with pytest.raises(ChannelClosed, match="topic 'news.#'"):
        tenant.amqp().channel().exchange_bind("amq.fanout", "amq.topic", "news.#")
    with contextlib.suppress(ApiError):
        api.post("definitions", tenant.name, "apply", body={"bindings": [own]})
    with pytest.raises(ChannelClosed, match="key 'news.#' bars queue 'q'"):
        tenant.amqp().channel().get("q")


def is_barred(tenant, queue="q"):
    try:
        tenant.amqp().channel().get(queue, no_ack=False)
    except ChannelClosed as closed:
        assert "key 'news.#' bars" in str(closed)
        return True
    return False


def collect_through_dead_letters(tenant):
    """Leaves a forbidden message in `q`, which has passed the queue `first` and the exchange `last`."""
    tenant.admin.exchange_declare("last", "fanout")
    tenant.admin.queue_bind("q", "last", "")
    tenant.admin.queue_declare("first", arguments={"x-message-ttl": 0})
    tenant.api.put("policies", tenant.name, "p", body={"pattern": "^first$", "definition": {"dead-letter-exchange": "last"}})
    forbid_binding_to(tenant, "q", "first")
    assert tenant.admin.routed("amq.topic", "news.a", b"secret")
    tenant.await_ready(1)


@pytest.mark.parametrize("removal", ["binding", "exchange", "queue", "expiry", "policy", "overriding policy", "prune"])
def test_bar_outlives_the_route(tenant, removal):
    collect_through_dead_letters(tenant)
    api = tenant.api

    def expire():
        tenant.api.put("operator-policies", tenant.name, "e", body={"pattern": "^first$", "definition": {"expires": 100}, "apply-to": "queues"})
        eventually(lambda: "first" not in [queue["name"] for queue in tenant.api.get("queues", tenant.name)], TIMEOUT_S, "the queue expires")

    remove = {
        "binding": lambda: tenant.amqp().channel().queue_unbind("q", "last", ""),
        "exchange": lambda: tenant.amqp().channel().exchange_delete("last"),
        "queue": lambda: tenant.admin.queue_delete("first"),
        "expiry": expire,
        "policy": lambda: api.delete("policies", tenant.name, "p"),
        "overriding policy": lambda: api.put("policies", tenant.name, "o", body={"pattern": "^first$", "priority": 9, "definition": {"max-length": 9}}),
        "prune": lambda: api.request("POST", "definitions", tenant.name, "apply", body={"policies": []}, query="prune=true&match=%5Ep$&allow_loss=true"),
    }
    remove[removal]()
    assert is_barred(tenant)
    assert tenant.admin.bodies("q") == [b"secret"]


def test_barred_user_cannot_redirect_dead_letters(node, tenant):
    tenant.set_password(tenant.name, "policymaker")
    collect_through_dead_letters(tenant)
    with pytest.raises(ChannelClosed, match="key 'news.#' bars queue 'first'"):
        tenant.amqp().channel().queue_delete("first")
    api = node.api(tenant.name, tenant.name)
    for change in (
        lambda: api.put("policies", tenant.name, "o", body={"pattern": "^first$", "priority": 9, "definition": {"max-length": 9}}),
        lambda: api.delete("policies", tenant.name, "p"),
        lambda: api.request("POST", "definitions", tenant.name, "apply", body={"policies": []}, query="prune=true&match=%5Ep$&allow_loss=true"),
    ):
        with pytest.raises(ApiError, match="news.#.* bars changes of policies"):
            change()


def test_unreadable_exclusive_queue_stops_collecting_dead_letters(tenant):
    channel = tenant.amqp().channel()
    channel.queue_declare("own", exclusive=True, durable=False, arguments={"x-dead-letter-exchange": "amq.fanout"})
    channel.queue_bind("own", "amq.topic", "news.#")
    tenant.permit(read="^q$")
    eventually(lambda: "own" not in [queue["name"] for queue in tenant.api.get("queues", tenant.name)], TIMEOUT_S, "the queue is deleted")


def test_bar_of_every_queue_ends_only_with_its_binding(tenant):
    tenant.admin.queue_declare("first", arguments={"x-dead-letter-exchange": ""})
    tenant.admin.queue_declare("other")
    forbid_binding_to(tenant, "q", "first")
    with pytest.raises(ChannelClosed, match="from 'amq.topic' to 'first' with key 'news.#'"):
        tenant.amqp().channel().get("q")
    tenant.admin.queue_delete("first")
    tenant.admin.queue_bind("other", "amq.topic", "news.#")
    assert is_barred(tenant)
    tenant.admin.queue_declare("first")
    tenant.admin.queue_bind("first", "amq.topic", "news.#")
    assert not is_barred(tenant)


@pytest.mark.parametrize("remedy", ["permission", "binding", "new queue"])
def test_bar_without_a_route_can_be_lifted(tenant, remedy):
    collect_through_dead_letters(tenant)
    tenant.admin.queue_delete("first")
    assert is_barred(tenant)
    if remedy == "permission":
        tenant.permit_topics("^news")
    elif remedy == "binding":
        tenant.admin.queue_bind("q", "amq.topic", "news.#")
    else:
        tenant.admin.queue_delete("q")
        tenant.admin.queue_declare("q")
    assert not is_barred(tenant)


def test_bar_without_a_route_follows_the_backlog(tenant):
    collect_through_dead_letters(tenant)
    tenant.admin.queue_delete("first")
    tenant.admin.queue_declare("next")
    assert not is_barred(tenant, "next")
    tenant.api.put("policies", tenant.name, "n", body={"pattern": "^q$", "definition": {"dead-letter-exchange": "", "dead-letter-routing-key": "next"}})
    assert is_barred(tenant, "next")


def test_bar_outlives_its_source_exchange(tenant):
    channel = tenant.amqp().channel()
    channel.exchange_declare("own", "topic")
    channel.queue_bind("q", "own", "news.#")
    tenant.api.put("topic-permissions", tenant.name, tenant.name, body={"exchange": "own", "write": ".*", "read": "^other"})
    assert tenant.admin.routed("own", "news.a", b"secret")
    channel.exchange_delete("own")
    assert is_barred(tenant)


def test_bar_survives_a_restart_and_grows_without_a_session(tmp_path):
    with Node(tmp_path) as node, Tenant(node) as tenant:
        collect_through_dead_letters(tenant)
        tenant.admin.queue_unbind("q", "last", "")
        node.stop()
        node.start()
        node.wait_ready()
        admin = tenant.amqp("guest").channel()
        admin.confirm_select()
        admin.queue_declare("later")
        admin.queue_bind("later", "last", "")
        assert admin.routed("amq.topic", "news.a", b"secret")
        eventually(lambda: admin.exists("later").message_count == 1, TIMEOUT_S, "the dead letter arrives")
        admin.queue_delete("first")
        assert is_barred(tenant) and is_barred(tenant, "later")


def test_dead_letters_of_a_forbidden_exclusive_queue_are_barred(tenant):
    connection = tenant.amqp()
    channel = connection.channel()
    channel.queue_declare("own", exclusive=True, durable=False, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"})
    channel.queue_bind("own", "amq.topic", "news.#")
    tenant.permit_topics("^other")
    assert tenant.admin.routed("amq.topic", "news.a", b"secret")
    tenant.await_ready(1)
    assert is_barred(tenant)
    connection.drop()
    eventually(lambda: "own" not in [queue["name"] for queue in tenant.api.get("queues", tenant.name)], TIMEOUT_S, "the queue is deleted")
    assert is_barred(tenant)


@pytest.mark.parametrize("key", [None, "news.#", "other"])
def test_retry_through_the_source_bars_other_queues_only_with_another_key(tenant, key):
    channel = tenant.amqp().channel()
    channel.queue_declare("work", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait"} if key else {"x-dead-letter-exchange": "amq.fanout"})
    channel.queue_declare("wait", arguments={"x-dead-letter-exchange": "amq.topic"} | ({"x-dead-letter-routing-key": key} if key else {}))
    channel.queue_bind("wait", "amq.fanout", "")
    channel.queue_bind("work", "amq.topic", "news.#")
    channel.queue_bind("q", "amq.topic", "other")
    tenant.permit_topics("^other")
    assert is_barred(tenant, "wait")
    assert is_barred(tenant) == (key == "other")
    if key != "other":
        channel.queue_bind("q", "amq.topic", "other.new")


def test_bindings_of_a_super_stream_are_those_of_its_creator(tenant):
    tenant.node.api(tenant.name, tenant.name).put("stream", "super-streams", tenant.name, "orders", body={"partitions": 1})
    tenant.permit(read="^orders-0$")
    assert tenant.stream().subscribe("orders-0") != OK


@pytest.mark.parametrize("remedy", ["repetition", "import", "new user", "promotion"])
def test_administrator_lifts_the_bar_of_a_forbidden_binding(tenant, remedy):
    tenant.amqp().channel().queue_bind("q", "amq.topic", "news.#")
    tenant.permit(configure="^$", write="^$", read="^q$")
    assert tenant.admin.routed("amq.topic", "news.a", b"granted")
    channel = tenant.amqp().channel()
    assert channel.queue_declare("q", passive=True).message_count == 1
    with pytest.raises(ChannelClosed, match="amq.topic.*queue 'q'"):
        channel.get("q")
    if remedy == "repetition":
        tenant.admin.queue_bind("q", "amq.topic", "news.#")
    elif remedy == "import":
        binding = {"source": "amq.topic", "destination": "q", "destination_type": "queue", "routing_key": "news.#"}
        tenant.api.post("definitions", tenant.name, body={"bindings": [binding]})
    elif remedy == "new user":
        tenant.api.delete("users", tenant.name)
        tenant.set_password(tenant.name)
        tenant.permit(read="^q$")
    else:
        tenant.set_password(tenant.name, "administrator")
    assert tenant.amqp().channel().bodies("q") == [b"granted"]


def test_user_without_its_tag_cannot_consume_its_events_again(tenant):
    tenant.set_password(tenant.name, "monitoring")
    tenant.api.put("permissions", "/", tenant.name, body=EVERYTHING)
    connection = Connection((HOST, tenant.node.amqp), user=tenant.name, password=tenant.name)
    tenant.callback(connection.drop)
    channel = connection.channel()
    channel.queue_declare(tenant.name)
    tenant.callback(tenant.api.delete, "queues", "/", tenant.name)
    channel.queue_bind(tenant.name, "amq.rabbitmq.event", "none")
    channel.consume(tenant.name, "barred")
    tenant.set_password(tenant.name)
    assert channel.wait("basic.cancel").consumer_tag == "barred"
    with pytest.raises(ChannelClosed, match="forbidden binding from 'amq.rabbitmq.event'"):
        channel.consume(tenant.name)


def test_http_backend_is_asked_only_about_the_bindings_of_the_connection(tenant, service):
    service.denied = set()
    tenant.amqp("remote").channel().queue_bind("q", "amq.topic", "earlier")
    service.requests.clear()
    channel = tenant.amqp("remote").channel()
    channel.queue_bind("q", "amq.topic", "own")
    channel.consume("q", "barred")
    service.denied = {"own"}
    eventually(lambda: tenant.admin.routed("", "q") and tenant.admin.exists("q").consumer_count == 0, TIMEOUT_S, "the consumer is cancelled")
    service.denied = set()
    assert {asked.get("routing_key") for _, _, asked in service.requests} == {None, "own"}


def test_binding_of_another_user_does_not_end_a_consumer(tenant):
    tenant.permit_topics("^own")
    tenant.admin.queue_declare("inbox", durable=False, auto_delete=True)
    generated = tenant.admin.queue_declare("", durable=False, auto_delete=True).queue
    for queue in ("q", "inbox", generated):
        tenant.admin.queue_bind(queue, "amq.topic", "news.#")
    stomp, channel = tenant.stomp().subscribe("/amq/queue/inbox"), tenant.amqp().channel()
    channel.queue_bind("q", "amq.topic", "own.#")
    channel.consume("q", "shared")
    channel.consume(generated, "given")
    tenant.permit(configure="^$")
    assert tenant.admin.routed("amq.topic", "news.a")
    assert stomp.take(1) and channel.deliveries(2)


def test_will_of_a_revoked_client_is_dropped(node, tenant):
    tenant.admin.queue_bind("q", "amq.topic", "#")
    mqtt = tenant.mqtt(will={"topic": "gone", "payload": b"will"})
    tenant.revoke()
    assert mqtt.end_code() is not None
    logged(node, "dropped the will", tenant.name)
    assert tenant.admin.exists("q").message_count == 0


def test_http_backend_is_asked_again_about_a_will(node, tenant, service):
    def connect(name):
        client = MqttClient(node.mqtt, f"{tenant.name}:remote", name, password="remote", will={"topic": "gone", "payload": name.encode()})
        tenant.callback(client.drop)
        return client

    def is_refused(client):
        try:
            client.publish("gone", b"")
        except (AssertionError, EOFError, OSError):
            return True
        return False

    service.denied = set()
    tenant.admin.queue_bind("q", "amq.topic", "gone")
    permitted, revoked = connect("permitted"), connect("revoked")
    permitted.drop()
    tenant.await_ready(1)
    service.denied = {"amq.topic"}
    eventually(lambda: is_refused(revoked), TIMEOUT_S, "the connection is closed")
    logged(node, "dropped the will", tenant.name)
    service.denied = set()
    assert [body for body in tenant.admin.bodies("q") if body] == [b"permitted"]


def test_failure_of_another_question_does_not_save_a_denied_will(node, tenant, service):
    service.denied = set()
    tenant.admin.queue_bind("q", "amq.topic", "gone")
    client = MqttClient(node.mqtt, f"{tenant.name}:remote", "device", password="remote", will={"topic": "gone", "payload": b"will"})
    tenant.callback(client.drop)
    service.denied = {"gone"}
    # The grant at CONNECT lasts for a second.
    time.sleep(3)
    client.start_publish("broken", b"")
    assert client.end_code() is not None
    logged(node, "dropped the will", tenant.name)
    service.denied = set()
    assert tenant.admin.exists("q").message_count == 0


def test_http_backend_revokes_running_consumers(tenant, service):
    connection, stream = tenant.amqp("remote"), tenant.stream(user="remote", password="remote")
    channel = connection.channel()
    channel.consume("q", "barred")
    assert [stream.create("s"), stream.subscribe("s")] == [OK, OK]
    service.denied = {"q", "s"}

    def consumers():
        # An idle connection does not ask the service again.
        assert tenant.admin.routed("", "q") and tenant.admin.routed("", "s")
        return tenant.admin.exists("q").consumer_count + tenant.admin.exists("s").consumer_count

    eventually(lambda: consumers() == 0, TIMEOUT_S, "the consumers are cancelled")
    assert channel.wait("basic.cancel").consumer_tag == "barred"
    stream.wait(METADATA_UPDATE)


@pytest.mark.parametrize("change", ["password", "deletion", "tag"])
def test_ended_session_stays_ended(node, tenant, change):
    token = node.api(tenant.name, tenant.name).post("session")["token"]
    user = tenant.api.get("users", tenant.name)
    tenant.permit(read="^$")
    tenant.api.put("users", tenant.name, body=user | {"tags": "monitoring"})
    assert with_token(node.http, token, "whoami").status_code == 200
    if change == "password":
        tenant.set_password("another")
    elif change == "deletion":
        tenant.api.delete("users", tenant.name)
    else:
        tenant.api.put("users", tenant.name, body=user | {"tags": ""})
        assert with_token(node.http, token, "whoami").status_code == 401
    tenant.api.put("users", tenant.name, body=user)
    assert node.api(tenant.name, tenant.name).get("whoami")
    assert with_token(node.http, token, "whoami").status_code == 401
