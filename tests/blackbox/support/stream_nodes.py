"""Clusters whose nodes listen for the stream protocol, with and without TLS."""

import contextlib

from launcher import Cluster, listen
from stream_client import StreamClient
from targets import HOST


@contextlib.contextmanager
def stream_cluster(directory, size, data=None):
    cluster, clients = Cluster(directory, size), []
    if data:
        (cluster.nodes[0].folder / "data").symlink_to(data)
    for node in cluster.nodes:
        node.stream, node.stream_tls = listen(node, "stream.listen"), listen(node, "stream.tls_listen")
        node.config |= {f"client_tls.{key}": node.config[f"tls.{key}"] for key in ("certificate", "key", "ca")}
        node.config |= {"client_tls.login_from": "common_name", "stream.advertised_host": "localhost", "stream.advertised_tls_port": 443}

    def connect(number, **options):
        node = cluster.nodes[number - 1]
        clients.append(StreamClient((HOST, node.stream_tls if "tls" in options else node.stream), **options))
        return clients[-1]

    try:
        with cluster:
            yield cluster, connect
    finally:
        for client in clients:
            client.drop()
