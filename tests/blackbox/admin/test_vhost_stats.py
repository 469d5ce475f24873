"""The counters of a virtual host that are measured at its clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from programs import warrenctl

if TYPE_CHECKING:
    from .conftest import AdminCluster as Cluster

VHOST = "outcomes"


def test_vhost_counts_confirms_and_unroutable_messages_until_deleted(cluster: Cluster, eventually: Callable[..., Any]) -> None:
    def outcomes(route: str) -> list[int]:
        stats = cluster[3].get(f"{route}/{VHOST}").json.get("message_stats", {})
        return [stats.get(name, 0) for name in ("confirm", "return_unroutable", "drop_unroutable")]

    warrenctl(cluster[1], "vhost", "declare", VHOST)
    try:
        for node, vhost in ((1, "/"), (1, VHOST), (2, VHOST)):
            with cluster[node].connect(vhost=vhost) as connection:
                channel = connection.channel()
                for mandatory in (True, True, False, False):
                    channel.basic_publish("", "no such queue", b"", mandatory=mandatory)
                confirmed = connection.channel()
                confirmed.confirm_delivery()
                confirmed.basic_publish("", "no such queue", b"")
        eventually(lambda: outcomes("vhosts") == outcomes("totals") == [2, 4, 6], "the counts of both nodes outlast the connections")
        warrenctl(cluster[1], "vhost", "delete", VHOST, "--yes")
        warrenctl(cluster[1], "vhost", "declare", VHOST)
        eventually(lambda: outcomes("vhosts") == [0, 0, 0], "a new virtual host of that name starts at zero")
    finally:
        warrenctl(cluster[1], "vhost", "delete", VHOST, "--yes")
