"""What a continuous backup of three nodes loses, stores and costs."""

import re
import shutil
import statistics
import subprocess
import time

import pytest

from backups import confirming, restore
from followers import Repository, time_ms
from launcher import TIMEOUT_S, Cluster, Node
from load import Consumer, Producer
from programs import WARREN, warrenctl
from small_disks import MIB, publish_confirmed
from targets import HOST, eventually

LOSS_S_MAX, THROUGHPUT_MIN = 10, 0.9
BACKLOG_BYTES, MESSAGE_BYTES = 1024 * MIB, 16 * 1024
QUEUES = [f"q{number}" for number in range(6)]

pytestmark = pytest.mark.timeout(1200)


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "cluster", 3, shards=3) as cluster:
        cluster.settle()
        with confirming(cluster.nodes[0]) as channel:
            for queue in QUEUES:
                channel.queue_declare(queue)
        yield cluster


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path / "repository")


@pytest.mark.timed
def test_destroyed_site_loses_no_message_older_than_ten_seconds(tmp_path, cluster, repository):
    producers = [Producer(cluster.amqp(number % 3 + 1), queue, prefix=f"{queue}-", pause_s=0.002) for number, queue in enumerate(QUEUES)]
    consumers = [Consumer(cluster.amqp(1), queue) for queue in QUEUES[:3]]
    with repository.followed(cluster.nodes, interval="5s"):
        try:
            for client in *producers, *consumers:
                client.start()
            eventually(lambda: all(len(producer.confirmed) > 500 for producer in producers), TIMEOUT_S, "publishes are confirmed")
            confirmed = {f"{producer.prefix}{number}" for producer in producers for number in list(producer.confirmed)}
            time.sleep(LOSS_S_MAX)
            cluster.kill(*cluster.all())
        finally:
            for client in *producers, *consumers:
                client.over.set()
    for node in cluster.nodes:
        shutil.rmtree(node.folder / "data")
    repository.extract(tmp_path / "backup")
    with Node(tmp_path / "elsewhere") as node, confirming(node) as channel:
        restore(node, tmp_path / "backup")
        restored = [body.split()[0].decode() for queue in QUEUES for body in channel.bodies(queue)]
    consumed = {body for consumer in consumers for body, _ in consumer.got}
    assert not confirmed - consumed - set(restored)
    assert len(restored) == len(set(restored)) and not confirmed & consumed <= set(restored)


@pytest.mark.suite("scenarios")
def test_cost_follows_the_change_and_not_the_backlog(tmp_path, cluster, repository):
    count = BACKLOG_BYTES // MESSAGE_BYTES // len(QUEUES) + 1
    with confirming(cluster.nodes[0]) as channel:
        for queue in QUEUES:
            publish_confirmed(channel, "", queue, range(count), MESSAGE_BYTES)

    def bytes_since(instant):
        last = repository.await_instant()
        instants = [file for file in repository.instants("in*") if time_ms(instant) < time_ms(file) <= time_ms(last)]
        new_parts = set(repository.directory.glob("*/part-*")) - parts
        return sum(file.stat().st_size for file in (*instants, *new_parts)), len(instants)

    with repository.followed(cluster.nodes):
        idle, parts = repository.await_instant(), set(repository.directory.glob("*/part-*"))
        size, instants = bytes_since(idle)
        assert size < 4096 * instants
        leader = cluster.number_of(cluster.api(1).get("queues", "/", "q0")["leader"])
        warrenctl(cluster.nodes[0], "queue", "transfer-leader", "q0", cluster.nodes[leader % 3].name)
        assert bytes_since(idle)[0] < 16 * MIB
        cluster.kill(leader % 3 + 1)
        assert bytes_since(idle)[0] < 16 * MIB
    assert (repository.extract(tmp_path / "backup")["messages"], len(repository.chains())) == (count * len(QUEUES), 1)


@pytest.mark.timed
def test_follower_takes_under_a_tenth_of_the_throughput(cluster, repository):
    def confirms_per_second():
        def confirms():
            return sum(int(value) for node in cluster.nodes for value in re.findall(r"^rabbitmq_global_messages_confirmed_total\S* (\d+)", node.metrics(), re.M))

        before, began = confirms(), time.monotonic()
        time.sleep(10)
        return (confirms() - before) / (time.monotonic() - began)

    load = "load --queues 6 --producers 3 --consumers 6 --size 1024 --confirm 200 --prefetch 2000 --multi-ack --seconds 300".split()
    urls, ratios = ",".join(f"{HOST}:{node.amqp}" for node in cluster.nodes), []
    with subprocess.Popen([WARREN.with_name("warren-bench"), *load, "--url", urls], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as clients:
        try:
            eventually(confirms_per_second, TIMEOUT_S, "the load runs")
            # Alternating runs cancel the machine's drift.
            for _ in range(5):
                alone = confirms_per_second()
                with repository.followed(cluster.nodes, interval="5s"):
                    ratios.append(confirms_per_second() / alone)
        finally:
            clients.kill()
    print("throughput beside a follower:", ratios)
    assert statistics.median(ratios) >= THROUGHPUT_MIN and len(repository.instants()) >= 10
