"""MQTT sessions on three nodes: resuming, takeover, wills, QoS 2 and shared subscriptions."""

import pytest

from launcher import TIMEOUT_S
from mqtt_client import PUBACK, PUBCOMP, PUBREC, PUBREL
from targets import eventually

both_versions = pytest.mark.parametrize("version", [4, 5])
FOREVER = 2**32 - 1
WILL = {"topic": "gone", "payload": b"will"}


def queues(cluster, vhost):
    return {queue["name"]: queue for queue in cluster.api(1).get("queues", vhost)}


@pytest.fixture
def watcher(connect):
    client = connect(3)
    client.subscribe("gone")
    return client


@both_versions
def test_session_resumes_on_another_node_with_its_packet_identifiers(connect, version):
    first = connect(1, "meter", version=version, expiry=60)
    assert (first.code, first.session_present) == (0, False)
    assert first.subscribe("orders/+") == [1]
    sender = connect(2)
    for payload in b"done", b"open":
        sender.publish("orders/1", payload)
    first.receive()
    unacknowledged = first.receive(acknowledge=False)
    first.ping()
    first.drop()
    sender.publish("orders/1", b"later")
    second = connect(3, "meter", version=version, expiry=60)
    assert second.session_present
    again = second.receive()
    assert (again.payload, again.dup, again.id) == (b"open", True, unacknowledged.id)
    assert second.payloads(1) == [b"later"]
    assert not connect(1, "meter", version=version).session_present
    assert sender.publish("orders/1", b"for nobody") == 0x10


def test_session_expiry_follows_connect_and_disconnect(cluster, vhost, connect):
    def expiry():
        return queues(cluster, vhost)["mqtt-subscription-meterqos1"]["arguments"]["x-expires"]

    first = connect(1, "meter", expiry=10**6)
    assert (first.granted["session_expiry"], expiry()) == (10**6, 10**9)
    first.disconnect(session_expiry=500)
    assert expiry() == 500_000
    second = connect(2, "meter", expiry=70)
    assert (second.session_present, expiry()) == (True, 70_000)
    second.disconnect(session_expiry=0)
    assert queues(cluster, vhost) == {}


@both_versions
def test_session_that_asks_for_no_expiry_gets_none(cluster, vhost, connect, version):
    client = connect(1, "meter", version=version, expiry=FOREVER)
    assert client.subscribe("a", qos=0) + client.subscribe("$share/pool/a") == [0, 1]
    assert ["x-expires" in queue["arguments"] for queue in queues(cluster, vhost).values()] == [False] * 3
    assert client.granted.get("session_expiry") == (FOREVER if version == 5 else None)


def test_requested_day_differs_from_the_former_default(cluster, vhost, connect):
    name, day = "mqtt-subscription-meterqos1", {"x-expires": 86_400_000}
    cluster.api(1).put("queues", vhost, name, body={"durable": True, "arguments": day})
    client = connect(1, "meter", expiry=86_400)
    assert (client.session_present, client.granted["session_expiry"]) == (True, 86_400)
    assert queues(cluster, vhost)[name]["arguments"].items() >= {**day, "x-expires-requested": True}.items()
    connect(2, "meter", version=4, expiry=FOREVER)
    assert not {"x-expires", "x-expires-requested"} & queues(cluster, vhost)[name]["arguments"].keys()


def test_connack_states_the_expiry_of_a_policy(cluster, vhost, connect):
    cluster.api(1).put("policies", vhost, "sessions", body={"pattern": "^mqtt-subscription-", "definition": {"expires": 90_500}})
    assert [connect(1, "meter", expiry=asked).granted["session_expiry"] for asked in (3600, 60, FOREVER)] == [90, 60, 90]


@both_versions
@pytest.mark.parametrize("expiry", [0, 60])
def test_takeover_ends_the_older_connection_and_publishes_its_will_first(connect, watcher, version, expiry):
    old = connect(1, "meter", version=version, expiry=expiry, will=WILL)
    old.subscribe("orders")
    new = connect(2, "meter", version=version, expiry=expiry)
    new.publish("gone", b"back")
    assert watcher.payloads(2) == [b"will", b"back"]
    assert old.end_code() == (0x8E if version == 5 else None)
    assert new.subscribe("orders") == [1]
    watcher.publish("orders", b"1")
    assert new.payloads(1) == [b"1"]


def test_takeover_keeps_the_publishes_of_the_older_connection(connect, watcher):
    assert watcher.subscribe("data") == [1]
    for number in range(10):
        client = connect(1, "meter", will={**WILL, "topic": "unwatched"})
        client.start_publish("data", b"%d" % number, 0)
        client.drop()
    assert sorted(watcher.payloads(10)) == [b"%d" % number for number in range(10)]


def test_will_is_published_unless_the_client_disconnects_normally(connect, watcher):
    connect(1, "a", will={**WILL, "payload": b"discarded"}).disconnect()
    connect(1, "b", will={**WILL, "payload": b"asked"}).disconnect(4)
    assert watcher.payloads(1) == [b"asked"]
    connect(2, "c", will={**WILL, "retain": True, "expiry": 90, "user": ("k", "v")}).drop()
    assert watcher.payloads(1) == [b"will"]
    late = connect(1)
    late.subscribe("gone")
    retained = late.receive()
    assert (retained.retain, retained.properties["user"]) == (True, [("k", "v")]) and 0 < retained.properties["expiry"] <= 90
    silent = connect(2, "d", keep_alive=1, will={**WILL, "payload": b"silent"})
    assert silent.end_code() == 0x8D
    assert watcher.payloads(1) == [b"silent"]


def test_resume_cancels_a_delayed_will_and_clean_start_publishes_it(connect, watcher):
    connect(1, "meter", expiry=600, will={**WILL, "payload": b"cancelled", "will_delay": 300}).drop()
    connect(2, "meter", expiry=600, will={**WILL, "payload": b"at once", "will_delay": 300}).drop()
    connect(1, "meter", expiry=600, clean=True, will={**WILL, "payload": b"delayed", "will_delay": 1}).drop()
    assert watcher.payloads(2) == [b"at once", b"delayed"]


def test_qos_2_publish_is_routed_once_across_reconnects(connect):
    reader = connect(3)
    reader.subscribe("pay", qos=2)
    for node in 1, 2:
        sender = connect(node, "till", expiry=60)
        sender.start_publish("pay", b"first", 2, packet_id=7)
        assert sender.acknowledgement(PUBREC, 7) == 0
        sender.drop()
    assert connect(1, "till", expiry=60).release(7) == 0
    sender = connect(2, "till", expiry=60)
    assert sender.release(7) == 0x92
    sender.start_publish("pay", b"second", 2, packet_id=7)
    assert [(message.payload, message.qos) for message in (reader.receive(), reader.receive())] == [(b"first", 2), (b"second", 2)]


def test_qos_2_delivery_repeats_only_pubrel_after_pubrec(connect):
    first, sender = connect(1, "till", expiry=60), connect(2)
    first.subscribe("pay", qos=2)
    sender.publish("pay", b"first", 2)
    message = first.receive(acknowledge=False)
    first.send(PUBREC, message.id.to_bytes(2))
    first.acknowledgement(PUBREL, message.id)
    first.drop()
    sender.publish("pay", b"second", 2)
    second = connect(3, "till", expiry=60)
    second.acknowledgement(PUBREL, message.id)
    second.send(PUBCOMP, message.id.to_bytes(2))
    assert second.payloads(1) == [b"second"]
    second.disconnect()
    third = connect(1, "till", expiry=60)
    sender.publish("pay", b"third", 2)
    assert third.payloads(1) == [b"third"]


def test_shared_subscription_delivers_each_message_to_one_member(connect):
    members, sender = [connect(node, f"worker{node}", expiry=60, receive_max=1) for node in (1, 2)], connect(3)
    for member in members:
        assert member.subscribe("$share/pool/jobs/#", qos=2) == [1]
    for payload in b"a", b"b":
        sender.publish("jobs/1", payload)
    first, second = (member.receive(acknowledge=False) for member in members)
    assert {(first.topic, first.payload), (second.topic, second.payload)} == {("jobs/1", b"a"), ("jobs/1", b"b")}
    members[0].send(PUBACK, first.id.to_bytes(2))
    for member in members:
        member.disconnect()
    sender.publish("jobs/2", b"waits")
    resumed = connect(3, "worker1", expiry=60)
    assert resumed.payloads(2) == [second.payload, b"waits"]
    assert resumed.unsubscribe("$share/pool/jobs/#", "other") == [0, 0x11]


def test_resumed_member_restores_the_queue_of_its_group(cluster, vhost, connect):
    member = connect(1, "worker", expiry=60)
    member.subscribe("$share/pool/jobs")
    member.disconnect(session_expiry=90)
    assert queues(cluster, vhost)["mqtt-subscription-pool/jobs/shared"]["arguments"]["x-expires"] == 90_000
    cluster.api(1).delete("queues", vhost, "mqtt-subscription-pool/jobs/shared")
    member = connect(2, "worker", expiry=60)
    assert member.publish("jobs", b"1") == 0
    assert member.payloads(1) == [b"1"]


def test_will_precedes_the_next_publish_when_a_limit_has_delayed_it(cluster, vhost, connect, watcher):
    api, old = cluster.api(1), connect(1, "meter", expiry=60, will=WILL)
    old.subscribe("fill")
    old.publish("fill", bytes(5000))
    api.put("vhost-limits", vhost, "max-bytes", body={"value": 1000})
    probes = [connect(node) for node in (1, 2, 3)]

    def are_blocked():
        for probe in probes:
            # A smaller message for no queue would pass the block.
            probe.start_publish("nobody", bytes(65 << 10), 0)
        return [each["state"] for each in api.get("vhosts", vhost, "connections")].count("blocked") == len(probes)

    eventually(are_blocked, TIMEOUT_S, "the limit blocks all nodes")
    new = connect(2, "meter", expiry=60)
    new.start_publish("gone", b"back")
    api.delete("vhost-limits", vhost, "max-bytes")
    assert watcher.payloads(2) == [b"will", b"back"]


def test_clean_start_deletes_the_stored_packet_identifiers(cluster, connect):
    def stored():
        lines = [line for node in cluster.nodes for line in node.metrics().splitlines() if line.startswith("warren_mqtt_stored_packet_ids")]
        return sum(float(line.split()[-1]) for line in lines)

    client = connect(1, "till", expiry=60)
    for packet_id in range(1, 101):
        client.acknowledgement(PUBREC, client.start_publish("pay", b"", 2, packet_id=packet_id))
    eventually(lambda: stored() >= 100, TIMEOUT_S, "the identifiers are counted")
    connect(2, "till")
    eventually(lambda: stored() == 0, TIMEOUT_S, "the identifiers are deleted")


def test_operator_ends_a_connection_by_deleting_its_queue(cluster, vhost, connect):
    client = connect(1, "meter", expiry=60)
    cluster.api(2).delete("queues", vhost, "mqtt-subscription-meterqos1")
    assert client.end_code() == 0x98


def test_clean_session_leaves_no_queue(cluster, vhost, connect):
    client = connect(2, "meter")
    assert client.subscribe("a", qos=0) + client.subscribe("b") == [0, 1]
    assert sorted(queues(cluster, vhost)) == ["mqtt-subscription-meterqos0", "mqtt-subscription-meterqos1"]
    client.drop()
    eventually(lambda: not queues(cluster, vhost), TIMEOUT_S, "the queues are deleted")


def test_sessions_of_a_killed_node_resume_elsewhere(cluster, connect, watcher):
    kept, clean = connect(1, "kept", expiry=60, will=WILL), connect(1, "clean")
    for client in kept, clean:
        client.subscribe("orders")
    watcher.publish("orders", b"unacknowledged")
    message = kept.receive(acknowledge=False)
    cluster.kill(1)
    try:
        kept, clean = connect(2, "kept", expiry=60), connect(2, "clean")
        assert watcher.payloads(1) == [b"will"]
        again = kept.receive()
        assert (kept.session_present, again.payload, again.id) == (True, message.payload, message.id)
        assert clean.subscribe("orders") == [1]
        watcher.publish("orders", b"new")
        assert kept.payloads(1) == clean.payloads(1) == [b"new"]
    finally:
        cluster.start(1)
