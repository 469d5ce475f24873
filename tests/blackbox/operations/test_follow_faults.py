"""A follower while nodes, shards, data directories and its own files fail."""

import itertools
import shutil
import signal
import time

import pytest

import chunks
from backups import confirming, intercepted, restore
from followers import Repository, time_ms
from launcher import TIMEOUT_S, Cluster, Node
from programs import warrenctl
from replicated import bodies, fill
from small_disks import MIB, cluster_on_small_disks, publish_confirmed, small_disk
from targets import eventually

DATA, UNAVAILABLE = 65, 69
QUEUES = [f"q{number}" for number in range(6)]

pytestmark = [pytest.mark.suite("scenarios"), pytest.mark.timeout(600)]


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path / "repository")


def publish(node, first, last, queues=QUEUES):
    with confirming(node) as channel:
        for queue in queues:
            channel.queue_declare(queue)
            fill(channel, queue, first, last)


def restored(repository, folder, queues=QUEUES):
    """Restores the newest instant into a new node, and returns the bodies of each queue."""
    repository.extract(folder / "backup")
    with Node(folder / "restored") as node, confirming(node) as channel:
        restore(node, folder / "backup")
        return [channel.bodies(queue) for queue in queues]


def test_chain_continues_through_the_loss_of_each_node(tmp_path, repository):
    with Cluster(tmp_path / "cluster", 3, shards=3) as cluster:
        cluster.settle()
        with repository.followed(cluster.nodes):
            for number in cluster.all():
                publish(cluster.nodes[number - 1], number, number)
                cluster.kill(number)
                repository.await_instant()
                cluster.start(number)
                cluster.settle()
            publish(cluster.nodes[0], 4, 4)
            repository.await_instant()
    assert len(repository.chains()) == 1
    assert restored(repository, tmp_path) == [bodies(1, 4)] * len(QUEUES)


def test_lost_and_truncated_responses_are_asked_for_again(tmp_path, repository):
    responses = []

    def edit(frames):
        responses.append(frames)
        return [frames, frames[:-1], b""][(len(responses) - 1) % 3]

    with Node(tmp_path / "node") as node, intercepted(node, lambda _: None, edit=edit) as proxy, repository.followed([proxy]) as follower:
        for number in 1, 2:
            publish(node, number, number)
            repository.await_instant()
        follower.await_output("the transfer from the node failed")
    assert restored(repository, tmp_path) == [bodies(1, 2)] * len(QUEUES)


def test_rolled_back_data_reuses_positions(tmp_path, repository):
    with Node(tmp_path / "node", {"node.data_dir": tmp_path / "data"}) as node:
        publish(node, 1, 2)
        with confirming(node) as channel:
            channel.queue_declare("revived")
            fill(channel, "revived", 1, 2)
        node.stop()
        shutil.copytree(tmp_path / "data", tmp_path / "copy")
        node.start()
        node.wait_ready()
        with repository.followed([node]) as follower:
            publish(node, 3, 5)
            with confirming(node) as channel:
                assert channel.get("revived").body == b"1"
                fill(channel, "revived", 3, 3)
            repository.await_instant()
            # The follower sees the new messages only once they have taken the old positions.
            follower.process.send_signal(signal.SIGSTOP)
            node.stop()
            shutil.rmtree(tmp_path / "data")
            (tmp_path / "copy").rename(tmp_path / "data")
            node.start()
            node.wait_ready()
            publish(node, 13, 16)
            follower.process.send_signal(signal.SIGCONT)
            repository.await_instant()
    assert restored(repository, tmp_path, [*QUEUES, "revived"]) == [bodies(1, 2) + bodies(13, 16)] * len(QUEUES) + [bodies(1, 2)]


def test_shard_that_is_recovered_from_a_lagging_replica_reuses_positions(tmp_path, repository):
    with Cluster(tmp_path / "cluster", 5, shards=1) as cluster:
        cluster.settle()
        eventually(lambda: all(member["voter"] for member in cluster.view(1)["members"]), TIMEOUT_S, "all nodes vote")
        publish(cluster.nodes[0], 1, 2)

        def shard():
            return cluster.api(1).get("ring")["placements"][0]

        eventually(lambda: (shard()["state"], shard()["lag"]) == ("running", 0), TIMEOUT_S, "all replicas have the messages")
        leader, replicas = cluster.number_of(shard()["leader"]), set(map(cluster.number_of, shard()["replicas"]))
        lagging, other = min(replicas - {leader}), cluster.nodes[min(set(cluster.all()) - replicas) - 1]
        with repository.followed([other]) as follower:
            cluster.kill(lagging)
            publish(other, 3, 4)
            repository.await_instant()
            follower.process.send_signal(signal.SIGSTOP)
            cluster.kill(*replicas - {lagging})
            cluster.start(lagging)
            for number in replicas - {lagging}:
                forget = ("cluster", "forget", cluster.nodes[number - 1].name, "--force", "--yes")
                eventually(lambda command=forget: warrenctl(other, *command), TIMEOUT_S, "the node is forgotten")
            warrenctl(other, "ring", "recover", "0", "--yes", "--timeout", "45")
            publish(other, 13, 15)
            follower.process.send_signal(signal.SIGCONT)
            repository.await_instant()
    assert restored(repository, tmp_path) == [bodies(1, 2) + bodies(13, 15)] * len(QUEUES)


def test_shard_without_a_quorum_keeps_its_queues_as_they_were(tmp_path, repository):
    with Cluster(tmp_path / "cluster", 3, {"cluster.replicas": 1}, shards=3) as cluster:
        cluster.settle(1)
        publish(cluster.nodes[0], 1, 2)
        leaders = {queue: cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"]) for queue in QUEUES}
        dead, survivor = leaders["q0"], cluster.nodes[leaders["q0"] % 3]
        available = [queue for queue in QUEUES if leaders[queue] != dead]
        with repository.followed([survivor]) as follower:
            cluster.kill(dead)
            follower.await_output("the instants are incomplete")
            publish(survivor, 3, 3, available)
            repository.await_instant("incomplete")
            status = repository.status()
            assert status["incomplete"] > status["newest"]
            repository.run("status", "--max-age", "1s", status=UNAVAILABLE)
            notes = repository.run("extract", tmp_path / "named").stderr
            assert {queue for queue in QUEUES if f"'{queue}'" in notes} == set(QUEUES) - set(available) and f"--at {status['newest']}" in notes
            assert restored(repository, tmp_path) == [bodies(1, 2 + (queue in available)) for queue in QUEUES]
            cluster.start(dead)
            follower.await_output("storing complete instants again")
            repository.await_instant()
            assert repository.status()["incomplete"] is None


def test_chains_expire_while_queues_are_missing(tmp_path, repository):
    with Cluster(tmp_path / "cluster", 5, {"cluster.replicas": 1}, shards=5) as cluster:
        cluster.settle(1)
        eventually(lambda: all(member["voter"] for member in cluster.view(1)["members"]), TIMEOUT_S, "all nodes vote")
        publish(cluster.nodes[0], 1, 2)
        leaders = {queue: cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"]) for queue in QUEUES}
        early, late = sorted(set(leaders.values()))[:2]
        survivor = cluster.nodes[min(set(cluster.all()) - {early, late}) - 1]
        # Each follower begins a chain. The first and the third hold the queues of the dead nodes.
        for number, dead in (3, early), (4, None), (5, late):
            with repository.followed([survivor]):
                publish(survivor, number, number, [queue for queue in QUEUES if number == 3 or leaders[queue] != early])
                repository.await_instant("in*")
                if dead:
                    cluster.kill(dead)
        with repository.followed([survivor], "--keep", "1m") as follower:
            first, _, third, fourth = repository.chains()
            follower.await_output("started a chain", times=2, timeout=60 + TIMEOUT_S)
            eventually(lambda: not fourth.exists(), 90 + TIMEOUT_S, "a chain without the missing queues expires")
        assert [chain for chain in repository.chains() if chain < fourth] == [first, third]
    assert restored(repository, tmp_path) == [bodies(1, 3 if leaders[queue] == early else 5) for queue in QUEUES]


def test_queue_that_a_later_follower_never_saw_comes_from_an_earlier_chain(tmp_path, repository):
    with Cluster(tmp_path / "cluster", 3, {"cluster.replicas": 1}, shards=3) as cluster:
        cluster.settle(1)
        publish(cluster.nodes[0], 1, 2)
        leaders = {queue: cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"]) for queue in QUEUES}
        dead, survivor = leaders["q0"], cluster.nodes[leaders["q0"] % 3]
        with repository.followed([survivor]):
            publish(survivor, 3, 3)
            repository.await_instant()
            cluster.kill(dead)
        with repository.followed([survivor]):
            publish(survivor, 4, 4, [queue for queue in QUEUES if leaders[queue] != dead])
            repository.await_instant("incomplete")
    assert restored(repository, tmp_path) == [bodies(1, 3 + (leaders[queue] != dead)) for queue in QUEUES]
    one = repository.extract(tmp_path / "one", "--vhost", "/", "--queue", "q0")
    assert (one["messages"], [queue["name"] for queue in one["missing_queues"] if queue["as_of_ms"]]) == (3, ["q0"])
    damaged = repository.instants()[0]
    damaged.write_bytes(damaged.read_bytes()[:-1])
    error = repository.run("extract", tmp_path / "rest", status=UNAVAILABLE).stderr
    assert "'q0'" in error and damaged.name in error


def test_chain_continues_while_a_new_one_would_lack_a_damaged_queue(tmp_path, repository):
    with cluster_on_small_disks(tmp_path / "cluster", 3, chunks.DISK_BYTES, chunks.NO_SCRUB) as cluster:
        cluster.settle()
        chunks.fill(cluster, "q")
        places = [chunks.locate(cluster, number, chunks.SECOND) for number in (1, 2)]
        # The nodes keep the damaged message, because this one may have an intact copy.
        cluster.kill(3)
        with repository.followed(cluster.nodes[:2], "--keep", "1m") as follower:
            for place in places:
                chunks.flip(*place)
            follower.await_output("it would lack 'q'", timeout=60 + TIMEOUT_S)
            with confirming(cluster.nodes[0]) as channel:
                assert channel.routed("", "q", b"new")
            repository.await_instant()
    assert (repository.extract(tmp_path / "backup")["messages"], len(repository.chains())) == (chunks.COUNT + 1, 1)


def test_follower_leaves_a_hung_node_within_seconds(tmp_path, repository):
    with Cluster(tmp_path / "cluster", 3, shards=3) as cluster:
        cluster.settle()
        publish(cluster.nodes[0], 1, 2)
        with repository.followed(cluster.nodes, deadline=None):
            repository.await_instant()
            cluster.nodes[0].process.send_signal(signal.SIGSTOP)
            try:
                repository.await_instant()
            finally:
                cluster.nodes[0].process.send_signal(signal.SIGCONT)
    times = [time_ms(instant) for instant in repository.instants()]
    assert max(later - earlier for earlier, later in itertools.pairwise(times)) < 10_000


@pytest.mark.parametrize("replacement", ["empty", "forced"])
def test_other_cluster_at_the_address_changes_nothing(tmp_path, repository, replacement):
    with Cluster(tmp_path / "cluster", 1, shards=1) as cluster:
        (node,) = cluster.nodes
        publish(node, 1, 2)
        with repository.followed([node], "--keep", "1m") as follower:
            node.stop()
            follower.await_output("no instant was stored")
            for hours in 2, 1:
                repository.copy_with_age(repository.chains()[-1], hours * 3600)
            files = repository.files()
            shutil.rmtree(node.folder / "data") if replacement == "empty" else node.run("force-new-cluster", "--yes")
            cluster.start(1)
            follower.await_output("another cluster")
            assert "another cluster" in repository.run("follow", "--keep", "1m", node=node, status=DATA).stderr
        assert repository.files() == files
    assert restored(repository, tmp_path) == [bodies(1, 2)] * len(QUEUES)


def test_full_destination_is_retried(tmp_path):
    with small_disk(tmp_path / "disk", 8 * MIB) as disk, Node(tmp_path / "node") as node, confirming(node) as channel:
        repository = Repository(disk / "repository")
        (disk / "filler").write_bytes(bytes(6 * MIB))
        channel.queue_declare("q")
        with repository.followed([node]) as follower:
            publish_confirmed(channel, "", "q", range(4), MIB)
            follower.await_output("No space left")
            (disk / "filler").unlink()
            repository.await_instant()
        assert (repository.extract(tmp_path / "backup")["messages"], len(repository.chains())) == (4, 1)


def test_chain_that_loses_a_file_is_replaced(tmp_path, repository):
    with Node(tmp_path / "node") as node:
        publish(node, 1, 2)
        with repository.followed([node], "--keep", "1m") as follower:
            repository.await_instant()
            repository.instants()[0].unlink()
            follower.await_output("has lost a file")
            follower.await_output("started a chain", times=2)
    assert restored(repository, tmp_path) == [bodies(1, 2)] * len(QUEUES)


def test_old_chain_is_replaced_without_a_gap_and_expires(tmp_path, repository):
    with Node(tmp_path / "node") as node:
        publish(node, 1, 2)
        with repository.followed([node], "--keep", "1m") as follower:
            (first,) = repository.chains()
            follower.await_output("started a chain", times=2, timeout=60 + TIMEOUT_S)
            publish(node, 3, 3)
            repository.await_instant()
            old, new = ([time_ms(file) for file in repository.instants() if file.parent == chain] for chain in repository.chains())
            assert new[0] - old[-1] < 10_000
            eventually(lambda: not first.exists(), 60 + TIMEOUT_S, "the first chain expires")
            assert time.time() * 1000 - old[-1] > 60_000
            assert repository.extract(tmp_path / "oldest", "--at", "1m")["messages"] >= 2 * len(QUEUES)
    assert restored(repository, tmp_path) == [bodies(1, 3)] * len(QUEUES)
