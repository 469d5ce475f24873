"""Routing keys and header values that clients send as bytes."""

from __future__ import annotations

import pytest

from wire import V

#: The test client encodes lone surrogates as the bytes that they stand for.
LATIN_1_KEY = "customer.müller".encode("latin-1").decode("utf-8", "surrogateescape")


# The large body spans several frames, which the session handles on a separate path.
@pytest.mark.parametrize("size", [1, 300_000])
@pytest.mark.parametrize(("kind", "binding_key"), [("topic", "customer.*"), ("x-consistent-hash", "1")])
def test_routing_key_that_is_not_utf8_is_routed_and_delivered_unchanged(nodes, kind, binding_key, size):
    publisher = nodes.channel(1, confirm=True)
    publisher.exchange_declare("x1", kind)
    publisher.queue_declare("q1")
    publisher.queue_bind("q1", "x1", binding_key)
    assert publisher.routed("x1", LATIN_1_KEY, b"m" * size)
    assert nodes.channel(3).get("q1").routing_key == LATIN_1_KEY


@pytest.mark.parametrize(("bound", "sent"), [("S", "x"), ("x", "S")])
def test_headers_exchange_matches_string_with_byte_array(nodes, bound, sent):
    publisher = nodes.channel(1, confirm=True)
    publisher.queue_declare("q1")
    publisher.queue_bind("q1", "amq.headers", "", {"kind": V(bound, b"invoice")})
    assert publisher.routed("amq.headers", "", b"1", headers={"kind": V(sent, b"invoice")})
    assert not publisher.routed("amq.headers", "", b"2", headers={"kind": V(sent, b"order")})
