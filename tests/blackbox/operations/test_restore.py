"""Copies of nodes' data are put back, as `crates/docs/operate/backup.md` describes it: of all nodes, and, against its advice, of one."""

import json
import shutil
import signal

import pytest

from amqp import Connection
from launcher import Cluster, logged
from replicated import bodies, fill
from targets import ApiError, eventually

QUEUE = "q1"
BEFORE, AFTER = 200, 300  # the last message before the copy, and the last of all

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def publish(cluster, node, first, last):
    with Connection(cluster.amqp(node), timeout=30) as connection:
        ch = connection.channel()
        ch.queue_declare(QUEUE)
        ch.confirm_select()
        fill(ch, QUEUE, first, last)


def data(cluster, number):
    return cluster.nodes[number - 1].folder / "data"


def copy(cluster, number):
    shutil.copytree(data(cluster, number), cluster.folder / f"copy{number}")


def put_back(cluster, number):
    shutil.rmtree(data(cluster, number))
    shutil.copytree(cluster.folder / f"copy{number}", data(cluster, number))


def taken(cluster, node):
    with Connection(cluster.amqp(node), timeout=30) as connection:
        return connection.channel().bodies(QUEUE)


def identity(cluster, number, asked):
    """The identity of a node, as another one has it; none while it has two."""
    name = cluster.nodes[number - 1].name
    found = [member["node"] for member in cluster.view(asked)["members"] if member["name"] == name and member["up"]]
    return found[0] if len(found) == 1 else None


@pytest.mark.parametrize(("number", "how"), [(1, signal.SIGKILL), (2, signal.SIGTERM)], ids=["kill", "stop"])
def test_a_node_on_an_older_copy_is_given_everything_anew(tmp_path, number, how):
    """The node notices that the others know more of it, says so, and comes back under another identity with all that was confirmed."""
    with Cluster(tmp_path / "cluster") as cluster:
        node, other = cluster.nodes[number - 1], number % 3 + 1
        publish(cluster, other, 1, BEFORE)
        before = identity(cluster, number, other)
        cluster.stop(number)
        copy(cluster, number)
        cluster.start(number)
        publish(cluster, other, BEFORE + 1, AFTER)
        node.stop(how)
        put_back(cluster, number)
        cluster.start(number)
        eventually(lambda: identity(cluster, number, other) not in (None, before), 60, "the node has another identity")
        eventually(lambda: len(cluster.view(other)["members"]) == 3 and node.healthy(), 60, "the node is restored")
        assert "data rollback detected (restored backup?)" in node.log
        assert (data(cluster, number) / "damaged" / "raft-log").is_dir()
        # Now the others need it.
        eventually(lambda: not cluster.api(other).get("ring")["moves"], 60, "nothing moves")
        cluster.kill(other)
        assert taken(cluster, number) == bodies(1, AFTER)


def test_health_says_that_the_data_is_older_while_the_others_may_need_it(tmp_path):
    """With all others up the node leaves this state too soon to be asked. While one of them is away it stays there."""
    with Cluster(tmp_path / "cluster") as cluster:
        cluster.settle()
        cluster.stop(1)
        copy(cluster, 1)
        # From here on nothing is confirmed unless the second node has heard from the first.
        cluster.kill(3)
        cluster.start(1)
        publish(cluster, 1, 1, BEFORE)
        cluster.kill(1)
        put_back(cluster, 1)
        cluster.start_process(1)

        def says_why():
            with pytest.raises(ApiError) as refusal:
                cluster.api(1).get("health")
            status, reason = refusal.value.status, json.loads(refusal.value.body)["reason"]
            assert status == 503 and reason.startswith("data rollback detected"), (status, reason)
            return True

        eventually(says_why, 60, "the node says why it does not serve")


def why_not(cluster, number):
    with pytest.raises(ApiError) as refusal:
        cluster.api(number).get("health")
    return json.loads(refusal.value.body)["reason"]


def waits_for(cluster, number, name):
    eventually(lambda: why_not(cluster, number).endswith(f"is waiting for all other nodes; start {name}"), 60, f"the node waits for {name}")


def test_a_copy_waits_for_the_only_node_that_has_what_it_lacks(tmp_path):
    """The copy and the third node are a majority that knows nothing of the last messages."""
    with Cluster(tmp_path / "cluster") as cluster:
        publish(cluster, 1, 1, BEFORE)
        cluster.settle()
        cluster.kill(3)
        cluster.stop(1)
        copy(cluster, 1)
        cluster.start(1)
        publish(cluster, 1, BEFORE + 1, AFTER)
        cluster.kill(1, 2)
        put_back(cluster, 1)
        for number in (1, 3):
            cluster.start_process(number)
        waits_for(cluster, 1, cluster.nodes[1].name)
        cluster.start(2)
        cluster.wait_ready(3)
        assert taken(cluster, 3) == bodies(1, AFTER)


def test_a_node_waits_for_all_until_its_copy_is_whole_or_while_it_is_told_to(tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        publish(cluster, 1, 1, BEFORE)
        cluster.stop(1)
        copy(cluster, 1)
        put_back(cluster, 1)
        seal = data(cluster, 1) / "seal"
        broken = seal.read_text()
        cluster.start(1)
        eventually(lambda: seal.read_text() != broken, 60, "the data is sealed anew")
        cluster.kill(1, 3)
        cluster.start(1)
        assert "data rollback detected" not in cluster.nodes[0].log
        assert taken(cluster, 1) == bodies(1, BEFORE)

        cluster.kill(1)
        cluster.nodes[0].config["node.await_all_at_start"] = True
        cluster.start_process(1)
        waits_for(cluster, 1, cluster.nodes[2].name)
        cluster.start(3)
        cluster.wait_ready(1)


def test_of_two_nodes_one_on_an_older_copy_gets_what_it_lacks(tmp_path):
    """Neither can do without the other, which has everything that was confirmed."""
    with Cluster(tmp_path / "cluster", 2) as cluster:
        publish(cluster, 2, 1, BEFORE)
        cluster.stop(1)
        copy(cluster, 1)
        cluster.start(1)
        publish(cluster, 2, BEFORE + 1, AFTER)
        cluster.stop(1)
        put_back(cluster, 1)
        cluster.start(1)
        assert "rejoining with rolled-back data" in cluster.nodes[0].log
        assert taken(cluster, 1) == bodies(1, AFTER)


def test_a_cluster_is_restored_to_what_it_was_at_the_backup(tmp_path):
    """All nodes are stopped in order and copied; later all copies are put back. All nodes have everything of then, and nothing newer, and serve."""
    with Cluster(tmp_path / "cluster") as cluster:
        publish(cluster, 1, 1, BEFORE)
        for number in cluster.all():
            cluster.stop(number)
        for number in cluster.all():
            copy(cluster, number)
        cluster.start(*cluster.all())
        publish(cluster, 2, BEFORE + 1, AFTER)
        with Connection(cluster.amqp(1), timeout=30) as connection:
            connection.channel().queue_declare("later")
        for number in cluster.all():
            cluster.stop(number)
        for number in cluster.all():
            put_back(cluster, number)
        cluster.start(*cluster.all())
        for number in cluster.all():
            assert [queue["name"] for queue in cluster.api(number).get("queues")] == [QUEUE]
            assert "data rollback detected" not in cluster.nodes[number - 1].log
        assert taken(cluster, 3) == bodies(1, BEFORE)
        publish(cluster, 3, 1, BEFORE)
        assert taken(cluster, 1) == bodies(1, BEFORE)


@pytest.mark.suite("scenarios")
def test_doctor_names_the_rollback_that_a_newer_member_exposed(tmp_path):
    """The copies date from before node4 joined. It boots once with its newer data, and the others wait for it from then on."""
    with Cluster(tmp_path / "cluster", shards=1) as cluster:
        publish(cluster, 1, 1, BEFORE)
        cluster.settle()
        restored = (1, 2, 3)
        for number in restored:
            cluster.stop(number)
        for number in restored:
            copy(cluster, number)
        cluster.start(*restored)
        newer = cluster.add("node4")
        publish(cluster, newer, BEFORE + 1, AFTER)
        cluster.settle()
        cluster.kill(*restored, newer)
        for number in restored:
            put_back(cluster, number)
        cluster.start(*restored)
        cluster.start_process(newer)
        for number in restored:
            logged(cluster.nodes[number - 1], "data rollback detected (restored backup?)")
        cluster.kill(*restored, newer)

        for number in restored:
            cluster.start_process(number)
        for number in restored:
            waits_for(cluster, number, "node4")
        [finding] = [finding for finding in cluster.api(1).get("doctor")["findings"] if finding["check"] == "data-rolled-back"]
        assert "node1 is waiting for node4" in finding["summary"], finding
        assert "empty data directory" in finding["remedy"] and "--survivor" in finding["remedy"]

        shutil.rmtree(data(cluster, newer))
        cluster.start(newer)
        cluster.wait_ready(1)
        assert taken(cluster, 1) == bodies(1, BEFORE)
