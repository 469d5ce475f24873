"""An operator can reconstruct an incident from the log: its cause, its author and the next step."""

from __future__ import annotations

import contextlib
import json
import re
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pika
import pytest
from amqp import Connection
from launcher import TIMEOUT_S, Cluster, Node, lines_with, listen, logged
from programs import warrenctl
from targets import HOST, ApiError, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("incidents")
    with Cluster(directory, 3, {"log.stuck_consumer_s": 1}, shards=2) as cluster:
        cluster.settle()
        yield cluster


def connect(node: Node, name: str, **options: object) -> pika.BlockingConnection:
    properties = {"connection_name": name}
    parameters = pika.ConnectionParameters(HOST, node.amqp, client_properties=properties, **options)
    return pika.BlockingConnection(parameters)


def identity(name: str) -> tuple[str, ...]:
    """Returns the fields that identify a client."""
    return f"peer={HOST}:", 'user="guest"', 'vhost="/"', f'client="{name}"'


def test_start_logs_version_and_listeners(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    version = node.api().get("overview")["product_version"]
    assert f'starting Warren version="{version}" node="node1"' in node.log.splitlines()[0]
    logged(node, "listening", f"amqp={HOST}:{node.amqp}", f"http={HOST}:{node.http}")


def test_channel_error_names_client_and_reply_text(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with connect(node, "billing") as connection, pytest.raises(pika.exceptions.ChannelClosed):
        connection.channel(7).queue_declare("missing", passive=True)
    reply = "NOT_FOUND - no queue 'missing' in vhost '/'"
    logged(node, "WARN", "channel closed", "channel=7 code=404", reply, *identity("billing"))
    logged(node, "INFO", "connection closed", 'closed_by="client"', *identity("billing"))


def test_close_is_attributed_to_its_initiator(cluster: Cluster) -> None:
    node = cluster.nodes[0]

    def open_connection(name: str) -> Connection:
        return Connection(cluster.amqp(1), properties={"connection_name": name})

    open_connection("vanishes").drop()
    logged(node, "WARN", "connection closed", 'closed_by="client"', *identity("vanishes"))

    faulty = open_connection("faulty")
    faulty.send(9, "basic.qos")
    faulty.expect_close(504)
    faulty.drop()
    logged(node, "WARN", 'closed_by="broker" code=504', "CHANNEL_ERROR", *identity("faulty"))

    evicted = open_connection("evicted")
    name = f"{HOST}:{evicted.sock.getsockname()[1]} -> {HOST}:{node.amqp}"
    eventually(lambda: cluster.api(2).delete("connections", name), TIMEOUT_S)
    evicted.expect_close(320)
    evicted.drop()
    logged(node, 'closed_by="broker" code=320', "Closed via management API", *identity("evicted"))
    logged(cluster.nodes[1], 'action="connection.close"', name, 'user="guest"')


def test_refused_logins_and_handshakes_give_reason(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        connect(node, "typo", credentials=pika.PlainCredentials("guest", "s3cret"))
    logged(node, "WARN", "AMQP login refused", 'user="guest"', 'client="typo"', "wrong password")
    with pytest.raises(ApiError):
        cluster.api(1, "mallory", "s3cret").get("whoami")
    logged(node, "WARN", "HTTP API login refused", f"peer={HOST}:", 'user="mallory"')
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        connect(node, "lost", virtual_host="nowhere")
    logged(node, "WARN", "before it was opened", 'client="lost"', "code=530", "nowhere")
    assert "s3cret" not in node.log


def test_administrative_changes_name_their_author(cluster: Cluster) -> None:
    node, alice = cluster.nodes[0], cluster.api(1, "alice", "s3cret")
    node.api().put("users", "alice", body={"password": "s3cret", "tags": "administrator"})
    alice.put("permissions", "/", "alice", body={"configure": ".*", "write": ".*", "read": ".*"})
    alice.put("policies", "/", "short", body={"pattern": "^x", "definition": {"max-length": 1}})
    with connect(node, "application") as connection:
        channel = connection.channel()
        channel.queue_declare("routine", durable=True)
        alice.delete("queues", "/", "routine", "contents")
        channel.queue_delete("routine")
    for action, target, user in [
        ("user.declare", "alice", "guest"),
        ("permission.set", "alice", "alice"),
        ("policy.set", "short", "alice"),
        ("queue.purge", "routine", "alice"),
        ("queue.delete", "routine", "guest"),
    ]:
        fields = f'action="{action}"', f'object="{target}"', f'user="{user}" peer={HOST}:'
        logged(node, "administrative change", *fields)
    assert not lines_with(node, 'action="queue.declare"', "routine")
    assert "s3cret" not in node.log


def test_repeated_lines_are_limited_and_counted(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with connect(node, "looping") as connection:
        for _ in range(60):
            with pytest.raises(pika.exceptions.ChannelClosed):
                connection.channel().queue_declare("looped", passive=True)

    def counts() -> list[int]:
        lines = lines_with(node, "channel closed", "'looped'")
        return [int((re.findall(r" repeated=(\d+)$", line) or [1])[0]) for line in lines]

    eventually(lambda: sum(counts()) == 60, TIMEOUT_S, "every error is counted")
    assert counts()[:10] == [1] * 10 and len(counts()) < 30


def test_log_level_changes_at_runtime(cluster: Cluster) -> None:
    first, second, _ = cluster.nodes

    def levels() -> list[str]:
        rows = json.loads(warrenctl(first, "log", "level", "--output", "json").stdout)
        return [row["log_level"] for row in rows]

    def probe(node: Node) -> str:
        with socket.create_connection((HOST, node.amqp)) as sock:
            return f"peer={HOST}:{sock.getsockname()[1]} "

    assert levels() == ["info"] * 3
    warrenctl(first, "log", "level", "DEBUG", "--node", "node2")
    assert levels() == ["info", "debug", "info"]
    logged(second, "log level changed", 'level="debug"', 'user="guest"')
    probe(first)
    logged(second, "DEBUG", probe(second))
    assert not lines_with(first, "DEBUG")

    warrenctl(first, "log", "level", "error")
    assert levels() == ["error"] * 3
    connect(second, "unseen").close()
    assert not lines_with(second, "connection opened", "unseen")
    warrenctl(first, "log", "level", "info")

    warrenctl(first, "log", "level", "loud", status=64)
    assert warrenctl(first, "log", "level", "--node", "node9", status=None).returncode != 0
    for name, level, status in [("node1", "loud", 400), ("node1", 3, 400), ("node9", "info", 404)]:
        with pytest.raises(ApiError) as refusal:
            first.api().put("nodes", name, "log-level", body={"level": level})
        assert refusal.value.status == status
    assert levels() == ["info"] * 3


def test_wrong_binding_key_is_logged_once(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with connect(node, "shop") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", durable=True)
        channel.queue_bind("orders", "amq.topic", "order.created")
        for key in ["order.created"] + ["orders.created"] * 20:
            channel.basic_publish("amq.topic", key, b"")
    (line,) = lines_with(node, "WARN", "unroutable message", *identity("shop"))
    assert 'exchange="amq.topic" routing_key="orders.created"' in line
    assert "no binding" in line and "warrenctl routing explain" in line


def test_stuck_consumer_is_logged_once(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    with connect(node, "worker") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=2)

        def consume(queue: str, auto_ack: bool = False) -> None:
            channel.queue_declare(queue, durable=True)
            for _ in range(3):
                channel.basic_publish("", queue, b"")
            channel.basic_consume(queue, lambda *_: None, auto_ack, consumer_tag=f"{queue}-tag")

        consume("healthy", auto_ack=True)
        consume("jobs")
        fields = 'queue="jobs" consumer_tag="jobs-tag" unacked=2', *identity("worker")
        logged(node, "WARN", "consumer is stuck", "warrenctl connection close", *fields)
        # This one is logged several checks later.
        consume("later")
        logged(node, "consumer is stuck", 'queue="later"')
    assert len(lines_with(node, "consumer is stuck")) == 2


def test_disk_alarm_names_node_and_remedy_on_every_node(cluster: Cluster) -> None:
    def set_limit(limit: int) -> None:
        cluster.api(1).put("nodes", "node2", "watermarks", body={"disk_free": {"bytes": limit}})

    set_limit(1 << 60)
    try:
        logged(cluster.nodes[1], "disk alarm raised", "free_bytes=", f"limit_bytes={1 << 60}")
        for node in cluster.nodes:
            logged(node, "WARN", "disk alarm raised", "node2", "free up disk space")
            logged(node, "WARN", "blocking publishers", "low on disk")
    finally:
        set_limit(0)
    for node in cluster.nodes:
        logged(node, "INFO", "disk alarm cleared", "node2")
        logged(node, "unblocking publishers")


def test_lost_and_regained_quorum_names_nodes_and_queues(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.api().put("queues", "/", "affected", body={"durable": True})
    queues = f"queues={len(node.api().get('queues'))}"
    ids = [row["node_id"] for row in node.api().get("nodes")]
    cluster.kill(3)
    logged(node, "WARN", "the cluster has a quorum", 'nodes_down="node3"')
    logged(node, 'action="node.down" node="node3"')
    cluster.kill(2)
    down = 'nodes_down="node2,node3"'
    logged(node, "WARN", "cluster lost quorum", down, queues, "start the nodes")
    cluster.start(2, 3)
    logged(node, "INFO", "cluster regained quorum", "nodes_back=", queues)
    logged(node, "all nodes are reachable")

    for each in cluster.nodes:
        assert "NodeId(" not in each.log
        # An id is shown only where it is introduced, next to the node's name.
        bare_id = re.compile(rf'(?<!id=")(?<!id )({"|".join(ids)})')
        assert [line for line in each.log.splitlines() if bare_id.search(line)] == []


@pytest.mark.suite("scenarios")
def test_leader_without_quorum_marks_no_node_down(tmp_path: Path) -> None:
    with Cluster(tmp_path, shards=3) as cluster:
        number = cluster.leader(1)
        leader = cluster.nodes[number - 1]
        cluster.kill(*(other for other in cluster.all() if other != number))
        logged(leader, "cluster lost quorum")
        earlier = len(lines_with(leader, "marking node"))
        # Longer than a proposal takes to time out.
        time.sleep(11)
        assert len(lines_with(leader, "marking node")) == earlier


def test_shards_without_quorum_are_logged_with_their_queues(tmp_path: Path) -> None:
    with Cluster(tmp_path, 5, shards=2) as cluster:
        cluster.settle()
        eventually(lambda: all(m["voter"] for m in cluster.view(1)["members"]), TIMEOUT_S)
        for number in range(8):
            cluster.api(1).put("queues", "/", f"q{number}", body={"durable": True})
        down = cluster.api(1).get("ring")["placements"][0]["replicas"][:2]
        node = next(node for node in cluster.nodes if node.name not in down)
        cluster.kill(*map(cluster.number_of, down))
        line = logged(node, "WARN", "shards lost quorum", ",".join(sorted(down)), 'shards="0')

        def unavailable() -> int:
            return sum(row["state"] != "running" for row in node.api().get("queues"))

        count = int(line.rsplit("queues=", 1)[1])
        eventually(lambda: unavailable() == count > 0, TIMEOUT_S, "the API agrees with the log")
        cluster.start(*map(cluster.number_of, down))
        logged(node, "INFO", "shards regained quorum", 'shards="0')


def reissue(cluster: Cluster, name: str, seconds: int) -> None:
    """Replaces a certificate with one that expires in `seconds`."""
    directory = cluster.authority.folder
    (directory / "index").write_text("")
    (directory / "ca.cnf").write_text("[own]\ndatabase = index\nserial = serial\npolicy = any\n[any]\ncommonName = supplied\n")
    start, end = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + offset)) for offset in (-3600, seconds))
    command = f"""openssl ca -batch -notext -config ca.cnf -name own -cert ca.pem -keyfile ca.key -md default -rand_serial -outdir .
        -startdate {start} -enddate {end} -extfile {name}.extensions -in {name}.csr -out {name}.pem"""
    subprocess.run(command.split(), cwd=directory, capture_output=True, timeout=30, check=True)


@pytest.mark.suite("scenarios")
def test_expired_certificates_are_named_with_remedy(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, shards=2) as cluster:
        first, _, third = cluster.nodes
        logged(first, "WARN", "peer certificate expires soon", "node1.pem", "days_left=1")
        third.stop()
        server = cluster.authority.issue("server")
        reissue(cluster, "server", -60)
        reissue(cluster, "node3", 8)
        port = listen(third, "http.tls_listen")
        third.config["client_tls"] = {"certificate": f"{server}.pem", "key": f"{server}.key"}
        third.start()
        logged(third, "ERROR", "peer certificate has expired", "node3.pem", "replace the file")
        logged(third, "ERROR", "client certificate has expired", "server.pem", "replace the file")
        # Existing links outlive the certificate.
        first.stop()
        first.start()
        logged(first, "WARN", "node3", "expired certificate; renew it")

        context = ssl.create_default_context(cafile=cluster.authority.folder / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with socket.create_connection((HOST, port)) as sock, contextlib.suppress(ssl.SSLError):
            context.wrap_socket(sock, server_hostname="server")
        logged(third, "WARN", "TLS handshake failed", "this node's certificate has expired")

        third.stop()
        third.start()
        logged(third, "would refuse the certificate", "node3.pem", "certificate expired", "renew or replace it")


def test_json_log_has_same_fields_and_final_count(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, {"log.format": "json"}, shards=2) as cluster:
        (node,) = cluster.nodes
        for _ in range(15):
            connect(node, "churn").close()
        node.stop()
        lines = [json.loads(line) for line in node.log.splitlines()]
    assert all(list(line) == ["timestamp", "level", "fields", "target"] for line in lines)
    opened = [line["fields"] for line in lines if line["fields"]["message"] == "connection opened"]
    assert sum(fields.get("repeated", 1) for fields in opened) == 15
    assert opened[0]["client"] == "churn" and opened[0]["session"].startswith("node1.")
