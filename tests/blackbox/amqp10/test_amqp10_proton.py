"""Apache Qpid Proton, an independent implementation of AMQP 1.0, exchanges messages with Warren."""

import uuid

from proton import Message, int32, symbol
from proton.utils import BlockingConnection

from targets import HOST


def test_proton_sends_releases_and_accepts(broker):
    address = f"amqp://guest:guest@{HOST}:{broker.node.amqp}"
    connection = BlockingConnection(address, timeout=30, virtual_host=f"vhost:{broker.vhost}", allowed_mechs="PLAIN", max_frame_size=4096)
    # A version 1 address declares its queue.
    sender, receiver = connection.create_sender("orders"), connection.create_receiver("/queues/orders")
    sent = Message({"lines": [1, 2.5, None], "text": "ü" * 200_000}, id=uuid.uuid4(), subject="order", properties={"n": int32(7)}, durable=True)
    sender.send(sent)
    assert receiver.receive().first_acquirer
    receiver.release()
    received = receiver.receive()
    receiver.accept()
    for name in ("body", "id", "subject", "properties", "durable"):
        assert getattr(received, name) == getattr(sent, name)
    assert (received.first_acquirer, received.annotations[symbol("x-routing-key")]) == (False, "orders")
    connection.close()
    assert broker.channel().get("orders") is None


def test_proton_decodes_amqp091_headers_whose_names_are_not_ascii(broker):
    address, headers = broker.queue(), {"x-größe": 1, "x-prices": {"café": 2}, "x-death": [{"reason": "refusé", "é": 3}]}
    broker.channel().publish_confirmed("", "q", b"m", properties={"headers": headers})
    received = Message()
    received.decode(broker.session().receiver(address, credit=1).receive().payload)
    assert (received.properties, received.annotations["x-prices"]) == ({"x-größe": 1}, {"café": 2})
