"""`warrenctl backup` on three nodes, while clients run, leaders move and nodes are killed."""

import json
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from backups import await_exit, await_line, confirming, create, intercepted, restore, started
from launcher import TIMEOUT_S, Cluster, Node
from programs import warrenctl
from replicated import bodies, declare_by_name, fill
from small_disks import MIB, consume_exactly, publish_confirmed
from targets import eventually

QUEUES = [f"q{number}" for number in range(6)]
#: More than the sockets and a node can buffer, so that a stopped warrenctl holds a backup open.
BACKLOG, SIZE = range(192), MIB // 4

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "cluster", 3, {"limits.snapshot_bytes_per_second": 24 * MIB}, shards=3) as cluster:
        cluster.settle()
        for queue in QUEUES:
            declare_by_name(cluster.api(1), queue)
        yield cluster


def add_backlog(cluster):
    """Fills q0, and returns its leader and another node."""
    with confirming(cluster.nodes[0]) as channel:
        publish_confirmed(channel, "", "q0", BACKLOG, SIZE)
    leader = cluster.number_of(cluster.api(1).get("queues", "/", "q0")["leader"])
    return cluster.nodes[leader - 1], cluster.nodes[leader % 3]


def assert_backlog(node):
    with confirming(node) as channel:
        consume_exactly(channel, "q0", BACKLOG, SIZE)


@pytest.mark.parametrize("fault", ["source killed", *(pytest.param(fault, marks=pytest.mark.suite("scenarios")) for fault in ("contacted node killed", "election and purge"))])
def test_create_survives(tmp_path, cluster, fault):
    leader, other = add_backlog(cluster)
    backup = tmp_path / "backup"
    with started([other, leader], "backup", "create", backup) as process:
        await_line(process, "copying")
        process.send_signal(signal.SIGSTOP)
        if fault == "election and purge":
            warrenctl(other, "queue", "transfer-leader", "q0", other.name)
            warrenctl(other, "queue", "purge", "q0", "--yes")
        else:
            (leader if fault == "source killed" else other).stop(signal.SIGKILL)
        process.send_signal(signal.SIGCONT)
        assert ("starting over" in await_exit(process)) == ("killed" in fault)
    with Node(tmp_path / "elsewhere", {"cluster.shards": 2}) as target:
        restore(target, backup)
        assert_backlog(target)


@pytest.mark.parametrize("fault", ["leader killed", pytest.param("all killed", marks=pytest.mark.suite("scenarios"))])
def test_restore_survives(tmp_path, cluster, fault):
    leader, other = add_backlog(cluster)
    backup = tmp_path / "backup"
    create(other, backup)
    warrenctl(other, "queue", "purge", "q0", "--yes")

    def interrupt(steps):
        if steps.count("load") == 3:
            leader.stop(signal.SIGKILL)
            return 500 if fault == "all killed" else None
        return None

    with intercepted(other, interrupt) as proxy:
        restore(proxy, backup, status=70 if fault == "all killed" else 0)
    if fault == "all killed":
        cluster.kill(*cluster.all())
        cluster.start(*cluster.all())
        assert "loaded by an earlier attempt" in restore(leader, backup).stdout
    assert_backlog(other)


def test_restore_moves_to_another_address(tmp_path, cluster):
    leader, other = add_backlog(cluster)
    create(other, tmp_path / "backup")
    warrenctl(other, "queue", "purge", "q0", "--yes")
    with started([leader, other], "backup", "restore", tmp_path / "backup", "--yes") as process:
        await_line(process, "loading")
        leader.stop(signal.SIGKILL)
        await_exit(process)
    assert_backlog(other)


def test_messages_that_move_between_queues_are_never_missing(tmp_path, cluster):
    done, moved = threading.Event(), []

    def circulate(source, destination):
        with confirming(cluster.nodes[1]) as channel:
            while not done.is_set():
                if message := channel.get(source, no_ack=False):
                    assert channel.routed("", destination, message.body)
                    channel.ack(message.delivery_tag)
                    moved.append(message.body)

    with confirming(cluster.nodes[0]) as channel:
        fill(channel, "q0", 1, 30)
    backups = [tmp_path / f"backup{number}" for number in range(5)]
    with ThreadPoolExecutor(len(QUEUES)) as pool:
        movers = pool.map(circulate, QUEUES, QUEUES[1:] + QUEUES[:1])
        try:
            for backup in backups:
                moved.clear()
                eventually(lambda: len(moved) > 30, TIMEOUT_S, "the messages circulate")
                create(cluster.nodes[0], backup)
        finally:
            done.set()
        list(movers)
    with Node(tmp_path / "elsewhere") as target, confirming(target) as channel:
        for backup in backups:
            restore(target, backup, "--append")
            assert {body for queue in QUEUES for body in channel.bodies(queue)} == set(bodies(1, 30))


@pytest.mark.suite("scenarios")
def test_backup_without_a_shard_saves_the_rest_and_names_its_queues(tmp_path):
    with Cluster(tmp_path / "cluster", 3, {"cluster.replicas": 1}, shards=3) as cluster:
        cluster.settle(1)
        with confirming(cluster.nodes[0]) as channel:
            for queue in QUEUES:
                channel.queue_declare(queue)
                fill(channel, queue, 1, 3)
        leaders = {queue: cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"]) for queue in QUEUES}
        cluster.kill(leaders["q0"])
        survivor, backup = cluster.nodes[leaders["q0"] % 3], tmp_path / "backup"
        created = warrenctl(survivor, "backup", "create", backup, "-o", "json", status=69)
        lost, manifest = {queue for queue in QUEUES if leaders[queue] == leaders["q0"]}, json.loads(created.stdout)
        assert (manifest["format"], {queue["name"] for queue in manifest["missing_queues"]}) == (3, lost)
        assert create(survivor, tmp_path / "one", "--vhost", "/", "--queue", min(set(QUEUES) - lost))["format"] < 3
    with Node(tmp_path / "elsewhere") as target, confirming(target) as channel:
        for result in (created, warrenctl(None, "backup", "verify", backup), restore(target, backup)):
            assert {queue for queue in QUEUES if f"'{queue}'" in result.stderr} == lost
        for queue in QUEUES:
            assert channel.bodies(queue) == ([] if queue in lost else bodies(1, 3))
