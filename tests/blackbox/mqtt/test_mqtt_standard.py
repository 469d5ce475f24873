"""Normative statements of MQTT 3.1.1 and 5.0 that no other test covers, and the end of a session's stored state."""

import pytest

from launcher import TIMEOUT_S
from mqtt_client import PUBCOMP, PUBREC, PUBREL, SUBACK, SUBSCRIBE, UNSUBSCRIBE, binary, packet
from targets import eventually


def test_client_that_cannot_receive_connack_is_refused_and_takes_nothing_over(connect):
    owner = connect(1, "meter", packet_max=21)
    assert owner.code == 0
    assert connect(2, "meter", packet_max=20).code == 0x95
    owner.ping()


@pytest.mark.parametrize(("kind", "options"), [(SUBSCRIBE, b"\1"), (UNSUBSCRIBE, b"")])
def test_client_that_cannot_receive_the_codes_of_its_filters_is_disconnected(connect, kind, options):
    client = connect(1, "meter", packet_max=30)
    assert client.subscribe(*map(str, range(25))) == [1] * 25
    client.send(kind, b"\0\1\0" + b"".join(binary(str(n)) + options for n in range(26)))
    assert client.end_code() == 0x95


def test_pubrel_does_not_pass_a_waiting_resend(connect):
    reader, sender = connect(1), connect(2, "till", version=4)
    reader.subscribe("pay", qos=2)
    sender.acknowledgement(PUBREC, sender.start_publish("pay", b"once", 2, packet_id=7))
    assert reader.payloads(1) == [b"once"]
    # Publishes wait for an earlier SUBSCRIBE, and a client of MQTT 3 may resend at any time.
    subscribe = packet(SUBSCRIBE << 4 | 2, b"\0\1" + binary("other") + b"\1")
    resend = packet(0x3C, binary("pay") + b"\0\7once")
    sender.socket.sendall(subscribe + resend + packet(PUBREL << 4 | 2, b"\0\7"))
    assert {sender.read()[0] >> 4 for _ in range(3)} == {SUBACK, PUBREC, PUBCOMP}
    sender.publish("pay", b"next", 2)
    assert reader.payloads(1) == [b"next"]


def test_will_is_published_when_a_policy_ends_its_session(cluster, vhost, connect):
    cluster.api(1).put("policies", vhost, "sessions", body={"pattern": "^mqtt-subscription-meter", "definition": {"expires": 1500}})
    watcher = connect(3)
    watcher.subscribe("gone")
    connect(1, "meter", expiry=600, will={"topic": "gone", "payload": b"will", "will_delay": 300}).disconnect(0x04)
    assert watcher.payloads(1) == [b"will"]


def test_refused_unsubscribe_gets_no_unsuback_in_mqtt_3(cluster, vhost, connect):
    api = cluster.api(1)
    api.put("users", vhost, body={"password": "guest", "tags": ""})
    api.put("permissions", vhost, vhost, body={"configure": ".*", "write": ".*", "read": ".*"})
    assert connect(1, "meter", user=vhost, version=4, expiry=60).subscribe("orders") == [1]
    api.put("permissions", vhost, vhost, body={"configure": ".*", "write": "^$", "read": ".*"})
    client = connect(1, "meter", user=vhost, version=4, expiry=60)
    assert client.session_present
    with pytest.raises(EOFError):
        client.unsubscribe("orders")


@pytest.mark.parametrize("end", ["deletion", "policy"])
def test_packet_identifiers_end_with_a_session_that_has_no_expiry(cluster, vhost, connect, end):
    def stored():
        lines = [line for node in cluster.nodes for line in node.metrics().splitlines() if line.startswith("warren_mqtt_stored_packet_ids")]
        return sum(float(line.split()[-1]) for line in lines)

    for name, count in ("retired", 100), ("kept", 3):
        client = connect(1, name, version=4, expiry=60)
        for packet_id in range(1, count + 1):
            client.acknowledgement(PUBREC, client.start_publish("pay", b"", 2, packet_id=packet_id))
        client.disconnect()
    eventually(lambda: stored() == 103, TIMEOUT_S, "the identifiers are counted")
    if end == "deletion":
        cluster.api(2).delete("queues", vhost, "mqtt-subscription-retiredqos1")
    else:
        cluster.api(2).put("policies", vhost, "retired", body={"pattern": "retired", "definition": {"expires": 1}})
    eventually(lambda: stored() == 3, TIMEOUT_S, "the identifiers of the deleted session are freed")
    client = connect(2, "kept", expiry=60)
    assert [client.release(packet_id) for packet_id in (1, 2, 3, 4)] == [0, 0, 0, 0x92]
