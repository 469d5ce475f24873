"""Patterns are Perl's, wherever one is given."""

import pika
import pytest

NOT_INNER = r"^(?!inner\.).*"
NAMES = ["outer.a", "inner.a"]


@pytest.fixture
def node(cluster):
    node = cluster[1]
    node.put("vhosts/perl", {})
    node.put("permissions/perl/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    for name in NAMES:
        node.put(f"queues/perl/{name}", {"durable": True})
    yield node
    node.delete("vhosts/perl")


def test_in_policies(node):
    assert node.put("policies/perl/p", {"pattern": NOT_INNER, "definition": {"max-length": 5}}) == 201
    assert [node.get(f"queues/perl/{name}").json.get("policy") for name in NAMES] == ["p", None]


@pytest.mark.parametrize("pattern", [r"^o[\w\-\.]{1,255}$", r"^(?!inner\.)[\w-.]+$", r"^\Qouter.\E[^[]+$"])
def test_pcres_spellings(node, pattern):
    assert node.put("policies/perl/p", {"pattern": pattern, "definition": {"max-length": 5}}) == 201
    assert [node.get(f"queues/perl/{name}").json.get("policy") for name in NAMES] == ["p", None]


def test_in_name_filters(node):
    found = node.get("queues/perl", query={"page": "1", "name": NOT_INNER, "use_regex": "true"}).json
    assert [queue["name"] for queue in found["items"]] == NAMES[:1]


@pytest.mark.parametrize("kind, body, use", [
    ("permissions", {"configure": "", "write": "", "read": NOT_INNER}, lambda channel, name: channel.basic_get(name)),
    ("topic-permissions", {"exchange": "amq.topic", "write": NOT_INNER, "read": ""}, lambda channel, name: channel.basic_publish("amq.topic", name, b"")),
], ids=["resources", "topics"])
def test_in_permissions(node, kind, body, use):
    assert node.put(f"{kind}/perl/guest", body) in (201, 204)
    channel = node.connect(vhost="perl").channel()
    channel.confirm_delivery()
    use(channel, NAMES[0])
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
        use(channel, NAMES[1])
