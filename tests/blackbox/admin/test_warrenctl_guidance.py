"""`warrenctl` suggests what a mistyped word means, and `queue list` finds queues and their parked messages."""

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Node
from programs import warrenctl
from targets import HOST, eventually

DATA, USAGE = 65, 64


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("guidance")) as node:
        yield node


@pytest.mark.parametrize(
    ("command", "meant"),
    [
        ("exchange declare x --type topik", "topic"),
        ("exchange declare x --type consistent-hash", "x-consistent-hash"),
        ("exchange declare x --type zzz", None),
        ("policy declare p --pattern q --set max-lenght=1", "max-length"),
        ("policy declare p --pattern q --set x-message-ttl=1", "message-ttl"),
        ("policy declare p --pattern q --set colour=1", None),
        ("operator-policy declare p --pattern q --set alternate-exchang=x", None),
    ],
)
def test_refusal_suggests_the_closest_name(node, command, meant):
    error = warrenctl(node, *command.split(), status=DATA).stderr
    assert f"did you mean '{meant}'?" in error if meant else "did you mean" not in error, error


def test_queue_list_filters_by_name_and_shows_the_type(node):
    def rows(*options):
        return [line.split() for line in warrenctl(node, "queue", "list", *options).stdout.splitlines()]

    for name, kind in ("billing.eu", "quorum"), ("billing.us", "classic"), ("old.billing.eu", "classic"):
        warrenctl(node, "queue", "create", name, "--type", kind)
    assert [(row[1], row[-1]) for row in rows("--match", r"^billing\.")] == [("name", "type"), ("billing.eu", "quorum"), ("billing.us", "classic")]
    assert [row[1] for row in rows("--match", "eu$")[1:]] == ["billing.eu", "old.billing.eu"]
    assert warrenctl(node, "queue", "list", "-o", "csv").stdout.splitlines()[0].endswith(",node,arguments")
    assert "--match" in warrenctl(node, "queue", "list", "--match", "(", status=USAGE).stderr


def test_queue_list_omits_the_type_rather_than_shorten_a_name(node):
    name = "invoices.europe.north.retry.1"
    warrenctl(node, "queue", "declare", name)
    heading, row = warrenctl(node, "queue", "list", "--match", "^invoices").stdout.splitlines()
    assert name in row.split() and "type" not in heading.split()


def test_queue_list_mentions_parked_messages(node):
    def listed(*options):
        return warrenctl(node, "queue", "list", "--match", "^work$", *options)

    with Connection((HOST, node.amqp), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("work", arguments={"x-dead-letter-exchange": "amq.direct"})
        channel.publish_confirmed("", "work", b"m")
        assert "parked" not in listed().stderr
        channel.reject(channel.get("work", no_ack=False).delivery_tag, requeue=False)
        eventually(lambda: "1 queue has parked messages" in listed().stderr, TIMEOUT_S, "the note appears")
    for options in ("--sort", "-messages_parked"), ("-o", "wide"):
        result = listed(*options)
        assert [line.split()[-1] for line in result.stdout.splitlines()] == ["messages_parked", "1"] and "parked" not in result.stderr
