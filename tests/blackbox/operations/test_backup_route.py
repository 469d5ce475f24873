"""`POST /api/backup`: its scope, its refusals, and what happens in the cluster while a client reads it."""

import contextlib
import http.client
import json
import socket
import struct

import pika
import pytest

from chunks import leader
from launcher import Cluster, Node, logged
from replicated import declare_by_name
from targets import HOST, ApiError, eventually

pytestmark = pytest.mark.timeout(240)

BEGIN, DEFINITIONS, QUEUE, MESSAGE, KEYS, END, FAILED, MISSING = 1, 2, 3, 5, 6, 9, 10, 11
#: More than the sockets and the node buffer, so that a backup lasts until its client reads it.
BACKLOG = [b"%06d" % number * 40_000 for number in range(80)]


@contextlib.contextmanager
def backup(node, query=""):
    """Yields the response, once the backup's contents are fixed."""
    with contextlib.closing(http.client.HTTPConnection(HOST, node.http, timeout=90)) as connection:
        connection.request("POST", f"/api/backup?{query}", headers={"Authorization": node.api().authorization})
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
        response = connection.getresponse()
        assert response.status == 200, response.read()
        yield response


def frames(response):
    """Returns the bodies of the frames, by kind."""
    found = {}
    while header := response.read(12):
        body = response.read(int.from_bytes(header[:4], "little"))
        found.setdefault(body[0], []).append(body[1:])
    return found


def read(node, query=""):
    with backup(node, query) as response:
        return frames(response)


def count(found):
    assert FAILED not in found, found[FAILED]
    return int.from_bytes(found[END][0], "little")


def omitted(found):
    """Returns the numbers of non-durable, exclusive and deleted queues."""
    return struct.unpack("<3Q", found[BEGIN][0][-32:-8])


def refusal(node, query=""):
    with pytest.raises(ApiError) as refused:
        node.api().request("POST", "backup", query=query, timeout=90)
    return refused.value.status, json.loads(refused.value.body)["reason"]


def fill(node, queue, bodies, vhost="/", arguments=None):
    with node.connect(vhost=vhost) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, durable=True, arguments=arguments)
        for body in bodies:
            channel.basic_publish("", queue, body)


def assert_backlog(found):
    assert count(found) == len(BACKLOG)
    assert sorted(frame[-len(BACKLOG[0]) :] for frame in found[MESSAGE]) == BACKLOG


@pytest.mark.parametrize(
    ("query", "body", "status", "text"),
    [
        ("follow=true&vhost=%2F", {}, 400, "excludes vhost"),
        ("follow=true", {"witnesses": [[1, 2]]}, 400, "invalid follower's request"),
        ("follow=true", {"witnesses": [[1, 2, 3]] * 400_001}, 400, "at most 400000 witnesses"),
        ("follow=true", {"cluster_id": "other"}, 412, "another cluster"),
    ],
    ids=["scope", "malformed", "too many witnesses", "other cluster"],
)
def test_invalid_request_of_a_follower_is_refused(tmp_path, query, body, status, text):
    with Node(tmp_path) as node, pytest.raises(ApiError) as refused:
        node.api().request("POST", "backup", query=query, body=body)
    assert refused.value.status == status and text in json.loads(refused.value.body)["reason"]


def test_scope_selects_the_queues_and_is_audited(tmp_path):
    audit = tmp_path / "audit.jsonl"
    with Node(tmp_path / "node", {"audit.file": str(audit), "cluster.shards": 2}) as node, node.connect() as connection:
        assert count(read(node)) == 0
        node.api().put("vhosts", "v")
        node.api().put("permissions", "v", "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
        for vhost, queue, messages in (("/", "a", 1), ("v", "a", 2), ("v", "b", 4), ("v", "empty", 0)):
            fill(node, queue, [b"m"] * messages, vhost)
        channel = connection.channel()
        channel.queue_declare("transient")
        channel.queue_declare("mine", durable=True, exclusive=True)
        for query, expected in {"": (4, 7, (1, 1, 0)), "vhost=v": (3, 6, (0, 0, 0)), "vhost=v&queue=a": (1, 2, (0, 0, 0))}.items():
            found = read(node, query)
            assert (len(found[QUEUE]), count(found), omitted(found)) == expected

        assert refusal(node, "vhost=w") == (404, "vhost 'w' not found")
        assert refusal(node, "vhost=v&queue=c") == (404, "queue 'c' not found in vhost 'v'")
        assert [refusal(node, query)[0] for query in ("queue=a", "vhost=%2F&queue=transient", "vhost=%2F&queue=mine")] == [400] * 3

        def audited():
            rows = [json.loads(line) for line in audit.read_text().splitlines() if "backup.create" in line]
            return [(row["user"], row["object"], row["outcome"]) for row in rows if row.get("vhost") == "v" and row.get("object")]

        eventually(lambda: audited() == [("guest", "a", "started"), ("guest", "a", "ok"), ("guest", "c", "refused")], 30)


def test_keys_of_consumed_messages_are_sent_in_several_frames(tmp_path):
    keys = 17_000
    with Node(tmp_path / "node") as node, node.connect() as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True, arguments={"x-message-deduplication": True, "x-cache-ttl": 3_600_000, "x-cache-size": keys})
        for key in range(keys):
            channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"x-deduplication-header": str(key)}))
        for method, _, _ in channel.consume("q", auto_ack=True):
            if method.delivery_tag == keys:
                break
        eventually(lambda: count(read(node)) == 0, 30)
        sizes = [int.from_bytes(frame[8:12], "little") for frame in read(node)[KEYS]]
        assert (len(sizes), sum(sizes)) == (2, keys)


def test_pending_dead_letters_are_included_or_reported(tmp_path):
    with Node(tmp_path / "node") as node:
        fill(node, "full", [b"filler"], arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        fill(node, "q", [b"dead"], arguments={"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"})
        eventually(lambda: node.api().get("queues", "/", "q").get("messages_dead_lettering") == 1, 30)
        found = read(node)
        assert (count(found), omitted(found)) == (2, (0, 0, 0))
        node.api().delete("queues", "/", "q")
        found = read(node)
        assert (count(found), omitted(found)) == (1, (0, 0, 1))


def test_disconnect_and_disk_alarm_abort_a_backup(tmp_path):
    with Node(tmp_path / "node") as node:
        fill(node, "q", BACKLOG)
        with backup(node) as response:
            response.close()
        logged(node, "backup.create", "the client has disconnected")
        with backup(node) as response:
            node.api().put("nodes", node.api().get("overview")["node"], "watermarks", body={"disk_free": {"bytes": 1 << 60}})
            logged(node, "disk alarm raised")
            assert frames(response)[FAILED][0].startswith(b"\0")
        logged(node, "backup.create", "failed", "low on disk space")
        status, reason = refusal(node)
        assert status == 503 and "low on disk space" in reason


def test_backup_stops_when_its_administrator_is_demoted(tmp_path):
    with Node(tmp_path / "node") as node:
        fill(node, "q", BACKLOG)
        node.api().put("users", "admin", body={"password": "secret", "tags": "administrator"})
        with backup(node) as response:
            node.api("admin", "secret").put("users", "guest", body={"password": "guest", "tags": "monitoring"})
            with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                frames(response)
        logged(node, "backup.create", "failed")


def test_backup_survives_elections_and_deletions_but_not_its_source(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        cluster.settle()
        fill(cluster.nodes[0], "q", BACKLOG)
        source = leader(cluster, "q")
        contacted, successor = cluster.nodes[source % 3], (source + 1) % 3 + 1
        with backup(contacted) as response:
            contacted.api().put("ring", "pins", "0", body={"node": f"node{successor}"})
            eventually(lambda: leader(cluster, "q") == successor, 60)
            assert_backlog(frames(response))

        with backup(contacted) as response:
            cluster.kill(successor)
            (failure,) = frames(response)[FAILED]
        assert failure.startswith(b"\1") and b"from node 'node%d'" % successor in failure

        with backup(contacted) as response:
            contacted.api().delete("queues", "/", "q")
            fill(contacted, "later", [b"m"])
            found = frames(response)
        assert_backlog(found)
        assert [queue["name"] for queue in json.loads(b"".join(found[DEFINITIONS]))["queues"]] == ["q"]


@pytest.mark.suite("scenarios")
def test_only_the_queues_without_a_quorum_are_missing(tmp_path):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=3) as cluster:
        cluster.settle(1)
        node, queues = cluster.nodes[0], [f"q{number}" for number in range(20)]
        for queue in queues:
            declare_by_name(node.api(), queue)
            fill(node, queue, [b"m"])
        lost = [queue for queue in queues if leader(cluster, queue) == 3]
        cluster.kill(3)
        status, reason = eventually(lambda: "shard has no quorum" in (found := refusal(node, f"vhost=%2F&queue={lost[0]}"))[1] and found, 60)
        assert status == 503 and f"'{lost[0]}'" in reason
        found = read(node)
        assert sorted(frame[17:-2].decode() for frame in found[MISSING]) == sorted(lost)
        assert count(found) == len(queues) - len(lost)
        assert count(read(node, f"vhost=%2F&queue={min(set(queues) - set(lost))}")) == 1
