"""The stored data of feature level 10: arguments that were changed in place, and a topology that was applied as a whole."""

from __future__ import annotations

from typing import Any

from amqp import Connection
from targets import Target

LEVEL = 10
VHOST = "changed"
PERSISTENT = {"delivery_mode": 2}
#: The changes to queues with a backlog. The first backlog is older than the TTL, and so never expires.
UPDATES = {
    "short ttl": {"arguments": {"x-message-ttl": 1000}},
    "prioritized": {"arguments": {"x-max-priority": 4}, "remove": ["x-max-length"]},
}
TOPOLOGY = {
    "exchanges": [{"name": "orders", "type": "topic", "durable": True}],
    "queues": [{"name": name, "durable": True, "arguments": {"x-max-length": 500}} for name in UPDATES],
    "bindings": [{"source": "orders", "destination": name, "destination_type": "queue", "routing_key": "#"} for name in UPDATES],
}


def fill(target: Target) -> None:
    """Fills a virtual host of its own."""
    api = target.api(1)
    api.put("vhosts", VHOST)
    api.request("POST", "definitions", VHOST, "apply", body=TOPOLOGY)
    with Connection(target.amqp(1), vhost=VHOST) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for number in range(25):
            assert channel.routed("orders", "key", b"order %d" % number, properties=PERSISTENT | {"priority": number * 3 % 5})
    for queue, update in UPDATES.items():
        api.request("POST", "queues", VHOST, queue, "update", body=update, query="allow_loss=true")
    api.post("exchanges", VHOST, "orders", "update", body={"arguments": {"alternate-exchange": "amq.fanout"}})


def look(target: Target) -> dict[str, Any]:
    """Returns the previous arguments, which the definitions omit."""
    objects = [("exchanges", "orders"), *(("queues", name) for name in UPDATES)]
    return {"previous arguments": {name: target.api(1).get(kind, VHOST, name)["previous_arguments"] for kind, name in objects}}
