"""LavinMQ's spellings in the exports of brokers that ignored them."""

import json

from amqp import Connection
from launcher import Node
from programs import warrenctl
from targets import HOST


def test_migrated_and_restored_objects_keep_ignoring_aliases(tmp_path):
    exchange = {"x-delayed-exchange": True, "x-alternate-exchange": "amq.fanout"}
    queue = {"x-message-deduplication": True, "x-deduplication-header": "order"}
    export = {
        "rabbit_version": "4.1.0",
        "exchanges": [{"vhost": "/", "name": "x", "type": "direct", "durable": False, "arguments": exchange}],
        "queues": [{"vhost": "/", "name": "q", "durable": True, "arguments": queue}],
    }

    def declare_and_publish():
        """Returns how many of two messages arrive immediately, and whether an unbound key is routed."""
        with Connection((HOST, node.amqp)) as connection:
            ch = connection.channel()
            ch.confirm_select()
            ch.exchange_declare("x", "direct", durable=False, arguments=exchange)
            ch.queue_declare("q", arguments=queue)
            for source in ("x", "amq.fanout"):
                ch.queue_bind("q", source, "key")
            ch.confirms([ch.publish("x", "key", headers={"order": 1, "x-delay": 3_600_000}) for _ in range(2)])
            return len(ch.bodies("q")), ch.routed("x", "unbound")

    def delete_objects():
        node.api().delete("exchanges", "/", "x")
        node.api().delete("queues", "/", "q")

    file = tmp_path / "export.json"
    file.write_text(json.dumps(export))
    node = Node(tmp_path, {"definitions.file": str(file)})
    # The second start restores the non-durable exchange.
    for _ in range(2):
        with node:
            assert declare_and_publish() == (2, False)
    with node:
        backup = node.api().get("definitions", "/")
        delete_objects()
        node.api().post("definitions", "/", body=backup)
        assert declare_and_publish() == (2, False)

        delete_objects()
        assert declare_and_publish() == (0, True)
        # The export still matches the objects that the client has created.
        node.api().post("definitions", body=export)
        assert "x-deduplicate-by is specific to Warren" in warrenctl(node, "definitions", "export", "--for-rabbitmq").stderr
