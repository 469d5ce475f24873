"""The HTTP backend, and the order of backends."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
from identity import STATIC_KEY, SigningKey, WebService, explain, http_backend, is_permitted, last_details, logs_in, node_from_file, node_with, with_token, written_by
from programs import warrenctl
from targets import ApiError, eventually

PASSWORD = "s3cret &=+ü"
KEY = SigningKey("k1", "ES256")


class Service(WebService):
    """Accepts PASSWORD, and grants everything except the names in `denied`. Answers about names that start with `slow` wait for `released`."""

    def __init__(self):
        super().__init__(self.decide)
        self.denied, self.released = {"secret"}, threading.Event()

    def decide(self, path, parameters):
        names = {parameters.get(key) for key in ("username", "vhost", "name", "routing_key")}
        if any(name.startswith("slow") for name in names if name):
            self.released.wait(60)
        if "broken" in names:
            return 500, "allow"
        if "unrouted" in names:
            return 404, "page not found"
        if "json" in names:
            return '"allow"'
        if path == "/user":
            return "Allow Management" if parameters.get("password") == PASSWORD else f"deny wrong password {parameters.get('password')}"
        return "deny" if names & self.denied else "allow"


@pytest.fixture(scope="module")
def service():
    with Service() as service:
        yield service


@pytest.fixture(scope="module")
def node(service, tmp_path_factory):
    directory = tmp_path_factory.mktemp("http")
    (directory / "k1.pub").write_bytes(KEY.pem())
    config = {"authorization.queue_write_checks": True, "auth.backends": ["http", "internal", "oauth2"], "auth.timeout_ms": "60s", "auth.cache_s": "1h"}
    with node_with(directory, config | STATIC_KEY | http_backend(service)) as node:
        yield node


@pytest.fixture(autouse=True)
def reset(service):
    service.requests.clear()
    service.released.clear()
    yield
    service.released.set()


def test_requests_have_rabbitmq_format_and_are_not_repeated_per_message(node, service):
    user = "a&b=c"
    with node.connect(user, PASSWORD) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for _ in range(100):
            channel.basic_publish("amq.topic", "k.1", b"")
    common = {"username": user, "vhost": "/", "tags": "management"}
    topic = {"routing_key": "k.1", "variable_map.username": user, "variable_map.vhost": "/"}
    assert service.requests == [
        ("POST", "/user", {"username": user, "password": PASSWORD}),
        ("POST", "/vhost", {**common, "ip": "127.0.0.1"}),
        ("POST", "/resource", {**common, "resource": "exchange", "name": "amq.topic", "permission": "write"}),
        ("POST", "/topic", {**common, "resource": "topic", "name": "amq.topic", "permission": "write", **topic}),
    ]


def test_service_decides_on_each_operation(node):
    node.api().put("vhosts", "secret")
    with pytest.raises(pika.exceptions.ProbableAccessDeniedError):
        node.connect("ann", PASSWORD, "secret")
    operations = [
        lambda channel, name: channel.exchange_declare(name),
        lambda channel, name: channel.queue_declare(name),
        lambda channel, name: channel.queue_declare(name, passive=True),
        lambda channel, name: channel.queue_bind("open", "amq.topic", name),
        lambda channel, name: channel.basic_publish(name, "", bytes(300_000)),
        lambda channel, name: channel.basic_get(name),
        lambda channel, name: channel.queue_purge(name),
        lambda channel, name: channel.exchange_delete(name),
    ]
    for index, operation in enumerate(operations):
        with node.connect("ann", PASSWORD) as connection:
            assert [is_permitted(connection, lambda channel: operation(channel, name)) for name in ("open", "secret", "broken")] == [True, False, False], index
    audit = node.read_log("audit.log")
    assert "backend http is unavailable" in audit and "'open' in vhost '/' refused" not in audit
    assert "returned status 500" in node.log


def test_generated_queue_name_transaction_and_queue_write_check(node):
    with node.connect("ann", PASSWORD) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.tx_select()
        channel.basic_publish("", queue, b"once")
        channel.tx_commit()
        connection.update_secret("ignored", "renewal")
        assert [channel.basic_get(queue)[2] for _ in range(2)] == [b"once", None]


def test_channel_waits_in_order_while_others_continue(node, service):
    with node.connect() as admin:
        setup = admin.channel()
        setup.exchange_declare("slow", "fanout")
        setup.queue_declare("ordered")
        setup.queue_bind("ordered", "slow")
        connection = node.connect("ann", PASSWORD)
        waiting, other = connection.channel(), connection.channel()
        bodies = [b"0", b"", bytes(200_000), b"3"]
        for index, body in enumerate(bodies):
            waiting.basic_publish("" if index % 2 else "slow", "ordered", body)
        assert other.queue_declare("ordered").method.message_count == 0
        service.released.set()
        connection.close()
        eventually(lambda: setup.queue_declare("ordered").method.message_count == 4, 30, "all messages arrive")
        assert [setup.basic_get("ordered", auto_ack=True)[2] for _ in bodies] == bodies


def test_http_api_asks_service(node):
    node.api().put("vhosts", "secret")
    api = node.api("web", PASSWORD)
    assert [vhost["name"] for vhost in api.get("vhosts")] == ["/"]
    assert api.put("queues", "/", "web") == 201
    message = {"properties": {}, "routing_key": "web", "payload": "hi", "payload_encoding": "string"}
    assert api.post("exchanges", "/", "amq.default", "publish", body=message) == {"routed": True}
    assert len(api.get("queues", "/", "web", "messages")) == 1
    assert with_token(node.http, api.post("session")["token"], "whoami").json()["name"] == "web"
    with pytest.raises(ApiError, match="401"):
        api.put("queues", "/", "secret")


def test_http_api_asks_only_about_the_virtual_hosts_that_it_needs(node, service):
    node.api().put("vhosts", "secret")
    api = node.api("frugal", PASSWORD)

    def asked():
        return sorted(request["vhost"] for request in service.asked("/vhost") if request["username"] == "frugal")

    assert api.get("whoami") and asked() == []
    assert api.get("exchanges", "/") and asked() == ["/"]
    for _ in range(3):
        assert {exchange["vhost"] for exchange in api.get("exchanges")} == {"/"}
        assert api.get("overview")["object_totals"]["exchanges"] == len(api.get("exchanges", "/"))
    assert asked() == ["/", "secret"]


def test_http_api_reports_failed_service_instead_of_missing_objects(node):
    node.api().put("vhosts", "broken")
    try:
        for path in (["queues"], ["queues", "broken"], ["overview"]):
            with pytest.raises(ApiError, match="503"):
                node.api("web", PASSWORD).get(*path)
    finally:
        node.api().delete("vhosts", "broken")


@pytest.mark.parametrize(("queue", "is_confirmed"), [("secret", True), ("broken", False), ("unrouted", False)])
def test_message_skips_its_queue_only_after_a_denial(node, queue, is_confirmed):
    node.api().put("queues", "/", queue)
    with node.connect("ann", PASSWORD) as connection:
        assert is_permitted(connection, lambda channel: channel.basic_publish("", queue, b"")) == is_confirmed


def test_burst_of_logins_is_queued_and_delays_no_permission(node, service):
    with node.connect("ann", PASSWORD) as connection, ThreadPoolExecutor(70) as pool:
        logins = [pool.submit(node.api(f"slow-{n}", PASSWORD).get, "whoami") for n in range(70)]
        try:
            eventually(lambda: sum(asked["username"].startswith("slow-") for asked in service.asked("/user")) == 64, 20, "the pool is full")
            assert is_permitted(connection, lambda channel: channel.queue_declare("meanwhile"))
        finally:
            service.released.set()
        assert all(login.result() for login in logins)


def test_refused_logins_keep_secrets_out_of_logs_and_tokens_from_service(node, service):
    for user, password in [("ann", "wr0ng-password"), ("broken", PASSWORD), ("json", PASSWORD)]:
        assert not logs_in(node, user, password)
    report = explain(node, user="json", password=PASSWORD)
    assert [(entry["backend"], entry["result"]) for entry in report["backends"]] == [("http", "unavailable"), ("internal", "refused")]
    assert "answered deny; internal: there is no user 'ann'" in written_by(node)
    assert "wr0ng-password" not in written_by(node) and "s3cret" not in written_by(node)
    service.requests.clear()
    assert not logs_in(node, "ann", KEY.token(aud="other")) and not logs_in(node, "ann", "")
    assert not service.requests


def test_hanging_service_does_not_hold_up_other_backends(node, service):
    node.api().put("users", "slow", body={"password": "internal", "tags": "administrator"})
    with ThreadPoolExecutor() as pool:
        hanging = pool.submit(logs_in, node, "slow", PASSWORD)
        eventually(lambda: any(asked["username"] == "slow" for asked in service.asked("/user")), 30, "the login hangs")
        assert node.api("slow", "internal").get("whoami")["is_internal_user"]
        assert logs_in(node, "", KEY.token()) and not hanging.done()
        service.released.set()
        assert hanging.result()


def test_converted_configuration_revokes_permissions_and_survives_outage(tmp_path):
    with Service() as service:
        settings = "auth_backends.1 = internal\nauth_backends.2 = cache\nauth_cache.cached_backend = http\nauth_cache.cache_ttl = 1000\n"
        settings += "".join(f"auth_http.{kind}_path = {service.url}/{kind}\n" for kind in ("user", "vhost", "resource"))
        (tmp_path / "rabbitmq.conf").write_text(settings)
        with node_from_file(tmp_path, warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=tmp_path).stdout) as node, node.connect("ann", PASSWORD) as connection:

            def may_publish():
                return is_permitted(connection, lambda channel: channel.basic_publish("amq.topic", "secret", b""))

            assert may_publish() and {method for method, _, _ in service.requests} == {"GET"}
            service.respond = lambda *_: (503, "")
            eventually(lambda: may_publish() and "authorization backend is unavailable" in node.log, 30, "a confirmation fails")
            assert may_publish() and not logs_in(node, "bob", PASSWORD)
            service.respond = service.decide
            service.denied.add("amq.topic")
            eventually(lambda: not may_publish(), 30, "the permission is revoked")
            assert "no response within 4000 ms" in last_details(explain(node, user="slow", password=PASSWORD))
            assert "s3cret" not in written_by(node)
            service.released.set()


def test_service_decides_again_after_a_failure_and_after_the_cache_time(tmp_path):
    with Service() as service, node_with(tmp_path, {"auth.backends": ["http", "internal"], "auth.cache_s": 0} | http_backend(service)) as node:
        node.api().put("users", "both", body={"password": PASSWORD, "tags": "monitoring"})
        for respond, tag in [(lambda *_: (503, ""), "monitoring"), (service.decide, "management")]:
            service.respond = respond
            assert node.api("both", PASSWORD).get("whoami")["tags"] == [tag]
        operations = [lambda channel: channel.queue_declare("q"), lambda channel: channel.basic_publish("amq.fanout", "", b"")]
        connections = [node.connect("ann", PASSWORD) for _ in operations]
        assert all(map(is_permitted, connections, operations))
        service.respond = lambda *_: (403, "")
        # A connection keeps an answer for at least one second.
        time.sleep(1.1)
        assert not any(map(is_permitted, connections, operations))
        for connection in connections:
            connection.close()
