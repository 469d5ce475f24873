"""Backups and instants of queues whose stored messages are damaged.

A message without any intact copy soon leaves its queue. The damage lasts while a stopped node may have one.
"""

import json

import pytest

from backups import confirming, restore
from chunks import COUNT, DISK_BYTES, FIRST, NO_SCRUB, THIRD, drain, fill, flip, leader, locate
from followers import Repository
from launcher import Node
from programs import warrenctl
from small_disks import cluster_on_small_disks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

#: The numbers of each queue's messages.
NUMBERS = {queue: range(at * COUNT, (at + 1) * COUNT) for at, queue in enumerate("abc")}


@pytest.fixture
def cluster(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES, NO_SCRUB) as cluster:
        cluster.settle()
        yield cluster


def missing(manifest):
    return {queue["name"]: queue["as_of_ms"] for queue in manifest.get("missing_queues", [])}


def test_backup_saves_all_but_the_damaged_messages(tmp_path, cluster):
    # There are more damaged queues than restarts, so one attempt must find them all.
    node, backup = cluster.nodes[0], tmp_path / "backup"
    for queue, numbers in NUMBERS.items():
        fill(cluster, queue, numbers=numbers)
    fill(cluster, "intact", numbers=range(3 * COUNT, 3 * COUNT + 2))
    places = [locate(cluster, holder, numbers[FIRST]) for holder in (1, 2) for numbers in NUMBERS.values()]
    cluster.kill(3)
    for place in places:
        flip(*place)
    created = warrenctl(node, "backup", "create", backup, "-o", "json", status=69)
    manifest = json.loads(created.stdout)
    assert (manifest["format"], missing(manifest), manifest["messages"]) == (3, dict.fromkeys(NUMBERS), 3 * (COUNT - 1) + 2)
    with cluster_on_small_disks(tmp_path / "new", 1, DISK_BYTES) as target:
        for result in (created, restore(target.nodes[0], backup)):
            assert {queue for queue in [*NUMBERS, "intact"] if f"'{queue}'" in result.stderr} == set(NUMBERS)
        for queue, numbers in NUMBERS.items():
            drain(target, 1, queue, [number for number in numbers if number != numbers[FIRST]])


@pytest.mark.suite("scenarios")
def test_backup_is_complete_if_a_replica_has_the_damaged_message(tmp_path, cluster):
    fill(cluster, "q")
    source = leader(cluster, "q")
    flip(*locate(cluster, source, FIRST))
    created = warrenctl(cluster.nodes[source % 3], "backup", "create", tmp_path / "backup", "-o", "json")
    assert "starting over" in created.stderr and json.loads(created.stdout)["messages"] == COUNT


@pytest.mark.suite("scenarios")
def test_instants_keep_a_queue_whose_witness_is_unreadable(tmp_path, cluster):
    repository = Repository(tmp_path / "repository")
    fill(cluster, "q")
    source = leader(cluster, "q")
    others = [number for number in cluster.all() if number != source]
    node = cluster.nodes[others[0] - 1]
    # The witness is the newest message, so that must be in a chunk.
    with confirming(node) as channel:
        for delivery in [channel.get("q", no_ack=False) for _ in range(COUNT)][THIRD + 1 :]:
            channel.ack(delivery.delivery_tag)
        channel.queue_declare("other")
    with repository.followed([node]):
        for place in [locate(cluster, holder, THIRD) for holder in others]:
            flip(*place)
        cluster.kill(source)
        repository.await_instant("incomplete")
        with confirming(node) as channel:
            assert channel.routed("", "other", b"later")
        repository.await_instant("incomplete")
        stale = missing(repository.extract(tmp_path / "stale"))
        assert list(stale) == ["q"] and stale["q"] is not None
        cluster.start(source)
        repository.await_instant()
    assert repository.extract(tmp_path / "complete")["messages"] == THIRD + 2
    with Node(tmp_path / "new") as target, confirming(target) as channel:
        restore(target, tmp_path / "stale")
        assert (len(channel.bodies("q")), channel.bodies("other")) == (THIRD + 1, [b"later"])
