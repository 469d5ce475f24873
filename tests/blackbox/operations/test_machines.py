"""warrenctl against nodes that listen at any address, as the shipped configurations do."""

import json
import os
import signal
import subprocess

import pytest

from own import OwnCluster
from targets import HOST, REPOSITORY, eventually, from_environment

CTL = os.environ.get("WARRENCTL", REPOSITORY / "target/release/warrenctl")
# A caller of the last address is not on loopback, as if that node were on another machine.
HOSTS = ["127.0.0.1", "127.0.0.2", "10.0.0.3"]
APART = ["unshare", "--net", "--map-root-user"]
NETWORK = f"ip link set lo up && ip address add {HOSTS[2]} dev lo && echo up && exec cat"


@pytest.fixture
def within():
    """The command that runs another one in a network of the test's own."""
    from_environment().skip_on("rabbitmq", "the test starts nodes with a configuration of its own")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*APART, "sh", "-c", NETWORK], **pipes) as holder:
        if not holder.stdout.readline():
            pytest.skip("no network namespace can be made here")
        yield ["nsenter", "--target", str(holder.pid), "--user", "--net", "--preserve-credentials"]


def test_each_node_is_asked_itself(within, tmp_path):
    cluster = OwnCluster(tmp_path)
    first, second, third = nodes = cluster.nodes
    for node in nodes:
        file = node.folder / "node.toml"
        text = file.read_text().replace(f"{HOST}:{node.http}", f"0.0.0.0:{node.http}")
        for host, peer in zip(HOSTS, nodes):
            text = text.replace(f"{HOST}:{peer.quic}", f"{host}:{peer.quic}")
        file.write_text(text)
        node.within = within

    def run(*words, asked=first):
        command = [*within, CTL, "--url", f"{HOST}:{asked.http}"]
        return subprocess.run([*command, *words], capture_output=True, text=True, timeout=90)

    try:
        for node in nodes:
            node.start()
        assert run("cluster", "await-ready", "--nodes", "3").returncode == 0
        addresses = [f"{host}:{node.http}" for host, node in zip(HOSTS, nodes)]
        members = json.loads(run("cluster", "status", "--output", "json").stdout)["members"]
        assert [m["http"] for m in sorted(members, key=lambda m: m["name"])] == addresses
        eventually(lambda: run("cluster", "health").returncode == 0, 30, "guest sees all healthy")
        digests = json.loads(run("routing", "digest", "--output", "json").stdout)
        assert digests["equal"] and [row["http"] for row in digests["nodes"]] == addresses
        assert all(row["ring_epoch"] for row in digests["nodes"])
        assert "limit set on node2" in run("set_disk_free_limit", "1MB", "-n", second.name).stderr
        refused = run("log", "tail", "--node", third.name)
        assert refused.returncode == 77 and "own host" in refused.stderr, refused
        assert run("log", "tail", "--node", third.name, asked=third).returncode == 0
        third.stop(signal.SIGKILL)
        for command in (("routing", "digest"), ("cluster", "health"), ("ping", "-n", third.name)):
            assert run(*command).returncode == 69, command
    finally:
        cluster.down()
