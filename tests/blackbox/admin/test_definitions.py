"""Definitions: exports of RabbitMQ go in as they are and come out equal; an import is one change of the whole cluster, or none."""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Any, Callable, Iterator
from urllib.parse import quote

import pytest

EXPORTS = Path(__file__).parent / "exports"
ABOUT_RABBITMQ = {"internal_cluster_id", "cluster_name"}
LISTS = ("users", "vhosts", "permissions", "topic_permissions", "parameters", "global_parameters", "policies", "queues", "exchanges", "bindings")


def recorded(name: str) -> dict[str, Any]:
    return json.loads((EXPORTS / name).read_text())


def comparable(definitions: dict[str, Any]) -> dict[str, list[str]]:
    """The lists in an order of their own, with RabbitMQ's fields alone, and without what names the exporting cluster."""
    def plain(kind: str, row: dict[str, Any]) -> dict[str, Any]:
        if kind == "vhosts":
            return {"name": row["name"]}
        return {key: value for key, value in row.items() if key != "arguments_table"}

    def rows(kind: str) -> Iterator[str]:
        for row in definitions.get(kind, []):
            if not (kind == "global_parameters" and row["name"] in ABOUT_RABBITMQ):
                yield json.dumps(plain(kind, row), sort_keys=True)

    return {kind: sorted(rows(kind)) for kind in LISTS}


@pytest.fixture
def fresh(new_cluster: Callable[[int], Any]) -> Iterator[Any]:
    cluster = new_cluster(1)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


def test_an_export_of_rabbitmq_comes_back_equal(fresh):
    given = recorded("rabbitmq-3.10.8.json")
    assert all(given[kind] for kind in LISTS), "every kind of object is in it"
    node = fresh[1]
    planned = node.ask("POST", "definitions", given, query={"dry_run": "true"})
    assert planned.status == 200, planned.body
    assert planned.json["queues"] == len(given["queues"]) and planned.json["creates"]["bindings"] == len(given["bindings"])
    idle = {(row["object"], row["what"]) for row in planned.json["without_effect"]}
    for expected in (("policy 'mirrors' in vhost 'shop'", "ha-mode"), ("parameter 'old-orders' of component 'shovel' in vhost 'shop'", "paused until it is resumed")):
        assert expected in idle, idle
    assert ("queue 'lost' in vhost 'shop'", "x-queue-mode") not in idle
    assert node.get("vhosts").json[0]["name"] == "/" and len(node.get("vhosts").json) == 1, "a dry run changes nothing"
    assert node.ask("POST", "definitions", given).status == 204
    back = node.get("definitions").json
    assert comparable(back) == comparable(given)
    again = node.ask("POST", "definitions", back, query={"report": "true"})
    assert again.status == 200 and not any(again.json["creates"].values()) and not any(again.json["changes"].values()), again.json
    assert node.get("definitions").json == back
    # Passwords hold, in both of RabbitMQ's forms.
    for user, password in (("alice", "alice-secret"), ("dave", "dave-secret")):
        assert node.get("whoami", user=user, password=password).status == 200
    assert node.get("whoami", user="bob", password="").status == 401


def test_imports_that_came_about_and_that_did_not_are_replayed_alike(new_cluster, eventually):
    cluster = new_cluster(3)
    try:
        cluster.start()
        node = cluster[1]
        assert node.ask("POST", "definitions/%2F", many(200, 3)).status == 204
        bad = with_a_bad_end(many(300, 2))
        assert cluster[2].ask("POST", "definitions/%2F", bad).status == 400
        assert cluster[3].ask("POST", "definitions/%2F", many(250, 1)).status == 204
        for one in cluster.nodes:
            one.kill()
        for one in cluster.nodes:
            one.start()
        for one in cluster.nodes:
            one.ready()
        for one in cluster.nodes:
            eventually(lambda: one.get("queues/%2F", query={"page": "1", "page_size": "1"}).json["total_count"] == 250, "all queues are there")
            assert len(one.get("bindings/%2F", query={"columns": "source"}).json) == 250 + 250 + 200 * 2
        assert len({one.get("routing/digest").json["digest"] for one in cluster.nodes}) == 1
    finally:
        cluster.stop()


def test_an_export_of_one_virtual_host_goes_into_another(cluster):
    given = recorded("rabbitmq-3.10.8-vhost.json")
    node = cluster[1]
    assert node.put("vhosts/copy", {}) == 201
    try:
        assert node.ask("POST", "definitions/copy", given).status == 204
        back = cluster[2].get("definitions/copy").json
        kinds = ("policies", "queues", "exchanges", "bindings", "parameters")
        mine, theirs = comparable(back), comparable(given)
        # RabbitMQ says in some lists, though not in all, which virtual host it was.
        for kind in kinds:
            assert mine[kind] == sorted(json.dumps({k: v for k, v in json.loads(row).items() if k != "vhost"}, sort_keys=True) for row in theirs[kind])
    finally:
        assert node.delete("vhosts/copy") == 204


def many(queues: int, bindings: int) -> dict[str, Any]:
    names = [f"q{number}" for number in range(queues)]
    return {
        "queues": [{"name": name, "durable": True, "auto_delete": False, "arguments": {}} for name in names],
        "bindings": [{"source": "amq.topic", "destination": name, "destination_type": "queue", "routing_key": f"k.{key}", "arguments": {}}
                     for name in names for key in range(bindings)],
    }


def with_a_bad_end(definitions: dict[str, Any]) -> dict[str, Any]:
    """Weights are numbers, which shows only when all queues are there."""
    exchange = {"name": "ring", "type": "x-consistent-hash"}
    binding = {**definitions["bindings"][0], "source": "ring", "routing_key": "heavy"}
    return {**definitions, "exchanges": [exchange], "bindings": [*definitions["bindings"], binding]}


def test_an_import_is_seen_whole_or_not_at_all(cluster, eventually):
    assert cluster[1].put("vhosts/whole", {}) == 201
    ended, seen = threading.Event(), set()

    def look() -> None:
        while not ended.is_set():
            seen.add((len(cluster[3].get("queues/whole", query={"columns": "name"}).json)))

    looking = threading.Thread(target=look)
    try:
        digest = cluster[1].get("routing/digest").json
        looking.start()
        definitions = many(300, 5)
        refused = cluster[2].ask("POST", "definitions/whole", with_a_bad_end(definitions))
        assert refused.status == 400 and "the binding from 'ring' to 'q0' in vhost 'whole'" in refused.json["reason"], refused.body
        assert "nothing was imported" in refused.json["reason"]
        for node in (1, 2, 3):
            assert cluster[node].get("queues/whole").json == []
        eventually(lambda: cluster[1].get("routing/digest").json["digest"] == digest["digest"], "the tables are as they were")
        assert cluster[2].ask("POST", "definitions/whole", definitions).status == 204
        assert len(cluster[3].get("bindings/whole", query={"columns": "source"}).json) == 300 * 5 + 300
        eventually(lambda: 300 in seen, "the import is seen")
    finally:
        ended.set()
        looking.join()
        assert cluster[1].delete("vhosts/whole") == 204
    assert seen == {0, 300}


def test_imported_queues_carry_messages_with_a_node_down(cluster, eventually):
    cluster[3].kill()
    node = cluster[1]
    assert node.put("vhosts/two", {}) == 201
    try:
        answer = eventually(lambda: (lambda a: a if a.status == 204 else None)(node.ask("POST", "definitions/two", many(20, 1))), "two of three import")
        assert answer.status == 204
        channel = node.connect(vhost="two").channel()
        channel.confirm_delivery()
        for name in range(20):
            channel.basic_publish("", f"q{name}", b"x", mandatory=True)
        method, _, body = cluster[2].connect(vhost="two").channel().basic_get("q7", auto_ack=True)
        assert method and body == b"x"
    finally:
        cluster.heal()
        assert node.delete("vhosts/two") == 204


@pytest.mark.parametrize("body, said", [
    (b"{", "not_json"), (b"[]", "object"), ({"queues": 3}, "queues must be a list"), ({"queues": [3]}, "queues[0]"),
    ({"shovels": [{}]}, "shovels (1)"), ({"policies": [{"name": "p", "vhost": "/", "pattern": "(", "definition": {"max-length": 1}}]}, "policies[0]"),
])
def test_what_makes_no_sense_is_named(cluster, body, said):
    for path in ("definitions", "definitions/%2F"):
        answer = cluster[1].ask("POST", path, body)
        assert answer.status == 400 and said in answer.json["reason"], answer.body


def test_who_may_not(cluster, segment):
    node = cluster[1]
    assert node.put("users/looker", {"password": "pw", "tags": "monitoring"}) == 201
    try:
        for path in ("definitions", f"definitions/{segment('/')}"):
            for method in ("GET", "POST"):
                # A virtual host's users may export it, and it is hidden from all others.
                refusal = 404 if method == "GET" and path != "definitions" else 401
                assert node.ask(method, path, {}, user="looker", password="pw").status == refusal
                assert node.ask(method, path, {}, user="nobody").status == 401
        for method in ("GET", "POST"):
            assert node.ask(method, f"definitions/{quote('no/such', safe='')}", {}).status == 404
    finally:
        assert node.delete("users/looker") == 204


def test_the_command_line_tells_what_it_would_do_and_what_has_no_effect(cluster, tmp_path):
    file = tmp_path / "d.json"
    file.write_text(json.dumps({"vhosts": [{"name": "cli"}], "queues": [{"name": "q", "vhost": "cli", "durable": True, "arguments": {"x-queue-mood": "lazy", "x-queue-version": 1}}]}))
    try:
        planned = cluster.run("definitions", "import", str(file), "--dry-run").stdout
        assert "new 1 vhost, 1 queue; existing objects unchanged" in planned and "queue 'q' in vhost 'cli': x-queue-mood, x-queue-version" in planned
        done = cluster.run("definitions", "import", str(file))
        assert "new 1 vhost, 1 queue" in done.stderr and "x-queue-mood, x-queue-version" in done.stderr and not done.stdout
        again = cluster.run("definitions", "import", str(file), "--dry-run", "--output", "json")
        assert json.loads(again.stdout)["creates"]["queues"] == 0
        assert not cluster.run("definitions", "import", str(file), "--quiet").stderr
    finally:
        cluster.run("vhost", "delete", "cli", "--yes")
    # All that is wrong is told at once, whether it is found by reading or by trying; what fails only with it is not.
    bindings = [{"source": "amq.topic", "vhost": "/", "destination": name, "destination_type": "queue", "routing_key": "k"} for name in ("s", "t")]
    bindings.append({"source": "ring", "vhost": "/", "destination": "amq.topic", "destination_type": "exchange", "routing_key": "heavy"})
    exchanges = [{"name": "ring", "vhost": "/", "type": "x-consistent-hash"}]
    queues = [{"name": "q", "vhost": "none"}, {"name": "s", "vhost": "/", "arguments": {"x-expires": 0}}, {"name": "t", "vhost": "/", "durable": "perhaps"}]
    policies = [{"name": "p", "vhost": "/", "pattern": "", "definition": {"max-lenght": 1}}]
    file.write_text(json.dumps({"exchanges": exchanges, "queues": queues, "bindings": bindings, "policies": policies, "shovels": [{}]}))
    for more in ((), ("--dry-run",), ("--yes",)):
        refused = cluster.run("definitions", "import", str(file), *more, check=False)
        assert refused.returncode == 65 and not refused.stdout
        first, *lines = refused.stderr.splitlines()
        assert "6 entries were refused" in first, refused.stderr
        for line, said in zip(sorted(lines), ("policies[0] (policy 'p', vhost '/'): 'max-lenght'", "queue 'q' in vhost 'none'", "queue 's' in vhost '/'", "queues[2] (queue 't', vhost '/'): durable", "the binding from 'ring' to 'amq.topic'", "unsupported definitions: shovels (1)"), strict=True):
            assert line.startswith(said), (line, said)
    file.write_text(json.dumps({"queues": queues[:1]}))
    refused = cluster.run("definitions", "import", str(file), "--yes", check=False)
    assert refused.returncode == 65 and "nothing was imported: queue 'q' in vhost 'none'" in refused.stderr, "found when it was carried out"


def test_what_is_no_definitions_is_refused(cluster):
    form = {"Content-Type": "multipart/form-data; boundary=b"}
    empty = b'--b\r\nContent-Disposition: form-data; name="file"\r\n\r\n\r\n--b--\r\n'
    for path in ("definitions", "definitions/%2F"):
        for body, headers in (({"error": "not_authorised"}, {}), (b"", {}), (b"null", {}), (empty, form)):
            assert cluster[1].ask("POST", path, body, headers=headers).status == 400, body
        for body in ({}, {"queues": []}):
            assert cluster[1].ask("POST", path, body).status == 204, body


def test_what_warren_lacks_is_passed_over_and_named(cluster):
    node, there = cluster[1], {"vhost": "lacks"}
    types = {"mqtt": "rabbit_mqtt_qos0_queue", "unset": "undefined", "quorum": "quorum"}
    queues = [{"name": name, "arguments": {"x-queue-type": kind}, **there} for name, kind in types.items()]
    binding = {"destination_type": "queue", "routing_key": "", **there}
    file = {
        "vhosts": [{"name": "lacks", "metadata": {"default_queue_type": "stream"}}],
        "users": [{"name": "md5", "password_hash": "A" * 27 + "=", "hashing_algorithm": "rabbit_password_hashing_md5", "tags": "management"}],
        "exchanges": [{"name": "dice", "type": "x-jms-topic", **there}],
        "queues": [*queues, {"name": "implied", **there}],
        "bindings": [{"source": "dice", "destination": "quorum", **binding}, {"source": "amq.topic", "destination": "mqtt", **binding}],
    }
    queues[1]["durable"] = False  # no stream, whatever the default is
    try:
        answer = node.ask("POST", "definitions", file, query={"report": "true"})
        assert answer.status == 200, answer.body
        named = [row["object"].split(" in vhost")[0] for row in answer.json["without_effect"]]
        assert named[:3] == ["user 'md5'", "exchange 'dice'", "queue 'mqtt'"]
        assert len(named) == 5, "and both bindings"
        assert {queue["name"]: queue["type"] for queue in node.get("queues/lacks").json} == {"implied": "stream", "quorum": "quorum", "unset": "classic"}
        assert node.get("users/md5").json["password_hash"] == ""
        cluster.run("change_password", "md5", "new")
        assert node.ask("POST", "definitions", file).status == 204
        assert node.get("whoami", user="md5", password="new").status == 200
    finally:
        node.delete("vhosts/lacks")
        node.delete("users/md5")


def test_an_export_for_rabbitmq_leaves_out_and_names_what_it_refuses(cluster):
    node = cluster[1]
    node.put("vhosts/back", {})
    try:
        for kind in ("policies", "operator-policies"):
            for name, more in (("own", {}), ("mixed", {"delayed-retry-min": 5, "delayed-retry-multiplier": 2})):
                body = {"pattern": "", "apply-to": "queues", "definition": {"expiry": "exact", **more}}
                assert node.put(f"{kind}/back/{name}", body) == 201
        node.put("exchanges/back/later", {"type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}})
        node.put("queues/back/q", {"durable": True, "arguments": {"x-expiry": "exact"}})
        done = cluster.run("definitions", "export", "--vhost", "back", "--for-rabbitmq")
        file = json.loads(done.stdout)
        policies = file["policies"] + [row["value"] for row in file["parameters"]]
        assert [row["definition"] for row in policies] == [{"delayed-retry-min": 5}] * 2
        for note in ('operator policy "own" has no remaining keys', '"mixed": omitted expiry', "min needs RabbitMQ 4.3", '"later" needs the plugin', '"q": x-expiry'):
            assert note in done.stderr, done.stderr
    finally:
        node.delete("vhosts/back")
