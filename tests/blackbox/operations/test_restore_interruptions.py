"""`warrenctl backup restore` when signals, operators and recoveries come between its steps."""

import shutil
import signal

import pytest

from backups import STREAM, assert_every_state, await_exit, confirming, create, every_state, intercepted, restore, started
from launcher import TIMEOUT_S, Cluster, Node, listen
from programs import warrenctl
from replicated import bodies, fill
from stream_client import OK, PUBLISH_ERROR, StreamClient, data_section, sized
from targets import HOST, eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("interruptions"), {"cluster.shards": 2}) as node:
        yield node


@pytest.fixture
def node(shared_node):
    yield shared_node
    shared_node.reset_vhost()


@pytest.fixture
def channel(node):
    with confirming(node) as channel:
        yield channel


@pytest.fixture
def backup(tmp_path, node, channel):
    """A backup of the queues "a" and "b" with three messages each. The queues are now empty."""
    for queue in "ab":
        channel.queue_declare(queue)
        fill(channel, queue, 1, 3)
    create(node, tmp_path / "backup")
    for queue in "ab":
        channel.queue_purge(queue)
    return tmp_path / "backup"


def fail_after(step, node, backup):
    with intercepted(node, lambda steps: 500 if steps[-1] == step else None) as proxy:
        restore(proxy, backup, status=70)


def test_signal_during_the_last_request_is_not_a_failure(node, channel, backup):
    def interrupt(steps):
        if steps[-1] == "end":
            process.terminate()

    with intercepted(node, interrupt) as proxy, started([proxy], "backup", "restore", backup, "--append", "--yes") as process:
        await_exit(process)
    assert channel.bodies("a") == bodies(1, 3)


def test_result_is_printed_before_the_progress_is_cleared(node, backup):
    def interrupt(steps):
        if steps[-1] == "end":
            process.kill()

    with intercepted(node, interrupt) as proxy, started([proxy], "backup", "restore", backup, "--append", "--yes") as process:
        assert "restored 6 messages" in await_exit(process, -signal.SIGKILL)


def test_repeat_restores_a_queue_that_was_deleted_after_it_was_loaded(node, channel, backup):
    fail_after("finish", node, backup)
    channel.queue_delete("b")
    assert "restored 6 messages (3 loaded by an earlier attempt)" in restore(node, backup).stdout
    assert channel.bodies("a") == channel.bodies("b") == bodies(1, 3)


def test_repeat_does_not_count_a_queue_that_it_skips(node, channel, backup):
    fail_after("finish", node, backup)
    channel.queue_delete("b")
    channel.queue_declare("b")
    result = restore(node, backup)
    assert "restored 3 messages" in result.stdout and "skipping queue 'b'" in result.stderr


@pytest.mark.parametrize("vanishes", ["once", "always"])
def test_queue_that_vanishes_before_its_claim_leaves_no_other_out_of_service(node, channel, backup, vanishes):
    def delete(steps):
        if vanishes == "always" or "begin" not in steps:
            channel.queue_delete("b")

    with intercepted(node, delete) as proxy:
        result = restore(proxy, backup, status=None)
    assert channel.publish_confirmed("", "a").outcome == "ack"
    if vanishes == "once":
        assert result.returncode == 0 and channel.bodies("b") == bodies(1, 3)
    else:
        assert result.returncode == 65 and "queue 'b'" in result.stderr


def test_overtaken_command_does_not_advise_deleting_the_queue(node, channel, backup):
    def overtake(steps):
        if steps[-1] == "load" and steps.count("load") == 1:
            restore(node, backup)

    with intercepted(node, overtake) as proxy:
        errors = restore(proxy, backup, status=None).stderr
    assert "another command" in errors and "delete it" not in errors
    assert channel.bodies("a") == bodies(1, 3)


def test_queue_is_bound_to_a_live_history_without_receiving_it_again(tmp_path, node, channel):
    channel.exchange_declare("news", "x-recent-history")
    channel.queue_declare("q")
    channel.queue_bind("q", "news")
    assert channel.routed("news", "", b"1")
    create(node, tmp_path / "backup")
    channel.queue_delete("q")
    restore(node, tmp_path / "backup", "--vhost", "/", "--queue", "q")
    assert channel.routed("news", "", b"2")
    assert channel.bodies("q") == bodies(1, 2)


def test_at_most_once_dead_letters_reach_a_target_that_is_restored_too(tmp_path, node, channel):
    channel.queue_declare("log", arguments=STREAM)
    channel.queue_declare("q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "log", "x-dead-letter-strategy": "at-most-once", "x-queue-type": "quorum"})
    fill(channel, "q", 1, 3)
    create(node, tmp_path / "backup")
    channel.queue_purge("q")
    node.api().put("policies", "/", "none", body={"pattern": "^q$", "definition": {"max-length": 0}})

    def await_overflow(steps):
        if steps[-1] == "load":
            eventually(lambda: channel.exists("q").message_count == 0, TIMEOUT_S, "the messages overflow")

    with intercepted(node, await_overflow) as proxy:
        restore(proxy, tmp_path / "backup", "--append")
    eventually(lambda: node.api().get("queues", "/", "log")["messages"] == 3, TIMEOUT_S, "the dead letters arrive")


def test_abandoned_restore_does_not_hold_the_dead_letters_of_clients(tmp_path, node, channel):
    channel.queue_declare("dead")
    channel.queue_declare("q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-dead-letter-strategy": "at-most-once", "x-queue-type": "quorum", "x-max-length": 1})
    fill(channel, "q", 1, 1)
    create(node, tmp_path / "backup")
    channel.queue_purge("q")
    fail_after("finish", node, tmp_path / "backup")
    fill(channel, "q", 2, 4)
    channel.consume("dead", no_ack=True)
    assert [message.body for message in channel.deliveries(2)] == bodies(2, 3)
    restore(node, tmp_path / "backup")
    assert [message.body for message in channel.deliveries(1)] == bodies(1, 1)


@pytest.mark.suite("scenarios")
def test_named_publisher_is_not_refused_by_a_restoring_stream(tmp_path):
    node, backup = Node(tmp_path / "node"), tmp_path / "backup"
    address = (HOST, listen(node, "stream.listen"))

    def send():
        client = StreamClient(address)
        assert client.declare_publisher("log", "writer") == OK
        client.send_entries([sized(data_section(b"new"))], [1])
        return client

    with node, confirming(node) as channel:
        channel.queue_declare("log", arguments=STREAM)
        fill(channel, "log", 1, 3)
        create(node, backup)
        channel.queue_delete("log")
        fail_after("load", node, backup)
        client = send()
        with pytest.raises(EOFError):
            client.wait(PUBLISH_ERROR)
        client.drop()
        client = send()
        restore(node, backup)
        client.wait_for_confirms([1])
        client.drop()
        eventually(lambda: node.api().get("queues", "/", "log")["messages"] == 4, TIMEOUT_S, "the message is stored once")


@pytest.mark.suite("scenarios")
def test_restore_continues_on_a_replaced_node_after_a_forced_recovery(tmp_path):
    """The survivor gets the loading queues from its peers, as in any replica move."""
    cluster, backup = Cluster(tmp_path / "cluster", 3, shards=2), tmp_path / "backup"
    for node in cluster.nodes:
        node.stream = listen(node, "stream.listen")
    with cluster:
        cluster.settle()
        first, _, survivor = cluster.nodes
        with every_state(first):
            create(first, backup)
        first.api().delete("vhosts", "shop")
        fail_after("load", first, backup)
        cluster.kill(3)
        shutil.rmtree(survivor.folder / "data")
        cluster.start(3)
        warrenctl(first, "cluster", "await-ready", "--nodes", "3")
        cluster.settle()
        cluster.kill(*cluster.all())
        survivor.run("force-new-cluster", "--yes")
        cluster.start(3)
        eventually(lambda: survivor.api().get("queues", "shop", "orders")["state"] == "restoring", TIMEOUT_S, "the queue is still restoring")
        assert "loaded by an earlier attempt" in restore(survivor, backup).stdout
        assert_every_state(survivor)
