"""Taking messages through a load balancer that sends each request to the next node."""

from __future__ import annotations

import contextlib
import http.client
import http.server
import itertools
import json
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from targets import HOST, eventually


@contextlib.contextmanager
def round_robin(cluster: Cluster) -> Iterator[SimpleNamespace]:
    ports = itertools.cycle(node.http for node in cluster.nodes)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            with contextlib.closing(http.client.HTTPConnection(HOST, next(ports), timeout=TIMEOUT_S)) as node:
                node.request("POST", self.path, body, dict(self.headers))
                response = node.getresponse()
                self.send_response(response.status)
                self.end_headers()
                self.wfile.write(response.read())

    with http.server.HTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield SimpleNamespace(http=server.server_port)
        finally:
            server.shutdown()


def test_take_and_consume_remove_what_they_print(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, shards=1) as cluster, round_robin(cluster) as balancer:
        cluster.settle()
        with cluster.nodes[0].connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("jobs", durable=True)
            for body in "abcdef":
                channel.basic_publish("", "jobs", body)
        taken = json.loads(warrenctl(balancer, "message", "get", "jobs", "--take", "--count", "2", "-o", "json").stdout)
        consumed = warrenctl(balancer, "message", "consume", "jobs", "--count", "3", "-o", "json").stdout.splitlines()
        assert [row["payload"] for row in [*taken, *map(json.loads, consumed)]] == list("abcde")
        eventually(lambda: cluster.api(1).get("queues", "/", "jobs").get("messages") == 1, TIMEOUT_S, "one message is left")
