"""warrenctl against nodes that listen at any address, as the shipped configurations do."""

import json
import signal
import subprocess

import pytest

from launcher import Cluster
from programs import warrenctl
from targets import eventually

# A caller of the last address is not on loopback, as if that node were on another machine.
HOSTS = ["127.0.0.1", "127.0.0.2", "10.0.0.3"]
APART = ["unshare", "--net", "--map-root-user"]
NETWORK = f"ip link set lo up && ip address add {HOSTS[2]} dev lo && echo up && exec cat"


@pytest.fixture
def within():
    """The command that runs another one in a network of the test's own."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*APART, "sh", "-c", NETWORK], **pipes) as holder:
        if not holder.stdout.readline():
            pytest.skip("no network namespace can be made here")
        yield ["nsenter", "--target", str(holder.pid), "--user", "--net", "--preserve-credentials"]


def test_each_node_is_asked_itself(within, tmp_path):
    cluster = Cluster(tmp_path)
    first, second, third = nodes = cluster.nodes
    for host, node in zip(HOSTS, nodes):
        peers = [{"name": peer.name, "address": f"{address}:{peer.quic}"} for address, peer in zip(HOSTS, nodes)]
        node.config |= {"http.listen": f"0.0.0.0:{node.http}", "cluster.listen": f"{host}:{node.quic}", "cluster.peers": peers}
        node.within = within

    def run(*words, asked=first, status=0):
        return warrenctl(asked, *words, within=within, status=status)

    try:
        for node in nodes:
            node.start()
        run("cluster", "await-ready", "--nodes", "3")
        addresses = [f"{host}:{node.http}" for host, node in zip(HOSTS, nodes)]
        members = json.loads(run("cluster", "status", "--output", "json").stdout)["members"]
        assert [m["http"] for m in sorted(members, key=lambda m: m["name"])] == addresses
        eventually(lambda: run("cluster", "health"), 30, "guest sees all healthy")
        digests = json.loads(run("routing", "digest", "--output", "json").stdout)
        assert digests["equal"] and [row["http"] for row in digests["nodes"]] == addresses
        assert all(row["ring_epoch"] for row in digests["nodes"])
        assert "limit set on node2" in run("set_disk_free_limit", "1MB", "-n", second.name).stderr
        refused = run("log", "tail", "--node", third.name, status=77)
        assert "own host" in refused.stderr, refused
        run("log", "tail", "--node", third.name, asked=third)
        third.stop(signal.SIGKILL)
        for command in (("routing", "digest"), ("cluster", "health"), ("ping", "-n", third.name)):
            run(*command, status=69)
    finally:
        cluster.down()
