"""`warrenctl message publish`, `consume` and `import`, common option names and units, and tables with wide characters."""

import base64
import http.client
import json
import secrets
import select
import signal
import subprocess
import unicodedata

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Node
from programs import warrenctl
from running import next_row, running_warrenctl
from targets import HOST, ApiError, eventually


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("messages")) as node:
        yield node


@pytest.fixture
def ch(node):
    with Connection((HOST, node.amqp), timeout=TIMEOUT_S) as connection:
        ch = connection.channel()
        ch.confirm_select()
        yield ch


@pytest.fixture
def queue(ch):
    """A queue that parks a message after one failed delivery."""
    return ch.queue_declare(secrets.token_hex(4), arguments={"x-queue-type": "quorum", "x-delivery-limit": 0}).queue


def fill(ch, queue, count):
    bodies = [b"%d" % n for n in range(count)]
    assert set(ch.confirms([ch.publish("", queue, body) for body in bodies]).values()) == {"ack"}
    return bodies


def payloads(text):
    return [json.loads(line)["payload"].encode() for line in text.splitlines()]


def test_publish_sets_properties_and_headers_on_each_copy(node, ch, queue):
    properties = ["content-type=text/plain", "expiration=600000", "messageId=1.50", 'type="7"', "delivery-mode=2", 'headers={"a":1}']
    options = [f"--property={text}" for text in properties]
    warrenctl(node, "message", "publish", "--queue", queue, "--count", "3", "--header", "b=x=y", "--header", "c=2", *options, stdin="body")
    expected = {"content_type": "text/plain", "expiration": "600000", "message_id": "1.50", "type": "7", "delivery_mode": 2, "headers": {"a": 1, "b": "x=y", "c": 2}}
    assert [(row["payload"], row["properties"]) for row in node.api().get("queues", "/", queue, "messages")] == [("body", expected)] * 3


def test_publish_refuses_what_it_cannot_send(node, ch, queue):
    assert "--header" in warrenctl(node, "message", "publish", "--key", queue, "--property", "region=eu", status=64).stderr
    warrenctl(node, "message", "publish", "--queue", queue, "--exchange", "amq.topic", status=64)
    warrenctl(node, "message", "publish", "--queue", queue, "--property", "headers=1", "--header", "a=1", status=64)
    assert ch.bodies(queue) == []
    ch.queue_declare("short", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    assert "2 of 5 messages" in warrenctl(node, "message", "publish", "--queue", "short", "--count", "5", status=69).stderr


def test_consume_removes_exactly_what_it_prints(node, ch, queue, tmp_path):
    bodies = fill(ch, queue, 60)
    warrenctl(node, "message", "consume", queue, "--columns", "paylod", status=64)
    assert payloads(warrenctl(node, "message", "consume", queue, "--count", "21", "-o", "json").stdout) == bodies[:21]
    with open(tmp_path / "out", "w") as file, running_warrenctl([node], "message", "consume", queue, "--until-empty", stdout=file) as process:
        assert process.wait(TIMEOUT_S) == 0
    assert payloads((tmp_path / "out").read_text()) == bodies[21:]
    assert '"redelivered":true' not in (tmp_path / "out").read_text()
    assert ch.bodies(queue) == []


def test_consume_follows_new_messages_until_interrupted(node, ch, queue):
    with running_warrenctl([node], "message", "consume", queue) as process:
        for body, shown in (b"a\nb", "a\nb"), (b"\xff", "/w=="):
            assert ch.routed("", queue, body)
            assert next_row(process)["payload"] == shown
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == 0
    assert ch.bodies(queue) == []


def test_consume_keeps_messages_when_the_disk_is_full(node, ch, queue):
    bodies = fill(ch, queue, 3)
    with open("/dev/full", "w") as full, running_warrenctl([node], "message", "consume", queue, stdout=full) as process:
        assert process.wait(TIMEOUT_S) == 74
    assert ch.bodies(queue) == bodies


def test_consume_into_head_removes_only_the_lines_that_head_read(node, ch, queue):
    bodies = fill(ch, queue, 20)
    with running_warrenctl([node], "message", "consume", queue) as process:
        shown = subprocess.check_output(["head", "-n", "5"], stdin=process.stdout, timeout=TIMEOUT_S)
        process.stdout.close()
        assert process.wait(TIMEOUT_S) == 0
    assert (payloads(shown), ch.bodies(queue)) == (bodies[:5], bodies[5:])


@pytest.mark.parametrize("name", ["SIGTERM", pytest.param("SIGKILL", marks=pytest.mark.suite("scenarios"))])
def test_consume_keeps_unread_messages_when_it_is_stopped(node, ch, queue, name):
    bodies = fill(ch, queue, 3)
    with running_warrenctl([node], "message", "consume", queue) as process:
        assert select.select([process.stdout], [], [], TIMEOUT_S)[0]
        assert ch.exists(queue).message_count == 2
        process.send_signal(signal.Signals[name])
        process.wait(TIMEOUT_S)
    eventually(lambda: ch.exists(queue).message_count == 3, TIMEOUT_S)
    assert ch.bodies(queue) == bodies


def test_receipt_works_once_for_its_user_and_sessions_are_limited(node, ch, queue):
    bodies = fill(ch, queue, 3)
    node.api().put("users", "other", body={"password": "p", "tags": "management"})
    node.api().put("permissions", "/", "other", body={"configure": "", "write": "", "read": ".*"})
    guest, other = node.api(), node.api("other", "p")

    def consume(api, **body):
        try:
            return api.post("queues", "/", queue, "consume", body=body).get("receipt")
        except ApiError as error:
            return error.status

    first = consume(other, count=1)
    assert consume(guest, receipt=first, acknowledge=1) == 400
    second = consume(other, receipt=first, acknowledge=1, count=2)
    assert consume(other, receipt=first, acknowledge=1) == consume(other, count=1001) == consume(other, acknowledge=1) == 400
    receipts = [second, *(consume(other) for _ in range(15))]
    assert (consume(other), consume(guest, close=True)) == (503, None)
    assert {consume(other, receipt=receipt, close=True) for receipt in receipts} == {None}
    assert ch.bodies(queue) == bodies[1:]


def test_failed_consume_request_is_not_a_failed_delivery(node, ch, queue):
    bodies = fill(ch, queue, 3)
    receipt = node.api().post("queues", "/", queue, "consume", body={"count": 3})["receipt"]
    with pytest.raises(ApiError, match="exceeds"):
        node.api().post("queues", "/", queue, "consume", body={"receipt": receipt, "acknowledge": 4})
    eventually(lambda: node.api().get("queues", "/", queue)["messages_unacknowledged"] == 0, TIMEOUT_S)
    assert ch.bodies(queue) == bodies


@pytest.mark.suite("scenarios")
def test_abandoned_consume_request_is_not_a_failed_delivery(node, ch, queue):
    fill(ch, queue, 1000)
    client = http.client.HTTPConnection(HOST, node.http)
    headers = {"Authorization": b"Basic " + base64.b64encode(b"guest:guest"), "Content-Type": "application/json"}
    client.request("POST", f"/api/queues/%2F/{queue}/consume", '{"count": 1000}', headers)
    # No pause, so that the request is still running. If it has finished, its session expires instead.
    assert any(ch.exists(queue).message_count < 1000 for _ in range(100_000))
    client.close()
    eventually(lambda: node.api().get("queues", "/", queue)["messages_unacknowledged"] == 0, TIMEOUT_S)
    assert ch.exists(queue).message_count == 1000


def test_consumed_message_is_restored_exactly(node, ch, queue, tmp_path):
    for _ in range(2):
        assert ch.routed("", queue, b"body", headers={"signature": b"\xff\x00\xfe"})
    (tmp_path / "out").write_text(warrenctl(node, "message", "consume", queue, "--count", "1", "-o", "json").stdout)
    warrenctl(node, "message", "import", tmp_path / "out")
    original, restored = ch.get(queue), ch.get(queue)
    assert (restored.body, restored.headers["signature"]) == (original.body, original.headers["signature"])


def test_decoded_headers_count_towards_the_size_of_a_response(node, ch, queue):
    # Each element takes one byte in the queue, and 72 as a JSON value.
    for _ in range(8):
        assert ch.routed("", queue, b"", headers={"list": [None] * 60_000})
    peeked = len(node.api().get("queues", "/", queue, "messages"))
    response = node.api().post("queues", "/", queue, "consume", body={"count": 8})
    node.api().post("queues", "/", queue, "consume", body={"receipt": response["receipt"], "close": True})
    assert (peeked, len(response["messages"])) == (4, 4)


def test_commands_share_option_names(node, queue):
    route = ("--exchange", "amq.topic", "--key", queue)
    warrenctl(node, "binding", "declare", *route, "--queue", queue)
    assert [row["name"] for row in json.loads(warrenctl(node, "routing", "explain", *route, "-o", "json").stdout)["queues"]] == [queue]
    warrenctl(node, "message", "publish", *route, "--payload", "hello")
    assert "hello" in warrenctl(node, "message", "peek", "--queue", queue).stdout


@pytest.mark.parametrize("output", ["table", "wide"])
def test_wide_and_combining_characters_stay_aligned(node, output):
    def width(text):
        return sum(2 if unicodedata.east_asian_width(c) == "W" else 1 for c in text if not unicodedata.combining(c))

    node.api().put("vhosts", "wide")
    for name in "plain", "注文", "🐇", "e\u0301", "長" * 80:
        node.api().put("queues", "wide", name, body={"durable": True})
    heading, *rows = warrenctl(node, "queue", "list", "-p", "wide", "-o", output).stdout.splitlines()
    assert [width(row[: row.index("yes")]) for row in rows] == [heading.index("durable")] * 5
    assert output == "wide" or max(map(width, rows)) <= 120


def message_row(payload, **fields):
    return {"exchange": "", "routing_key": "k", "properties": {}, "payload": payload, "payload_encoding": "string", **fields}


def consume_all(node, queue):
    return warrenctl(node, "message", "consume", queue, "--until-empty", "-o", "json").stdout


@pytest.mark.parametrize(("encoding", "indent"), [("utf-8-sig", None), ("utf-16", 2)])
def test_edited_file_is_imported_into_another_queue(node, queue, tmp_path, encoding, indent):
    rows = [message_row(text, vhost="gone", queue="gone", payload_bytes=99) for text in ("größe", "}")]
    text = "".join(json.dumps(row, indent=indent, ensure_ascii=False) + "\n \n" for row in rows)
    (tmp_path / "edited").write_text(text, encoding=encoding, newline="\r\n")
    warrenctl(node, "message", "import", tmp_path / "edited", "--queue", queue, "--vhost", "/")
    assert payloads(consume_all(node, queue)) == ["größe".encode(), b"}"]


def test_edited_header_is_imported_beside_a_binary_one(node, ch, queue):
    ch.confirms([ch.publish("", queue, headers={"binary": b"\xff", "tenant": "acme"})])
    row = json.loads(consume_all(node, queue))
    row["properties"]["headers"]["tenant"] = "zeta"
    warrenctl(node, "message", "import", "-", stdin=json.dumps(row))
    imported = json.loads(consume_all(node, queue))
    assert imported["properties"]["headers"]["tenant"] == "zeta"
    assert b"\x01\xff" in base64.b64decode(imported["properties_base64"])


def test_import_resumes_after_blank_and_indented_lines(node, queue):
    rows = [message_row("a", vhost="/", queue=queue), message_row("b", vhost="/", queue="gone")]
    text = "".join("\n" + json.dumps(row, indent=2) + "\n" for row in rows)
    assert "resume with --skip 10\n" in warrenctl(node, "message", "import", "-", stdin=text, status=65).stderr
    warrenctl(node, "message", "import", "-", "--skip", "10", "--queue", queue, stdin=text)
    assert payloads(consume_all(node, queue)) == [b"a", b"b"]


def test_import_refuses_a_body_that_was_shortened_for_display(node, queue):
    text = json.dumps(message_row("abc", payload_bytes=4))
    assert "--truncate" in warrenctl(node, "message", "import", "-", "--queue", queue, stdin=text, status=65).stderr


def test_import_explains_how_to_split_an_array(node):
    assert "jq -c" in warrenctl(node, "message", "import", "-", stdin="[\n{}\n]", status=65).stderr


def test_ages_and_expiration_take_units(node, queue):
    warrenctl(node, "message", "publish", "--queue", queue, "--payload", "x", "--property", "expiration=1h")
    peek = ["message", "peek", queue, "-o", "json", "--truncate", "1kB"]
    assert json.loads(warrenctl(node, *peek, "--older-than", "1h").stdout) == []
    [row] = json.loads(warrenctl(node, *peek, "--newer-than", "1h").stdout)
    assert row["properties"]["expiration"] == "3600000"


def test_plain_max_age_is_refused_with_examples(node):
    assert "with a unit, such as 3600s" in warrenctl(node, "stream", "declare", "hourly", "--set", "max-age=3600", status=64).stderr


def test_stream_commands_declare_and_delete_only_streams(node, ch, queue):
    warrenctl(node, "stream", "declare", "audit", "--argument", "x-max-age=7D", "--set", "max-length-bytes=2MB")
    shown = json.loads(warrenctl(node, "queue", "show", "audit", "-o", "json").stdout)
    assert shown["arguments"] == {"x-queue-type": "stream", "x-max-age": "7D", "x-max-length-bytes": 2_000_000}
    warrenctl(node, "stream", "delete", "audit", "--yes")
    warrenctl(node, "queue", "show", "audit", status=65)
    warrenctl(node, "stream", "delete", queue, "--yes", status=65)
    ch.queue_declare(queue, passive=True)


def test_list_with_a_noun_names_the_right_command(node):
    assert "`warrenctl policy list`" in warrenctl(node, "list", "policies", status=64).stderr
