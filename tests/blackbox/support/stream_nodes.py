"""Clusters whose nodes listen for the stream protocol, with and without TLS."""

import contextlib

from configured import add_keys
from own import OwnCluster
from ports import free_ports
from stream_client import StreamClient
from targets import HOST, from_environment


@contextlib.contextmanager
def stream_cluster(directory, size, data=None):
    from_environment().skip_on("rabbitmq", "the test configures its own nodes")
    cluster, clients = OwnCluster(directory, size), []
    authority = cluster.authority
    if data:
        (cluster.nodes[0].folder / "data").symlink_to(data)
    for node in cluster.nodes:
        node.stream, node.stream_tls = free_ports(2)
        certificate = authority.issue(node.name)
        add_keys(
            node,
            stream=f'listen = "{HOST}:{node.stream}"\ntls_listen = "{HOST}:{node.stream_tls}"\nadvertised_host = "localhost"\nadvertised_tls_port = 443',
            client_tls=f'certificate = "{certificate}.pem"\nkey = "{certificate}.key"\nca = "{authority.folder}/ca.pem"\nlogin_from = "common_name"',
        )

    def connect(number, **options):
        node = cluster.nodes[number - 1]
        clients.append(StreamClient((HOST, node.stream_tls if "tls" in options else node.stream), **options))
        return clients[-1]

    try:
        cluster.up()
        yield cluster, connect
    finally:
        cluster.down()
        for client in clients:
            client.drop()
