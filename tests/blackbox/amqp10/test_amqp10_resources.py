"""AMQP 1.0 connections under the node's alarms, limits, timeouts and shutdown."""

import contextlib
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from amqp10_client import RECEIVER, SASL_HEADER, SENDER, Client, Terminated, bodies, frame
from amqp10_types import ACCEPTED, Message, composite
from launcher import TIMEOUT_S, Cluster, Node, logged
from targets import HOST, eventually

LIMIT_EXCEEDED = "amqp:resource-limit-exceeded"
#: The watermarks that raise each alarm, and that end it.
WATERMARKS = {"memory": ({"bytes": 0}, {"of_memory": 0.6}), "disk_free": ({"bytes": 1 << 50}, {"bytes": 1 << 20})}


@contextlib.contextmanager
def alarm(api, session, kind="memory"):
    """Raises an alarm, and waits until it has closed the session's window."""
    path, (raising, normal) = ("nodes", api.get("overview")["node"], "watermarks"), WATERMARKS[kind]
    api.put(*path, body={kind: raising})
    try:
        session.wait(lambda: session.remote_window <= 0)
        yield
    finally:
        api.put(*path, body={kind: normal})


def send_late(sender, body):
    """Sends a message as if it had been in flight when the window closed."""
    fields = sender.start_delivery()
    sender.frame(Message(body).encode(), **fields)
    return fields["delivery_id"]


def states(broker):
    return {row["container_id"]: row.get("state") for row in broker.api.get("vhosts", broker.vhost, "connections") if "container_id" in row}


@pytest.mark.parametrize("kind", WATERMARKS)
def test_alarm_holds_transfers_while_receivers_continue(broker, kind):
    address, session = broker.queue(), broker.session()
    sender, late = session.sender(address), [bytes([n]) * 100_000 for n in range(30)]
    broker.connect(container_id="idle").session()
    assert sender.send_all([b"1", b"2"]) == [ACCEPTED] * 2
    with alarm(broker.api, session, kind):
        eventually(lambda: states(broker) == {"test": "blocked", "idle": "running"}, TIMEOUT_S, "only the sender is blocked")
        assert broker.session().sync().incoming_window == 0
        held = [send_late(sender, body) for body in late]
        receiver = session.receiver(address)
        deliveries = receiver.drain()
        assert bodies(deliveries) == [b"1", b"2"]
        session.settle(deliveries[0].id, deliveries[1].id, ACCEPTED)
        eventually(lambda: broker.api.get("queues", broker.vhost, "q")["messages"] == 0, TIMEOUT_S, "the settlements apply")
        assert not session.outcomes.keys() & held
    assert [sender.outcome(delivery) for delivery in held] + [sender.send(b"last")] == [ACCEPTED] * 31
    assert bodies(receiver.drain()) == [*late, b"last"]


def test_message_that_an_alarm_interrupts_is_finished_for_a_client_with_receivers(broker):
    address, session, payload = broker.queue(), broker.session(), Message(b"body").encode()
    sender, receiver = session.sender(address), session.receiver(address, credit=1)
    sender.frame(payload[:1], more=True, **sender.start_delivery())
    session.sync()
    with alarm(broker.api, session):
        session.wait(lambda: session.remote_window > 0)
        sender.frame(payload[1:])
        assert receiver.echo().incoming_window == 0 and not session.outcomes
    assert receiver.receive().body == b"body"


def test_settled_sender_detaches_during_an_alarm(broker):
    address, session = broker.queue(), broker.session()
    sender = session.sender(address, settled=True)
    with alarm(broker.api, session):
        send_late(sender, b"held")
        assert not sender.detach().error
        receiver = session.receiver(address, handle=sender.handle)
        assert not receiver.drain()
    receiver.flow(1)
    assert receiver.receive().body == b"held"


def test_session_with_a_settled_sender_ends_during_an_alarm(broker):
    address, session = broker.queue(), broker.session()
    sender = session.sender(address, settled=True)
    with alarm(broker.api, session):
        send_late(sender, b"held")
        session.end()
        receiver = session.client.session().receiver(address)
        assert not receiver.drain()
    receiver.flow(1)
    assert receiver.receive().body == b"held"


@pytest.mark.suite("scenarios")
def test_receivers_continue_when_an_alarm_has_filled_the_backlogs(tmp_path):
    with Node(tmp_path, {"limits.memory_watermark": "64MiB"}) as node, Client((HOST, node.amqp)) as client:
        node.api().put("queues", "/", "q", body={"durable": True})
        session, late = client.session(), [bytes([n]) * 130_000 for n in range(160)]
        sender, receiver = session.sender("/queues/q"), session.receiver("/queues/q")
        assert sender.send(b"m") == ACCEPTED
        with alarm(node.api(), session, "disk_free"):
            held = [send_late(sender, body) for body in late]
            assert bodies(receiver.drain()) == [b"m"]
            assert sender.outcome(held[-1]).error.condition == LIMIT_EXCEEDED
        accepted = [body for body, delivery in zip(late, held, strict=True) if sender.outcome(delivery) == ACCEPTED]
        assert len(accepted) > 100 and bodies(receiver.drain()) == accepted


def test_frames_that_wait_for_a_handle_survive_the_end_of_the_input(broker):
    address, session = broker.queue(), broker.session()
    source = {"role": RECEIVER, "source": composite("source", address=address)}
    target = {"role": SENDER, "target": composite("target", address=address)}
    frames = [composite("attach", name="r", handle=0, **source), composite("detach", handle=0)] * 20 + [composite("attach", name="s", handle=0, **target)]
    transfer = frame(composite("transfer", handle=0, delivery_id=0, settled=True), payload=Message(b"m").encode())
    session.client.write(b"".join(map(frame, frames)) + transfer)
    session.client.sock.shutdown(socket.SHUT_WR)
    assert broker.session().receiver(address, credit=1).receive().body == b"m"


def test_message_before_a_close_survives_the_end_of_the_input(broker):
    assert broker.session().sender(broker.queue()).send(b"") == ACCEPTED, "the shard has a leader"
    client = broker.session().client
    # The message waits while the bare address declares its queue.
    attach = composite("attach", name="s", handle=0, role=SENDER, target=composite("target", address="new", durable=1))
    transfer = frame(composite("transfer", handle=0, delivery_id=0, settled=True), payload=Message(b"m").encode())
    client.write(frame(attach) + transfer + frame(composite("close")))
    client.sock.shutdown(socket.SHUT_WR)
    assert broker.session().receiver("new", credit=1, source={"durable": 1}).receive().body == b"m"


def test_message_before_a_close_survives_a_failed_heartbeat(broker):
    address, client = broker.queue(), broker.connect(idle_time_out=1000)
    session = client.session()
    sender = session.sender(address, settled=True)
    with alarm(broker.api, session):
        send_late(sender, b"m")
        client.send(composite("close"))
        eventually(lambda: states(broker) == {"test": "closing"}, TIMEOUT_S, "the close waits")
        client.drop()
        # The second heartbeat to a closed socket fails.
        clock = broker.connect(idle_time_out=1000)
        clock.wait(lambda: clock.heartbeats >= 3)
    assert broker.session().receiver(address, credit=1).receive().body == b"m"


def test_blocked_client_that_disconnects_releases_its_deliveries(broker):
    address, session = broker.queue(), broker.session()
    sender = session.sender(address)
    assert sender.send(b"m") == ACCEPTED and session.receiver(address, credit=1).receive()
    with alarm(broker.api, session):
        send_late(sender, b"held")
        session.client.drop()
        assert broker.session().receiver(address, credit=1).receive().body == b"m"


def test_messages_beyond_the_publish_window_arrive_before_the_close(broker):
    address, client, sent = broker.queue(), broker.connect(), [bytes([n]) * 200_000 for n in range(100)]
    sender = client.session().sender(address, settled=True)
    for body in sent:
        sender.transfer(body)
    closed = client.close()
    assert closed.frame and not closed.condition
    assert bodies(broker.session().receiver(address, credit=100).take(100)) == sent


def test_connection_limit_covers_both_versions(broker):
    broker.api.put("vhost-limits", broker.vhost, "max-connections", body={"value": 2})
    broker.channel()
    first = broker.connect()
    refusal = broker.connect().wait_closed()
    assert refusal.condition == LIMIT_EXCEEDED and "limit" in refusal.description
    first.close()
    assert broker.session().remote


def test_sessions_count_towards_the_channel_limit(broker):
    broker.api.put("users", "limited", body={"password": "p", "tags": ""})
    broker.api.put("permissions", broker.vhost, "limited", body={"configure": "", "write": "", "read": ""})
    broker.api.put("user-limits", "limited", "max-channels", body={"value": 1})
    client = broker.connect(user="limited", password="p")
    client.session().end()
    client.session().sync()
    with pytest.raises(Terminated, match=LIMIT_EXCEEDED):
        broker.connect(user="limited", password="p").session().sync()


def test_empty_frames_follow_the_clients_idle_timeout(broker):
    quiet, client = broker.connect(), broker.connect(idle_time_out=1000)
    client.wait(lambda: client.heartbeats >= 3)
    assert quiet.session().remote and quiet.heartbeats == 0


def test_silent_client_is_closed(tmp_path):
    with Node(tmp_path, {"limits.heartbeat_s": 1}) as node, Client((HOST, node.amqp)) as client:
        assert (client.remote.idle_time_out, client.wait_closed().condition) == (500, LIMIT_EXCEEDED)
        logged(node, "connection closed", LIMIT_EXCEEDED)


def test_shutdown_closes_connections_of_the_default_virtual_host(tmp_path):
    with Node(tmp_path, {"default.vhost": "main"}) as node, Client((HOST, node.amqp), hostname="localhost") as client:
        assert [row["vhost"] for row in node.api().get("connections")] == ["main"]
        node.process.send_signal(signal.SIGTERM)
        assert "shutdown" in client.wait_closed().description
        client.drop()
        assert node.process.wait(TIMEOUT_S) == 0


@pytest.mark.suite("scenarios")
def test_partial_messages_that_raise_the_alarm_are_finished(tmp_path):
    with Node(tmp_path, {"limits.memory_watermark": "48MiB"}) as node, contextlib.ExitStack() as clients, ThreadPoolExecutor(16) as pool:
        node.api().put("queues", "/", "q", body={"durable": True})
        senders = [clients.enter_context(Client((HOST, node.amqp), timeout=120)).session().sender("/queues/q") for _ in range(16)]
        assert list(pool.map(lambda sender: sender.send_all([bytes(12 << 20)] * 2), senders)) == [[ACCEPTED] * 2] * 16
        assert "memory alarm raised" in node.log


@pytest.mark.suite("scenarios")
def test_incomplete_handshakes_time_out(broker):
    clients = [broker.connect(handshake=False) for _ in range(3)]
    clients[0].write(SASL_HEADER[:6])
    clients[1].write(SASL_HEADER)
    clients[2].login()
    assert [client.wait_closed().frame for client in clients] == [None] * 3
    logged(broker.node, "handshake timed out")


@pytest.mark.suite("scenarios")
def test_links_continue_while_their_queues_leader_is_drained(tmp_path):
    with Cluster(tmp_path, shards=3) as cluster:
        cluster.settle()
        api = cluster.api(1)
        api.put("queues", "/", "q", body={"durable": True})
        leader = eventually(lambda: api.get("queues", "/", "q")["leader"], TIMEOUT_S)
        with Client(cluster.amqp(cluster.number_of(leader) % 3 + 1)) as client:
            session = client.session()
            sender, receiver = session.sender("/queues/q"), session.receiver("/queues/q", credit=5)
            assert (sender.send(b"1"), receiver.receive().body) == (ACCEPTED, b"1")
            api.post("cluster", "drain", leader)
            eventually(lambda: api.get("queues", "/", "q").get("leader") not in (leader, None), TIMEOUT_S, "the leader moves")
            assert (sender.send(b"2"), receiver.receive().body) == (ACCEPTED, b"2")
