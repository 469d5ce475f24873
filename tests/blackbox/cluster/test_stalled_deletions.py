"""A deletion that stalled disks delay beyond its timeout does not undo a later declare."""

from __future__ import annotations

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from amqp import Channel, Connection, ConnectionClosed
from amqp10_client import Client
from faulty_disks import cluster_with_faulty_disks
from launcher import Cluster, logged
from programs import warrenctl
from targets import Api, ApiError, eventually

pytestmark = [pytest.mark.suite("scenarios"), pytest.mark.timeout(300)]

#: Long enough for a node to answer a redeclare that it takes for unchanged.
ANSWER_TIME_S = 2


def channel(cluster: Cluster, node: int) -> Channel:
    opened = Connection(cluster.amqp(node), timeout=60).channel()
    opened.confirm_select()
    return opened


def declare(on: Channel, name: str) -> None:
    on.exchange_declare(name, "fanout")
    on.queue_declare(name)
    on.queue_bind(name, name)


def test_http_declare_outlives_a_delete_on_slow_disks(tmp_path: Path) -> None:
    names = [f"q{number}" for number in range(12)]

    def delete_and_declare(number: int) -> None:
        api = cluster.api(number % 3 + 1)
        with pytest.raises(TimeoutError):
            api.request("DELETE", "queues", "/", names[number], query="if-empty=true", timeout=1)
        eventually(lambda: is_declared(api, names[number]), 60)

    def is_declared(api: Api, name: str) -> bool:
        with contextlib.suppress(ApiError):
            api.request("PUT", "queues", "/", name, body={"durable": True}, timeout=60)
            return True
        return False

    with cluster_with_faulty_disks(tmp_path) as cluster, ThreadPoolExecutor(len(names)) as pool:
        cluster.settle()
        on = channel(cluster, 1)
        for name in names:
            on.queue_declare(name)
        for node in cluster.nodes:
            (node.folder / "slow").touch()
        list(pool.map(delete_and_declare, range(len(names))))
        for node in cluster.nodes:
            (node.folder / "slow").unlink()

        assert [name for name in names if not on.routed("", name, b"kept")] == []


def test_declare_outlives_a_delete_that_timed_out(tmp_path: Path) -> None:
    cluster = cluster_with_faulty_disks(tmp_path)
    deletions = {
        "queue": lambda on: on.queue_delete("queue"),
        "put": lambda on: on.queue_delete("put"),
        "import": lambda on: on.queue_delete("import"),
        "nowait": lambda on: on.queue_delete("nowait"),
        "attach": lambda on: on.queue_delete("attach"),
        "exchange": lambda on: on.exchange_delete("exchange"),
        "binding": lambda on: on.queue_unbind("binding", "binding"),
        "http": lambda _: cluster.api(1).request("DELETE", "queues", "/", "http"),
    }

    def delete(name: str) -> None:
        with pytest.raises((ConnectionClosed, ApiError)):
            deletions[name](first[name])

    def declare_again(name: str) -> None:
        if name == "put":
            cluster.api(2).put("queues", "/", name, body={"durable": True})
        elif name == "import":
            queue = {"vhost": "/", "name": name, "durable": True, "auto_delete": False, "arguments": {}}
            cluster.api(2).post("definitions", body={"queues": [queue]})
        elif name == "nowait":
            second[name].send("queue.declare", queue=name, durable=True, nowait=True)
        elif name == "attach":
            session.sender(f"/queue/{name}", target={"durable": 2})
        else:
            second[name].exchange_declare(name, "fanout")
            second[name].queue_declare(name)
        second[name].queue_bind(name, name)

    with cluster, ThreadPoolExecutor(len(deletions)) as pool:
        cluster.settle()
        first, second = ({name: channel(cluster, node) for name in deletions} for node in (1, 2))
        for name in deletions:
            declare(second[name], name)
        session = Client(cluster.amqp(2), timeout=60).session()
        for node in cluster.nodes:
            (node.folder / "stalled").touch()
        list(pool.map(delete, deletions))
        declares = [pool.submit(declare_again, name) for name in deletions]
        with contextlib.suppress(TimeoutError):
            declares[0].result(ANSWER_TIME_S)
        for node in cluster.nodes:
            (node.folder / "stalled").unlink()
        for declared in declares:
            declared.result()

        # The node's proposals apply in order, so no deletion is pending after this one.
        channel(cluster, 1).exchange_declare("last", "fanout")
        for name, on in second.items():
            assert on.routed(name, "", b"kept"), name
            assert on.bodies(name) == [b"kept"]


@pytest.mark.parametrize("command", ["apply", "undo", "repeated undo"])
def test_apply_or_undo_outlives_a_delete_that_timed_out(tmp_path: Path, command: str) -> None:
    names, file = [f"q{number}" for number in range(6)], tmp_path / "shop.json"
    file.write_text(json.dumps({"queues": [{"name": name} for name in names]}))

    def apply() -> None:
        warrenctl(cluster.nodes[0], "definitions", "apply", file, "--vhost", "/", "--yes")

    def undo(change: int) -> None:
        cluster.api(1).request("POST", "routing", "history", str(change), "undo", timeout=60)

    def delete(name: str) -> None:
        with pytest.raises(ConnectionClosed):
            channels[name].queue_delete(name)

    with cluster_with_faulty_disks(tmp_path) as cluster, ThreadPoolExecutor(len(names)) as pool:
        cluster.settle()
        apply()
        # The undo of these deletions skips the queues, because they exist again.
        deletions = []
        for name in names:
            cluster.api(1).delete("queues", "/", name)
            deletions.append(cluster.api(1).get("routing", "history")["changes"][0]["id"])
        if command == "repeated undo":
            list(map(undo, deletions))
        else:
            apply()
        channels = {name: channel(cluster, 1) for name in names}
        for node in cluster.nodes:
            (node.folder / "stalled").touch()
        list(pool.map(delete, names))
        running = [pool.submit(apply)] if command == "apply" else [pool.submit(undo, change) for change in deletions]
        wait(running, ANSWER_TIME_S)
        for node in cluster.nodes:
            (node.folder / "stalled").unlink()
        for request in running:
            request.result()

        on = channel(cluster, 1)
        assert [name for name in names if not on.routed("", name, b"kept")] == []


def test_startup_import_outlives_a_delete_on_a_stalled_disk(tmp_path: Path) -> None:
    """Only the queue's node stalls, so the other two can commit the import before that node has deleted the queue."""
    with cluster_with_faulty_disks(tmp_path, {"cluster.replicas": 1}) as cluster:
        cluster.settle(1)
        on = channel(cluster, 1)
        on.queue_declare("q")
        leader = eventually(lambda: cluster.api(1).get("queues", "/", "q").get("leader"), 60)
        [stalled] = [node for node in cluster.nodes if node.name == leader]
        starting = next(node for node in cluster.nodes if node is not stalled)
        starting.stop()
        (starting.folder / "d.json").write_text(json.dumps({"queues": [{"vhost": "/", "name": "q"}]}))
        starting.config["definitions.file"] = "d.json"
        (stalled.folder / "stalled").touch()
        with pytest.raises(TimeoutError):
            stalled.api().request("DELETE", "queues", "/", "q", query="if-empty=true", timeout=1)
        starting.start()
        logged(starting, 'action="node.down"', f'node="{stalled.name}"')
        (stalled.folder / "stalled").unlink()
        starting.wait_ready()

        changes = starting.api().get("routing", "history")["changes"]
        assert [change["action"] for change in changes[:2]] == ["definitions.import", "queue.delete"]
        assert channel(cluster, 1).routed("", "q", b"kept")
