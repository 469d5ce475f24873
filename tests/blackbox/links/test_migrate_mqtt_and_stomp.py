"""MQTT and STOMP clients move from a real RabbitMQ, with its converted configuration and `warrenctl migrate`."""

import pytest

import mqtt_client
import stomp_client
from launcher import Node
from links import EVERYTHING, until
from listener_clients import SECTIONS, Client
from migration import PASSWORD, USER, from_source
from ports import free_ports
from programs import warrenctl
from rabbitmq import own_rabbitmq
from targets import HOST

PLUGINS = "[rabbitmq_management,rabbitmq_web_mqtt,rabbitmq_web_stomp]."
DURABLE = {"durable": "true", "auto-delete": "false"}

pytestmark = [pytest.mark.suite("rabbitmq"), pytest.mark.timeout(500)]


def listener_settings(ports):
    lines = [f"{section}.{'tcp.listener' if 'web' in section else 'listeners.tcp.1'} = {HOST}:{port}" for section, port in ports.items()]
    return "\n".join([*lines, "collect_statistics_interval = 1000", "mqtt.vhost = devices", "web_stomp.ws_path = /stomp", "mqtt.retained_message_store = rabbit_mqtt_retained_msg_store_ets"])


@pytest.fixture
def old_ports():
    return dict(zip(SECTIONS, free_ports(len(SECTIONS))))


@pytest.fixture
def rabbit(tmp_path_factory, old_ports):
    with own_rabbitmq("4.2.5", tmp_path_factory.mktemp("rabbitmq"), plugins=PLUGINS, settings=listener_settings(old_ports)) as rabbit:
        rabbit.api.put("users", USER, body={"password": PASSWORD, "tags": "administrator"})
        rabbit.api.put("vhosts", "devices")
        for vhost in ("/", "devices"):
            for user in ("guest", USER):
                rabbit.api.put("permissions", vhost, user, body=EVERYTHING)
        until(lambda: set(old_ports.values()) <= {row["port"] for row in rabbit.api.get("overview")["listeners"]})
        yield rabbit


@pytest.fixture
def warren(rabbit, tmp_path):
    """A node with RabbitMQ's converted configuration. Variables move its listeners to free ports."""
    converted = warrenctl(None, "config", "from-rabbitmq", rabbit.folder / "rabbitmq.conf")
    assert "mqtt.retained_message_store" in converted.stderr
    (tmp_path / "warren.toml").write_text(converted.stdout)
    with Node(tmp_path, arguments=["--config", "warren.toml"], protocols=True) as node:
        yield node


def test_persistent_sessions_and_durable_subscriptions_resume_on_warren(rabbit, warren, old_ports):
    def device(port, version):
        return mqtt_client.Client(port, "guest", f"meter{version}", version=version, expiry=3600)

    def reader(port):
        return stomp_client.Client(port).connect().subscribe("/topic/news.*", DURABLE)

    for version in (4, 5):
        session = device(old_ports["mqtt"], version)
        assert session.subscribe("meter/+") == [1]
        session.disconnect()
    reader(old_ports["stomp"]).close()
    until(lambda: [row.get("consumers") for row in rabbit.api.get("queues")] == [0, 0, 0])
    sensor = mqtt_client.Client(old_ports["mqtt"], "guest", "sensor")
    assert sensor.subscribe("commands", qos=0) == [0]
    assert sensor.publish("meter/1", b"old", retain=True) == 0
    with stomp_client.Client(old_ports["stomp"]).connect() as writer, Client("web_stomp", old_ports["web_stomp"], path="/stomp") as page:
        writer.send("/topic/news.eu", b"old", headers={"persistent": "true"})
        page.log_in()
        until(lambda: len([row for row in rabbit.api.get("connections") if "protocol" in row]) == 3)
        report = from_source(warren, rabbit.api, "migrate", "start", "--yes")
    for note in ("needs mqtt.listen", "needs stomp.listen", "needs web_stomp.listen", "retained messages, wills and clean sessions do not move"):
        assert note in report
    assert sorted(row["name"] for row in warren.api().get("queues", "devices")) == ["mqtt-subscription-meter4qos1", "mqtt-subscription-meter5qos1"]
    sensor.disconnect()

    # One device moves during the migration, and the other clients after it.
    early = device(warren.mqtt, 4)
    assert early.session_present and early.payloads(1) == [b"old"]
    from_source(warren, rabbit.api, "migrate", "drain")
    from_source(warren, rabbit.api, "migrate", "finish", "--timeout", "120", "--settle", "3")
    late, sensor = device(warren.mqtt, 5), mqtt_client.Client(warren.mqtt, "guest", "sensor")
    assert late.session_present and sensor.subscribe("meter/+") == [1]
    assert sensor.publish("meter/2", b"new") == 0
    assert [(message.topic, message.payload) for message in (late.receive(), late.receive())] == [("meter/1", b"old"), ("meter/2", b"new")]
    # A retained message would precede the new one.
    assert early.payloads(1) == sensor.payloads(1) == [b"new"]
    with reader(warren.stomp) as resumed, Client("web_stomp", warren.web_stomp, path="/stomp") as page:
        page.log_in().publish("news.us", b"new")
        assert [(frame.headers["destination"], frame.body) for frame in resumed.take(2)] == [("/topic/news.eu", b"old"), ("/topic/news.us", b"new")]
    for client in (early, late, sensor):
        client.disconnect()
