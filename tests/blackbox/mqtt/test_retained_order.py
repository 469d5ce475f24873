"""Retained publishes have one order, for the store and for every subscriber, and outlast a lost connection."""

import itertools
import signal
import threading

import pytest

from launcher import TIMEOUT_S, Cluster
from mqtt_client import PUBACK, PUBCOMP, PUBREC, PUBREL, Client
from programs import warrenctl
from targets import eventually


def publish_all(client, messages, qos=1):
    """Sends (topic, payload, retain) without waiting, and then checks the acknowledgements."""
    ids = [client.start_publish(topic, payload, qos, retain) for topic, payload, retain in messages]
    assert all(client.acknowledgement(PUBACK, packet_id) < 0x80 for packet_id in ids if qos)


def numbered(topic, numbers, retain=True):
    return [(topic, b"%d" % number, retain) for number in numbers]


def test_concurrent_writers_have_one_order_for_the_store_and_all_subscribers(connect):
    subscribers = [connect(1), connect(2, "resident", expiry=60), connect(3, version=4)]
    for subscriber in subscribers:
        subscriber.subscribe("lamp/#")
    writers = [connect(node) for node in (1, 2, 3)]
    for topic in range(100):
        ids = [writer.start_publish(f"lamp/{topic}", b"%d" % number, retain=True) for number, writer in enumerate(writers)]
        assert [writer.acknowledgement(PUBACK, each) for writer, each in zip(writers, ids, strict=True)] == [0, 0, 0]
    seen = [[(m.topic, m.payload) for m in (subscriber.receive() for _ in range(300))] for subscriber in subscribers]
    assert seen[0] == seen[1] == seen[2]
    late = connect(2)
    late.subscribe("lamp/#")
    assert {m.topic: m.payload for m in (late.receive() for _ in range(100))} == dict(seen[0])


@pytest.mark.parametrize("qos", [0, 1])
def test_retained_and_other_publishes_of_one_client_keep_their_order(connect, qos):
    subscribers = [connect(2), connect(3, "resident", expiry=60)]
    for subscriber in subscribers:
        subscriber.subscribe("meter")
    writer = connect(1)
    for batch in range(20):
        publish_all(writer, [("meter", b"%d" % n, n % 3 == 0 or n % 7 == 0) for n in range(batch * 25, batch * 25 + 25)], qos)
    for subscriber in subscribers:
        assert subscriber.payloads(500) == [b"%d" % n for n in range(500)]
    late = connect(1)
    late.subscribe("meter")
    assert late.receive().payload == b"498"


def test_new_subscriber_of_a_busy_topic_gets_the_retained_value_and_then_every_later_one(connect):
    writer, done = connect(1), threading.Event()
    writer.publish("meter", b"0", retain=True)

    def count():
        for batch in range(1, 20_000):
            if not done.is_set():
                publish_all(writer, numbered("meter", range(batch * 5 - 4, batch * 5 + 1)))

    thread = threading.Thread(target=count)
    thread.start()
    try:
        for attempt in range(24):
            reader = connect(1 + attempt % 3)
            reader.subscribe("meter", qos=attempt % 2)
            messages = [reader.receive() for _ in range(12)]
            reader.drop()
            first = int(messages[0].payload)
            assert [(int(m.payload), m.retain) for m in messages] == [(first + n, n == 0) for n in range(12)]
    finally:
        done.set()
        thread.join()


def test_retained_value_follows_the_backlog_of_a_session_that_subscribes_again(connect):
    device = connect(1, "pump", expiry=60)
    device.subscribe("level")
    device.disconnect()
    publish_all(connect(2), numbered("level", range(50)))
    device = connect(3, "pump", expiry=60, receive_max=2)
    device.subscribe("level")
    messages = [device.receive() for _ in range(51)]
    assert [(int(m.payload), m.retain) for m in messages] == [*((n, False) for n in range(50)), (49, True)]


@pytest.mark.parametrize("steps", [("subscribe", "unsubscribe"), ("unsubscribe", "subscribe")])
def test_replacing_a_filter_keeps_its_backlog(connect, steps):
    device = connect(1, receive_max=1)
    device.subscribe("tank/#")
    publish_all(connect(2), [("tank/level", b"%d" % n, n % 2 == 0) for n in range(21)])
    for step in steps:
        getattr(device, step)("tank/level" if step == "subscribe" else "tank/#")
    assert device.payloads(22) == [b"%d" % n for n in (*range(21), 20)]


def test_unsubscribing_lets_no_older_value_follow_the_retained_one(connect):
    writer = connect(1)
    for attempt in range(20):
        topic, device = f"busy/{attempt}", connect(2, receive_max=1)
        device.subscribe("other")
        publish_all(writer, numbered(topic, [0]))
        ids = [writer.start_publish(topic, b"%d" % n, retain=True) for n in range(1, 300)]
        device.subscribe(topic)
        first = device.receive(acknowledge=False)
        device.unsubscribe("other")
        device.send(PUBACK, first.id.to_bytes(2))
        assert max(writer.acknowledgement(PUBACK, each) for each in ids) < 0x80
        publish_all(writer, numbered(topic, [300]))
        later = range(int(first.payload) + 1, 301)
        assert device.payloads(len(later)) == [b"%d" % n for n in later]


def test_restored_messages_are_not_taken_for_repeats(cluster, vhost, connect, tmp_path):
    node, queue = cluster.nodes[0], "mqtt-subscription-pumpqos1"
    device = connect(1, "pump", expiry=60)
    device.subscribe("level")
    device.disconnect()
    publish_all(connect(2), numbered("level", range(5)))
    warrenctl(node, "backup", "create", tmp_path / "backup", "-p", vhost, "--queue", queue)
    cluster.api(1).delete("queues", vhost, queue, "contents")
    publish_all(connect(2), numbered("level", [5]))
    warrenctl(node, "backup", "restore", tmp_path / "backup", "--append", "--yes")
    assert connect(3, "pump", expiry=60).payloads(6) == [b"%d" % n for n in (5, *range(5))]


@pytest.mark.parametrize("version", [4, 5])
def test_resumed_session_gets_exactly_the_retained_messages_that_it_has_not_acknowledged(connect, version):
    topics = [f"config/{n:03}" for n in range(300)]
    publish_all(connect(1), [(topic, bytes(2000), True) for topic in topics])
    device = connect(1, "pump", version=version, expiry=60, receive_max=100)
    device.subscribe("config/#")
    assert [device.receive().topic for _ in range(150)] == topics[:150]
    unacknowledged = [device.receive(acknowledge=False) for _ in range(100)]
    device.drop()
    device = connect(2, "pump", version=version, expiry=60)
    again = [device.receive() for _ in range(150)]
    assert [(m.topic, m.retain) for m in again] == [(topic, True) for topic in topics[150:]]
    assert [(m.id, m.dup) for m in again[:100]] == [(m.id, True) for m in unacknowledged]
    assert not any(m.dup for m in again[100:])
    device.disconnect()
    device = connect(3, "pump", version=version, expiry=60)
    connect(1).publish("config/end", b"live")
    assert device.receive().payload == b"live"


def test_retained_message_at_qos_2_is_released_instead_of_repeated(connect):
    writer = connect(1)
    for topic in ("valve/a", "valve/b"):
        writer.publish(topic, b"open", qos=2, retain=True)
    device = connect(1, "pump", expiry=60)
    device.subscribe("valve/+", qos=2)
    first, second = device.receive(acknowledge=False), device.receive(acknowledge=False)
    device.send(PUBREC, first.id.to_bytes(2))
    device.acknowledgement(PUBREL, first.id)
    device.drop()
    device = connect(2, "pump", expiry=60)
    device.acknowledgement(PUBREL, first.id)
    again = device.receive(acknowledge=False)
    assert (again.topic, again.id, again.dup) == ("valve/b", second.id, True)


@pytest.mark.parametrize("change", ["replacement", "deletion", "unsubscribe"])
def test_identifier_of_a_retained_message_at_qos_2_is_released_if_that_cannot_be_sent_again(connect, change):
    writer, device = connect(1), connect(1, "pump", expiry=60)
    writer.publish("valve", b"open", qos=2, retain=True)
    device.subscribe("valve", qos=2)
    held = device.receive(acknowledge=False)
    if change == "unsubscribe":
        device.unsubscribe("valve")
    device.disconnect()
    payload = b"" if change == "deletion" else b"shut"
    writer.publish("valve", payload, retain=True)
    device = connect(2, "pump", expiry=60)
    device.acknowledgement(PUBREL, held.id)
    # Many clients pass a message on at its PUBREL, so no newer one may precede that.
    assert device.waiting == []
    device.send(PUBCOMP, held.id.to_bytes(2))
    expected = {"replacement": [b"shut", b"shut"], "deletion": [b""], "unsubscribe": []}[change]
    assert device.payloads(len(expected)) == expected


def test_other_retained_messages_avoid_an_identifier_that_the_client_may_hold(connect):
    writer, device = connect(1), connect(1, "pump", expiry=60)
    writer.publish("valve", b"open", qos=2, retain=True)
    device.subscribe("valve", qos=2)
    held = device.receive(acknowledge=False)
    # These take more than all identifiers of retained messages, and the next connection sends them first.
    for batch in range(8):
        publish_all(writer, [(f"config/{batch}/{n}", b"x", True) for n in range(1000)])
    device.subscribe("config/#")
    device.disconnect()
    device = connect(2, "pump", expiry=60)
    *others, again = (device.receive() for _ in range(8001))
    assert held.id not in {message.id for message in others if not message.dup}
    assert (again.topic, again.id, again.dup) == ("valve", held.id, True)


def test_unsubscribing_ends_the_retained_messages_for_good(connect):
    publish_all(connect(1), [(f"config/{n}", b"x", True) for n in range(5)])
    device = connect(1, "pump", expiry=60, receive_max=1)
    device.subscribe("config/#", "live")
    assert device.receive(acknowledge=False).retain
    device.unsubscribe("config/#")
    device.disconnect()
    device = connect(2, "pump", expiry=60)
    connect(1).publish("live", b"first")
    assert device.receive().payload == b"first"


def test_retained_will_precedes_the_next_publish_of_its_client(connect):
    watcher = connect(3)
    watcher.subscribe("status")
    for attempt in range(6):
        connect(1 + attempt % 3, "pump", will={"topic": "status", "payload": b"offline", "retain": True})
        successor = connect(1 + (attempt + 1) % 3, "pump")
        successor.publish("status", b"online", retain=attempt % 2 == 0)
        assert watcher.payloads(2) == [b"offline", b"online"]
        successor.disconnect()


def test_retained_messages_of_a_session_survive_its_node(tmp_path):
    with Cluster(tmp_path, 3, shards=2, protocols=True) as cluster:
        topics = {f"config/{n}" for n in range(250)}
        publish_all(Client(cluster.nodes[1].mqtt, "guest"), [(topic, b"x", True) for topic in topics])
        device = Client(cluster.nodes[0].mqtt, "guest", "pump", expiry=600, receive_max=10)
        device.subscribe("config/#")
        assert device.receive(acknowledge=False).retain
        cluster.kill(1)
        device = Client(cluster.nodes[1].mqtt, "guest", "pump", expiry=600)
        assert device.session_present
        assert {device.receive().topic for _ in topics} == topics


def test_refusal_is_reported_although_the_leader_of_the_store_changes(tmp_path):
    with Cluster(tmp_path, 3, shards=1, protocols=True) as cluster:
        api = cluster.api(1)
        api.put("queues", "/", "full", body={"durable": True, "arguments": {"x-max-length": 0, "x-overflow": "reject-publish"}})
        api.post("bindings", "/", "e", "amq.topic", "q", "full", body={"routing_key": "level"})
        leader = cluster.nodes[cluster.number_of(api.get("ring")["placements"][0]["leader"]) - 1]
        writers = [Client(node.mqtt, "guest") for node in cluster.nodes if node is not leader] * 2
        stopping, codes = threading.Thread(target=leader.stop, args=(signal.SIGTERM,)), []
        for batch in range(20_000):
            sent = [(writer, writer.start_publish("level", b"x", retain=True)) for writer in writers for _ in range(30)]
            if batch == 3:
                stopping.start()
            codes.extend(writer.acknowledgement(PUBACK, packet_id) for writer, packet_id in sent)
            if batch > 3 and not stopping.is_alive():
                break
        assert [n for n, code in enumerate(codes) if code != 0x97] == []


def test_queue_without_a_majority_does_not_delay_the_retained_publishes_of_other_topics(tmp_path):
    with Cluster(tmp_path, 5, shards=5, protocols=True) as cluster:
        cluster.settle()
        api = cluster.api(1)
        Client(cluster.nodes[0].mqtt, "guest").publish("lamp", b"off", retain=True)
        leader = next(node for node in cluster.nodes if "warren_mqtt_retained_messages 1" in node.metrics().splitlines())
        placements = api.get("ring")["placements"]
        needed = [set(shard["replicas"]) for shard in placements if shard["leader"] == leader.name]
        pairs = (pair for shard in placements for pair in itertools.combinations(shard["replicas"], 2))
        victims = next(pair for pair in pairs if leader.name not in pair and not any(replicas >= set(pair) for replicas in needed))
        for name in map(str, itertools.count()):
            api.put("queues", "/", name, body={"durable": True, "arguments": {"x-queue-type": "quorum"}})
            if set(victims) <= set(api.get("queues", "/", name)["members"]):
                break
        api.post("bindings", "/", "e", "amq.topic", "q", name, body={"routing_key": "camera.#"})
        cameras, writer, reader = [Client(leader.mqtt, "guest") for _ in range(40)], Client(leader.mqtt, "guest"), Client(leader.mqtt, "guest")
        reader.subscribe("lamp")
        cluster.kill(*map(cluster.number_of, victims))
        assert cameras[0].publish("camera", b"first", retain=True) == 0x83
        # If each window of these waited for a leader, the writer would time out.
        ids = [[camera.start_publish(f"camera/{n}/{m}", bytes(10_000), retain=True) for m in range(100)] for n, camera in enumerate(cameras)]
        eventually(lambda: "warren_mqtt_retained_messages 4002" in leader.metrics().splitlines(), TIMEOUT_S, "the store has them")
        assert writer.publish("lamp", b"on", retain=True) == 0
        assert reader.payloads(2) == [b"off", b"on"]
        assert {camera.acknowledgement(PUBACK, each) for camera, sent in zip(cameras, ids, strict=True) for each in sent} == {0x83}
