"""How the metrics count MQTT publishes."""

import re

from launcher import Node, listen
from mqtt_client import Client
from targets import eventually


def test_publish_without_subscribers_is_not_in_the_counter_that_alerts(tmp_path):
    def dropped(kind):
        return sum(map(int, re.findall(rf"(?m)^rabbitmq_{kind}_messages_unroutable_dropped_total\S* (\d+)$", node.metrics())))

    node = Node(tmp_path)
    port = listen(node, "mqtt.listen")
    with node, node.connect() as connection:
        device = Client(port, "guest", "device")
        for _ in range(2):
            device.publish("unheard", b"m")
        connection.channel().basic_publish("amq.topic", "unheard", b"m")
        eventually(lambda: dropped("global") == 3, 30, "all publishes are counted")
        assert dropped("channel") == 1
        device.disconnect()
