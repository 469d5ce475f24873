"""Stored data that rots: it is never served, and the node repairs or restores it from the others."""

import signal

import pytest

from amqp import Connection
from own import own_cluster
from programs import warrenctl
from targets import eventually

COUNT = 300
BODY = b"0123456789abcdef" * 64


def body(number):
    return b"%06d:" % number + BODY


@pytest.fixture
def cluster(tmp_path):
    with own_cluster(tmp_path / "cluster") as cluster:
        yield cluster


QUEUE = "q1"


def owner(cluster, seen_by=1):
    """The node that the queue is on."""
    return cluster.number_of(eventually(lambda: cluster.api(seen_by).get("queues", "/", QUEUE)["node"], 10))


def filled(cluster):
    """The queue, with messages; and the node that leads it, once leaders are where they belong."""
    with Connection(cluster.amqp(3)) as connection:
        ch = connection.channel()
        ch.queue_declare(QUEUE)
        ch.confirm_select()
        for number in range(COUNT):
            assert ch.publish_confirmed("", QUEUE, body(number), properties={"delivery_mode": 2}).outcome == "ack"
    eventually(lambda: not cluster.api(1).get("ring")["moves"], 20, "nothing moves")
    return owner(cluster)


def holds(cluster, node, what):
    return any(what in path.read_bytes() for path in (cluster.nodes[node - 1].folder / "data" / "raft-log").glob("*.segment"))


def rot(cluster, node, what):
    """Turns bits over in the first segment that holds `what`, in every place where it is; how many there were."""
    folder = cluster.nodes[node - 1].folder / "data" / "raft-log"
    count = 0
    for path in sorted(folder.iterdir()):
        data = bytearray(path.read_bytes())
        at = data.find(what)
        while at >= 0:
            data[at + len(what) - 1] ^= 0x10
            count += 1
            at = data.find(what, at + 1)
        if count:
            path.write_bytes(bytes(data))
            return count
    raise AssertionError(f"{what!r} is nowhere in {folder}")


def all_there(cluster, node):
    """All messages come out, as they were published, in order."""
    with Connection(cluster.amqp(node), timeout=30) as connection:
        ch = connection.channel()
        got = []
        while len(got) < COUNT:
            event = eventually(lambda: ch.get(QUEUE), 20, f"message {len(got)}")
            got.append(event.body)
        assert got == [body(number) for number in range(COUNT)]


def restored(cluster, node, before):
    """The node is a member under another identity, and says so."""
    this = cluster.nodes[node - 1]

    def is_back():
        members = {member["name"]: member for member in cluster.view(node % 3 + 1)["members"]}
        return members[this.name]["node"] != before and len(members) == cluster.size and members[this.name]["up"] and this.healthy()

    eventually(is_back, 60, "the node is restored")
    assert (this.folder / "data" / "damaged" / "raft-log").is_dir()
    assert "quarantining unusable data" in this.log


def identity(cluster, node):
    return next(member["node"] for member in cluster.view(node)["members"] if member["name"] == cluster.nodes[node - 1].name)


def metric(node, name):
    return next(float(line.split()[-1]) for line in node.metrics().splitlines() if line.startswith(f"{name} "))


def repaired_in_place(cluster, node, before):
    """The node has fetched damaged log entries, and kept its identity and its data."""
    this = cluster.nodes[node - 1]
    eventually(lambda: metric(this, "warren_log_entries_repaired_total") and not metric(this, "warren_log_entries_damaged"), 30, "the entries are repaired")
    assert identity(cluster, node) == before
    assert not (this.folder / "data" / "damaged").exists()


@pytest.mark.slow
@pytest.mark.parametrize("how", [pytest.param(signal.SIGKILL, id="kill"), pytest.param(signal.SIGTERM, id="stop", marks=pytest.mark.timed)])
def test_each_node_repairs_a_different_log_entry(cluster, how):
    """Every node's log is damaged while all are down, and one of the entries is the last message."""
    filled(cluster)
    before = {number: identity(cluster, number) for number in cluster.all()}
    messages = dict(zip(cluster.all(), (0, COUNT // 2, COUNT - 1)))
    for number in cluster.all():
        eventually(lambda number=number: holds(cluster, number, body(COUNT - 1)), 20, "the node has all messages")
    # Damage to an entry that is written but not yet synced would count as a torn write.
    eventually(lambda: all(shard["lag"] == 0 for shard in cluster.api(1).get("ring")["placements"]), 60, "all replicas have synced their logs")
    for node in cluster.nodes:
        node.stop(how)
    for number, message in messages.items():
        rot(cluster, number, body(message)[:40])
    cluster.start(*cluster.all())
    all_there(cluster, 1)
    for number in cluster.all():
        repaired_in_place(cluster, number, before[number])


@pytest.mark.slow
@pytest.mark.timed
def test_each_node_repairs_a_different_metadata_entry(cluster):
    """A killed node has not stored its newest routing table, so it needs the declarations in its log."""
    queues = {number: f"declared-queue-{number}" for number in cluster.all()}
    before = {number: identity(cluster, number) for number in cluster.all()}
    with Connection(cluster.amqp(1), timeout=30) as connection:
        for queue in (*queues.values(), "declared-last"):
            connection.channel().queue_declare(queue)
    cluster.kill(*cluster.all())
    for number, queue in queues.items():
        rot(cluster, number, queue.encode())
    cluster.start(*cluster.all())
    for number, node in enumerate(cluster.nodes, 1):
        assert "metadata log is readable again" in node.log
        assert {queue["name"] for queue in cluster.api(number).get("queues")} >= set(queues.values())
        assert identity(cluster, number) == before[number]


@pytest.mark.slow
@pytest.mark.timed
def test_node_catches_up_when_its_peers_have_purged_the_damaged_entry(cluster):
    filled(cluster)
    before, node = identity(cluster, 3), cluster.nodes[2]
    eventually(lambda: holds(cluster, 3, body(COUNT - 1)), 20, "the node has all messages")
    cluster.kill(3)
    rot(cluster, 3, body(COUNT // 2)[:40])
    all_there(cluster, 1)

    def purged(peer):
        return sum(float(line.split()[-1]) for line in peer.metrics().splitlines() if line.startswith("warren_shard_log_purged_index"))

    with Connection(cluster.amqp(1), timeout=30) as connection:
        ch = connection.channel()
        ch.confirm_select()
        for _ in range(20):
            assert ch.publish_confirmed("", QUEUE, bytes(100_000), properties={"delivery_mode": 2}).outcome == "ack"
        ch.queue_purge(QUEUE)
        eventually(lambda: all(purged(peer) > COUNT for peer in cluster.nodes[:2]), 60, "the peers have purged their logs")
        assert ch.publish_confirmed("", QUEUE, b"last", properties={"delivery_mode": 2}).outcome == "ack"
    cluster.start(3)
    eventually(lambda: "discarded the log from there on" in node.log, 30, "the replica discards its damaged tail")
    eventually(lambda: warrenctl(cluster.nodes[0], "check", "node-is-quorum-critical").returncode == 0, 30, "the replica has caught up")
    cluster.kill(1)
    with Connection(cluster.amqp(3), timeout=30) as connection:
        assert eventually(lambda: connection.channel().get(QUEUE), 20, "the message").body == b"last"
    assert identity(cluster, 3) == before


@pytest.mark.slow
def test_a_log_that_cannot_be_opened_is_restored_from_the_others(cluster):
    """The log rots so that the node cannot start from it: it starts without, and is restored; a second time it wants to be looked at."""
    number = filled(cluster)
    before = identity(cluster, number)
    node = cluster.nodes[number - 1]

    def spoil():
        node.stop(signal.SIGKILL)
        for path in (node.folder / "data" / "raft-log").iterdir():
            data = bytearray(path.read_bytes())
            data[64 : 1 << 16] = bytes(octet ^ 0xFF for octet in data[64 : 1 << 16])
            path.write_bytes(bytes(data))

    spoil()
    cluster.start(number)
    restored(cluster, number, before)
    all_there(cluster, number)
    spoil()
    node.start()
    assert node.process.wait(30) == 69
    assert "cannot quarantine the data" in node.log
