"""Management requests and attaches that coincide with an alarm, a token renewal or a lost majority."""

import threading

import pytest

from amqp10_client import RECEIVER, Client, Receiver
from amqp10_types import ACCEPTED, Message, composite
from identity import STATIC_KEY, SigningKey, WebService, http_backend, node_with
from launcher import TIMEOUT_S, Cluster
from targets import HOST, eventually

KEY = SigningKey("k1", "ES256")


def test_consumer_can_declare_and_purge_during_an_alarm(broker):
    publishing, earlier = broker.session(), broker.session().management()
    assert publishing.sender(broker.queue("q", "classic")).send(b"m") == ACCEPTED
    watermarks = "nodes", broker.api.get("overview")["node"], "watermarks"
    broker.api.put(*watermarks, body={"memory": {"bytes": 0}})
    try:
        publishing.wait(lambda: publishing.remote_window <= 0)
        later = publishing.client.session().management()
        for link in [earlier, later] * 20:
            assert link.request("PUT", "/queues/q", {})[0] == 200
        assert later.request("DELETE", "/queues/q/messages") == (200, {"message_count": 1})
        publishing.management()
        assert publishing.sync().incoming_window == 0
    finally:
        broker.api.put(*watermarks, body={"memory": {"of_memory": 0.6}})


def test_receiver_that_attaches_during_a_renewal_stays(tmp_path):
    answering = threading.Event()
    answering.set()
    (tmp_path / "k1.pub").write_bytes(KEY.pem())
    config = {"auth.backends": ["internal", "oauth2"], "auth.permissions_from.oauth2": "http", "auth.timeout_ms": "60s", "auth.cache_s": 0}
    with (
        WebService(lambda _, asked: "allow" if "name" in asked or answering.wait(60) else "deny") as service,
        node_with(tmp_path, config | STATIC_KEY | http_backend(service)) as node,
        Client((HOST, node.amqp), password=KEY.token()) as client,
    ):
        session = client.session()
        session.receiver("q").detach()
        link = session.management()
        link.receiver.flow(1)
        answering.clear()
        link.sender.transfer(Message(value=KEY.token().encode(), properties={"to": "/auth/tokens", "subject": "PUT"}))
        receiver = Receiver(session, {"role": RECEIVER, "source": composite("source", address="q"), "target": composite("target")})
        session.sync()
        answering.set()
        assert link.receiver.receive().message.properties["subject"] == "204"
        assert receiver.attached().drain() == []


@pytest.mark.slow
def test_dynamic_queue_is_deleted_once_the_majority_returns(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster, Client(cluster.amqp(1), timeout=TIMEOUT_S) as client:
        session = client.session()
        sender = session.sender(None, target={"dynamic": True})
        cluster.kill(2), cluster.kill(3)
        # This deletion may still enter the log. Once it has failed, the node has no leader.
        session.management().request("DELETE", "/exchanges/none")
        sender.detach()
        cluster.heal()
        eventually(lambda: not cluster.api(1).get("queues"), 30, "the queue is deleted")
        session.sync()
