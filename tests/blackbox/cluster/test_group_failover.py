"""Each key stays in order while nodes crash, and while a consistent-hash exchange is resized."""

import contextlib
import string
import time

import pytest

from amqp import Connection
from groups import HOUR_MS, GroupedQueue, by_key, process
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from running import running_warrenctl
from targets import ApiError, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("failover"), 3, shards=1) as cluster:
        yield cluster


@pytest.fixture
def connect(cluster):
    cluster.heal()
    cluster.settle()
    with contextlib.ExitStack() as stack:

        def connect(node):
            connection = Connection(cluster.amqp(node), timeout=TIMEOUT_S)
            stack.callback(connection.drop)
            return connection

        yield connect


@pytest.fixture
def leader(cluster, connect):
    return cluster.number_of(cluster.api(1).get("queues", "/", GroupedQueue(connect(1)).name)["leader"])


def subscribe(connection, queue):
    channel = connection.channel()
    channel.qos(4)
    channel.consume(queue)
    return channel


def repeat(step, until):
    deadline = time.monotonic() + TIMEOUT_S
    while not until():
        assert time.monotonic() < deadline
        step()


@pytest.mark.parametrize("victims", ["leader", "all"])
def test_no_group_goes_backwards_after_a_crash(cluster, connect, leader, victims):
    queue, log = GroupedQueue(connect(1)), []
    sent = [f"{key}{number}" for number in range(60) for key in "abcdefgh"]
    queue.send(*sent)
    consumers = {node: subscribe(connect(node), queue.name) for node in cluster.all()}
    repeat(lambda: process(consumers.values(), log), until=lambda: len(log) >= len(sent) // 2)
    if victims == "all":
        cluster.kill(*cluster.all())
        cluster.start(*cluster.all())
        cluster.settle()
        consumers = {node: subscribe(connect(node), queue.name) for node in cluster.all()}
    else:
        cluster.kill(leader)
        del consumers[leader]
    repeat(lambda: process(consumers.values(), log), until=lambda: set(log) == set(sent))
    assert by_key(log) == by_key(sent)


def test_blocked_groups_and_marks_survive_the_leader(cluster, connect, leader):
    queue, api = GroupedQueue(connect(leader % 3 + 1)), cluster.api(leader % 3 + 1)
    queue.send("a1")
    queue.send("b1", headers={"x-delivery-delay": HOUR_MS})
    mark = cluster.api(leader).get("queues", "/", queue.name, "settled")["mark"]
    queue.send("a2", "b2")
    queue.consume()
    queue.expect_only("a1")
    cluster.kill(leader)
    queue.expect_only()
    queue.ack("a1")
    queue.expect_only("a2")
    assert not is_settled(api, queue, mark)
    api.post("queues", "/", queue.name, "delayed", "purge")
    queue.expect_only("b2")
    assert is_settled(api, queue, mark)


def is_settled(api, queue, mark):
    return api.request("GET", "queues", "/", queue.name, "settled", query=f"mark={mark}")[1]["settled"]


def test_mark_belongs_to_one_queue(cluster, connect):
    queue, api = GroupedQueue(connect(2), {}, durable=False), cluster.api(1)
    queue.send("a1")
    mark = api.get("queues", "/", queue.name, "settled")["mark"]
    queue.send("a2")
    assert queue.get_all() == ["a1", "a2"] and not is_settled(api, queue, mark)
    queue.ack("a1")
    eventually(lambda: is_settled(api, queue, mark), TIMEOUT_S)
    queue.ch.queue_delete(queue.name)
    queue.ch.queue_declare(queue.name)
    for wrong, error in (mark, "404.*deleted"), ("1", "400"), ("1-" + "9" * 30, "400"):
        with pytest.raises(ApiError, match=f"HTTP {error}"):
            is_settled(api, queue, wrong)


@pytest.mark.suite("scenarios")
def test_timeout_names_the_unsettled_queue(cluster, connect):
    empty, stuck = GroupedQueue(connect(1)), GroupedQueue(connect(1))
    stuck.send("a1")
    result = warrenctl(cluster.nodes[0], "queue", "await-settled", empty.name, stuck.name, "--timeout", "1", status=69)
    assert f"queue '{stuck.name}': at most 1 unfinished" in result.stderr.splitlines()[-1]


@pytest.mark.parametrize("change", ["add", pytest.param("remove", marks=pytest.mark.suite("scenarios"))])
def test_resize_keeps_order_under_traffic_and_a_crash(cluster, connect, leader, tmp_path, change):
    node, connection = cluster.nodes[leader % 3], connect(leader % 3 + 1)
    losing, gaining = (GroupedQueue(connection, {"x-group-by": "routing-key"}) for _ in range(2))
    publisher, sent, log = losing.ch, [], []
    publisher.exchange_declare(change, "x-consistent-hash")
    for queue in [losing] if change == "add" else [losing, gaining]:
        publisher.queue_bind(queue.name, change, "1")
    late, prompt = (subscribe(connect(leader % 3 + 1), queue.name) for queue in (losing, gaining))

    def traffic(*consumers):
        sent.append(f"{string.ascii_letters[len(sent) % 52]}{len(sent)}")
        assert publisher.routed(change, sent[-1][0], sent[-1].encode())
        connection.pump_for(0.01)
        process(consumers, log)

    # The queue that loses keys has a backlog, which the other one would overtake.
    repeat(lambda: traffic(prompt), until=lambda: len(sent) >= 52)
    warrenctl(node, "queue", "pause", gaining.name)
    if change == "add":
        publisher.queue_bind(gaining.name, change, "1")
    else:
        publisher.queue_unbind(losing.name, change, "1")
    status, asked = tmp_path / "status", [cluster.nodes[leader - 1], node]
    with status.open("w") as file, running_warrenctl(asked, "queue", "await-settled", losing.name, stderr=file) as command:
        repeat(lambda: traffic(prompt), until=lambda: "unfinished" in status.read_text())
        cluster.kill(leader)
        repeat(lambda: traffic(prompt, late), until=lambda: command.poll() is not None)
        assert command.returncode == 0, status.read_text()
    warrenctl(node, "queue", "resume", gaining.name)
    repeat(lambda: process([prompt], log), until=lambda: publisher.exists(gaining.name).message_count == 0)
    repeat(lambda: process([prompt, late], log), until=lambda: set(log) == set(sent))
    assert by_key(log) == by_key(sent)
