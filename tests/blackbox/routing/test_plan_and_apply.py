"""`definitions plan` and `apply` make a virtual host match a file, atomically and without silent losses."""

import itertools
import json
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from pika.exceptions import NackError, UnroutableError

from launcher import Cluster, Node
from programs import WARRENCTL, isolated, warrenctl
from targets import HOST, ApiError, eventually

NUMBERS = itertools.count()


class Site:
    """A new virtual host."""

    def __init__(self, node):
        self.node, self.api, self.vhost = node, node.api(), f"site{next(NUMBERS)}"
        self.api.put("vhosts", self.vhost)

    def run(self, verb, file, *options, status=0):
        return warrenctl(self.node, "definitions", verb, "-", "--vhost", self.vhost, "--yes", *options, stdin=json.dumps(file, indent=1), status=status)

    def post(self, verb, file, query="prune=true", api=None):
        return (api or self.api).request("POST", "definitions", self.vhost, verb, body=file, query=query, timeout=120)[1]

    def refusal(self, *arguments, **options):
        with pytest.raises(ApiError) as error:
            self.post("apply", *arguments, **options)
        return error.value.status

    def export(self):
        return self.api.get("definitions", self.vhost)

    def queues(self):
        return [queue["name"] for queue in self.export()["queues"]]

    def connect(self):
        return self.node.connect(vhost=self.vhost)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("plans")
    with Node(folder, {"audit.file": str(folder / "audit")}) as node:
        yield node


@pytest.fixture
def site(node):
    return Site(node)


def topology(*queues, bound=(), exchange="x", key="#"):
    return {
        "exchanges": [{"name": exchange, "type": "topic"}],
        "queues": [{"name": queue} if isinstance(queue, str) else queue for queue in queues],
        "bindings": [{"source": exchange, "destination": queue, "destination_type": "queue", "routing_key": key} for queue in bound],
    }


def policy(name, length_max=5):
    return {"policies": [{"name": name, "pattern": "", "definition": {"max-length": length_max}}]}


def is_routed(channel, exchange, key):
    """Publish a message, and return whether a queue has confirmed it."""
    with suppress(NackError, UnroutableError):
        channel.basic_publish(exchange, key, b"m", mandatory=True)
        return True
    return False


def test_apply_removes_the_drift_and_one_undo_restores_it(site):
    site.post("apply", topology("kept", "old", bound=["kept"]) | policy("old"))
    before = site.export()
    site.run("plan", site.api.get("definitions"), "--prune", "--exit-code")
    file = topology({"name": "kept", "arguments": {"x-message-ttl": 60000}}, "new", bound=["new"], exchange="y") | policy("new")
    assert "4 to add, 1 to change, 4 to remove" in site.run("plan", file, "--prune", "--exit-code", status=1).stdout
    assert site.export() == before

    done = json.loads(site.run("apply", file, "--prune", "--allow-loss", "-o", "json").stdout)
    assert done["deleted_queues"] == ["old"]
    site.run("plan", file, "--prune", "--exit-code")

    warrenctl(site.node, "routing", "undo", str(done["change"]), "--yes")
    site.api.delete("queues", site.vhost, "new")
    assert site.export() == before


def test_rendered_template_selects_its_own_vhost(site):
    text = f"---\n# Source: empty.yaml\n---\nqueues:\n- {{name: q, vhost: {site.vhost}}}\n"
    warrenctl(site.node, "definitions", "apply", "-", "--yes", stdin=text)
    warrenctl(site.node, "definitions", "plan", "-", "--exit-code", stdin=text)
    assert site.queues() == ["q"]


def test_apply_refuses_a_plan_only_if_its_objects_have_changed(site):
    file = topology("q", bound=["q"]) | policy("p")
    shown = site.post("plan", file, "")["id"]
    site.post("apply", policy("p", 7), "")
    assert site.refusal(file, f"plan={shown}") == 409
    site.run("apply", file, "--plan", shown, status=65)
    assert site.queues() == []
    shown = site.post("plan", file, "")["id"]
    site.api.put("queues", site.vhost, "unrelated")
    site.run("apply", file, "--plan", shown)
    assert site.post("apply", file, f"plan={shown}")["change"] is None


@pytest.mark.parametrize("loss", ["ready", "unacked", "consumer", "stream", "limit", "history"])
def test_loss_needs_its_own_flag(site, loss):
    file = topology({"name": "q", "arguments": {"x-max-length": 0}}) if loss == "limit" else topology()
    with site.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "stream"} if loss == "stream" else {})
        if loss == "consumer":
            channel.basic_consume("q", lambda *_: None)
        elif loss == "history":
            channel.exchange_declare("recent", "x-recent-history", durable=True)
            channel.basic_publish("recent", "", b"m")
        else:
            channel.basic_publish("", "q", b"m")
        if loss == "unacked":
            eventually(lambda: channel.basic_get("q")[0], 30)
        before = site.export()
        assert site.refusal(file) == 409
        assert "--allow-loss" in site.run("apply", file, "--prune", status=65).stderr
        assert site.export() == before
        site.post("apply", file, "prune=true&allow_loss=true")
    assert site.post("plan", file)["objects"] == []


def test_prune_spares_the_queues_of_a_shovel_in_another_vhost(site):
    site.post("apply", topology("from", "to", "unused", bound=["from"]))
    uri = f"amqp:///{site.vhost}"
    shovel = {"src-uri": uri, "src-queue": "from", "dest-uri": f"amqp://127.0.0.1:{site.node.amqp}/{site.vhost}", "dest-queue": "to"}
    site.api.post("definitions", "/", body={"parameters": [{"component": "shovel", "name": "paused", "value": shovel}]})
    plan = site.post("plan", {"queues": []})
    assert [[row["name"] for row in plan[field]] for field in ("objects", "kept")] == [["unused"], ["from", "to", "x"]]


def test_plan_names_every_removal_and_what_has_no_effect(site):
    queue = {"name": "q", "arguments": {"x-dead-letter-exchange": "x"}}
    bindings = [topology(bound=["q"], key=str(key))["bindings"][0] for key in range(1100)]
    site.post("apply", topology("q", {"name": "memory", "durable": False}) | {"bindings": bindings})
    lines = site.run("plan", {"queues": [queue | {"comment": "ours"}]}, "--prune").stdout.splitlines()
    assert sum(line.startswith("- binding") for line in lines) == len(bindings)
    for start in ("- queue memory", "~ queue q", "warning: exchange 'x' is pruned", "no effect: field 'comment'"):
        assert any(line.startswith(start) for line in lines), start


def test_exported_objects_of_a_federation_link_are_left_out(site):
    file = topology({"name": "link", "arguments": {"x-internal-purpose": "federation"}}, bound=["link"])
    assert [row["name"] for row in site.post("plan", file)["objects"]] == ["x"]


def test_waiting_messages_lose_their_dead_letter_exchange_only_with_consent(site):
    delay = {"x-message-ttl": 3_600_000}
    site.post("apply", topology(*({"name": name, "arguments": delay | {"x-dead-letter-exchange": "x"}} for name in ("empty", "wait"))))
    with site.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", "wait", b"m")
    assert "loses its dead-letter exchange" in site.run("apply", topology({"name": "empty", "arguments": delay})).stdout
    # The default exchange would return the message to its queue, which is a cycle.
    for arguments in (delay | {"x-dead-letter-exchange": ""}, delay):
        file = topology({"name": "wait", "arguments": arguments})
        assert "drops up to 1 waiting" in site.run("apply", file, status=65).stderr
    site.run("apply", file, "--allow-loss")


def test_settings_outside_the_match_pattern_are_removed_only_with_consent(site):
    limit = {"name": "theirs", "pattern": "^theirs", "definition": {"max-length": 9, "message-ttl": 9}}
    exchange = {"name": "x", "type": "topic", "arguments": {"alternate-exchange": "amq.fanout"}}
    site.post("apply", {"exchanges": [exchange], "queues": [{"name": "theirs"}], "policies": [limit]})
    scope = ("--prune", "--match", "^ours")
    for file, removed in (
        (topology("ours"), "exchange 'x'"),
        ({"policies": [limit | {"definition": {"max-length": 9}}]}, "policy 'theirs'"),
        ({"policies": [{"name": "ours", "pattern": "", "priority": 1, "definition": {"max-length": 9}}]}, "queue 'theirs'"),
    ):
        assert f"{removed} in vhost '{site.vhost}' is outside the match pattern" in site.run("apply", file, *scope, status=65).stdout
        assert site.refusal(file, "prune=true&match=%5Eours") == 409
    site.run("apply", topology("ours") | {"exchanges": [exchange]}, *scope)
    site.run("apply", topology("ours"), *scope, "--allow-loss")


def test_plan_warns_of_declarations_and_arguments_that_have_no_effect(site):
    for length in (1, 2):
        site.post("apply", topology({"name": "q", "arguments": {"x-max-length": length}}))
    text = site.run("plan", topology({"name": "q", "arguments": {"x-max-length": 3, "x-mesage-ttl": 1}})).stdout
    assert 'stops accepting declarations with the arguments {"x-max-length":1}' in text
    assert f"no effect: queue 'q' in vhost '{site.vhost}': x-mesage-ttl" in text


def test_plan_warns_of_dead_letter_and_alternate_exchanges_that_do_not_exist(site):
    site.post("apply", topology())
    targets = {"a": "faild", "b": "faild", "c": "new", "d": "amq.fanout", "e": ""}
    file = {
        "exchanges": [{"name": name, "type": "topic", "arguments": {"alternate-exchange": f"no-{name}"}} for name in ("x", "new")],
        "queues": [{"name": name, "arguments": {"x-dead-letter-exchange": target}} for name, target in targets.items()],
        "policies": [{"name": "p", "pattern": "^later", "definition": {"dead-letter-exchange": "gone"}}],
    }
    place = f"in vhost '{site.vhost}'"
    expected = [
        f"queue 'a' {place} (and 1 more) names the dead-letter exchange 'faild'",
        f"policy 'p' {place} names the dead-letter exchange 'gone'",
        f"exchange 'new' {place} names the alternate exchange 'no-new'",
        f"exchange 'x' {place} names the alternate exchange 'no-x'",
    ]
    assert site.post("plan", file)["warnings"] == [f"{start}, which does not exist" for start in expected]


def test_binding_without_a_key_has_the_empty_one_unless_that_looks_like_a_mistake(site):
    def apply(rest, status, verb="apply"):
        text = f"queues:\n- name: q\nbindings:\n- source: amq.topic\n  destination: q\n  destination_type: queue\n{rest}"
        return warrenctl(site.node, "definitions", verb, "-", "--vhost", site.vhost, "--yes", stdin=text, status=status).stderr

    assert "the field 'routingKey' is unknown" in apply("  routingKey: eu.paid\n", 65, "import")
    assert "move it out of 'arguments'" in apply("  arguments:\n    routing_key: eu.paid\n", 65)
    assert "quote a key that is empty or starts with #" in apply("  routing_key: #\n", 65)
    assert "the field 'key' is unknown" in apply("  key: eu.paid\n", 65)
    apply("", 0)
    assert [binding["routing_key"] for binding in site.export()["bindings"]] == [""]


def test_yaml_export_describes_the_same_topology(site, tmp_path):
    queues = ["007", {"name": "no", "arguments": {"x-max-length": 5, "note": "a: b"}}]
    site.post("apply", topology(*queues, bound=["007", "no"], key="#") | policy("null"))
    file, other = tmp_path / "site.yaml", Site(site.node)
    warrenctl(site.node, "definitions", "export", file, "--vhost", site.vhost)
    assert len(json.loads(file.read_text())["queues"]) == 2
    warrenctl(site.node, "definitions", "export", file, "--yaml", "--vhost", site.vhost, "--yes")
    assert "queues:" in file.read_text().splitlines()
    assert "name it .yaml" in warrenctl(site.node, "definitions", "export", tmp_path / "site.json", "--yaml", status=64).stderr
    warrenctl(site.node, "definitions", "plan", file, "--vhost", site.vhost, "--prune", "--exit-code")
    warrenctl(site.node, "definitions", "import", file, "--vhost", other.vhost, "--yes")
    assert other.queues() == ["007", "no"] and [binding["routing_key"] for binding in other.export()["bindings"]] == ["#", "#"]


def test_temporary_objects_are_spared_and_do_not_return_from_an_export(site):
    site.post("apply", topology({"name": "delays", "arguments": {"x-expires": 3_600_000}}))
    with site.connect() as connection:
        channel = connection.channel()
        channel.exchange_declare("own", "fanout", auto_delete=True)
        channel.queue_declare("own", auto_delete=True)
        channel.queue_bind("own", "own")
        channel.exchange_bind("own", "x", "#")
        text = site.run("plan", topology(), "--prune", "--exit-code").stdout
        assert all(f"{kept} stays" in text for kept in ("queue 'own'", "exchange 'own'", "queue 'delays'"))
        export = site.export()
        channel.queue_delete("own")
    assert "queue 'own'" in site.run("plan", export, "--prune", "--exit-code").stdout
    assert "is temporary" in site.run("apply", topology({"name": "own", "auto_delete": True})).stdout
    assert site.queues() == ["delays", "own"]


def test_keep_spares_the_objects_of_a_framework(site):
    site.post("apply", topology("tasks", "celery_delayed_0", bound=["tasks"], exchange="celery_delayed_delivery") | policy("celery.p"))
    site.post("apply", topology("old"), "")
    assert site.refusal(topology("tasks"), "keep=a") == site.refusal(topology("tasks"), "prune=true&keep=") == 400
    text = site.run("apply", topology("tasks"), "--prune", "--keep", "^celery_delayed_", "--keep", r"\.p$").stdout
    assert "binding 'celery_delayed_delivery -> tasks [#]' stays" in text
    export = site.export()
    assert (site.queues(), len(export["bindings"]), len(export["policies"])) == (["celery_delayed_0", "tasks"], 1, 1)


def test_keep_spares_the_whole_route_of_delayed_celery_tasks(site):
    file = topology("tasks", bound=["tasks"])
    site.post("apply", file)
    with site.connect() as connection:
        channel = connection.channel()
        channel.exchange_declare("celery_delayed_delivery", "topic", durable=True)
        channel.exchange_bind("x", "celery_delayed_delivery", "#.tasks")
        channel.queue_bind("tasks", "x", "#.tasks")
        channel.queue_bind("tasks", "x", "obsolete")
    site.run("apply", file, "--prune", "--keep", "^celery_delayed_")
    assert sorted(row["routing_key"] for row in site.export()["bindings"]) == ["#", "#.tasks", "#.tasks"]


def test_list_under_an_entry_that_a_plan_does_not_read_is_refused(site):
    file = topology("q", bound=["q"])
    site.post("apply", file)
    nested = {"bindings": file.pop("bindings")}
    vhosts = [{"name": site.vhost}, {"name": "other"}]
    for bad in (
        file | {"vhosts": [vhosts[0] | nested]},
        file | {"vhosts": vhosts, "queues": [{"name": "q", "vhost": site.vhost}, {"name": "q", "vhost": "other"} | nested]},
        file | {"queues": [{"name": "q", "arguments": {}, "bindings": nested["bindings"][0]}]},
    ):
        assert "nested too deeply" in site.run("apply", bad, "--prune", status=65).stderr


def test_type_is_understood_and_a_misplaced_list_or_empty_name_is_refused(site):
    file = topology({"name": "q", "type": "quorum"}, bound=["q"])
    site.post("apply", file)
    assert site.api.get("queues", site.vhost, "q")["type"] == "quorum"
    test = {"routing_tests": [{"exchange": "amq.topic", "queues": []}]}
    for bad, reason in (
        (topology({"name": "q", "type": "quorum", "bindings": file["bindings"]}), "nested too deeply"),
        (topology({"name": "q", "type": "qourum"}), "type must be"),
        (topology(""), "name is empty"),
        (topology(exchange=""), "name is empty"),
    ):
        assert reason in site.run("apply", bad, "--prune", status=65).stderr
        assert reason in warrenctl(None, "routing", "test", "-", stdin=json.dumps(bad | test), status=65).stderr


@pytest.mark.suite("scenarios")
def test_interrupted_apply_names_the_change_to_undo(site, tmp_path):
    site.post("apply", topology("q", bound=["q"]))
    (tmp_path / "file.json").write_text(json.dumps(topology()))
    command = [WARRENCTL, "--url", f"http://{HOST}:{site.node.http}", "definitions", "apply", tmp_path / "file.json", "--vhost", site.vhost, "--prune", "--yes"]
    with subprocess.Popen(command, env=isolated({}), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as apply:
        eventually(lambda: not site.export()["bindings"], 30)
        apply.send_signal(signal.SIGINT)
        text = apply.communicate(timeout=30)[1]
    [change, *_] = site.api.request("GET", "routing", "history", query=f"vhost={site.vhost}")[1]["changes"]
    assert apply.returncode == -signal.SIGINT and "continues on the node" in text
    assert f"warrenctl routing undo {change['id']}" in text


def test_undo_keeps_an_added_exchange_that_has_a_subscriber(site):
    change = site.post("apply", topology("q", bound=["q"]))["change"]
    with site.connect() as connection:
        channel = connection.channel()
        channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, "x")
        undone = site.api.post("routing", "history", str(change), "undo")
    assert {row["name"]: row["cause"] for row in undone["skipped"]} == {"q": "added-queue-stays", "x": "added-exchange-in-use"}
    assert site.export()["bindings"] == []


def test_mistyped_flag_is_refused_unless_a_released_route_accepts_it(site):
    change = site.post("apply", topology("q", bound=["q"]))["change"]
    before, update = site.export(), ("queues", site.vhost, "q", "update")
    for path, flag in ((update, "dry_run"), (update, "allow_loss"), (("routing", "history", str(change), "undo"), "dry_run")):
        with pytest.raises(ApiError, match=f"{flag} must be true or false"):
            site.api.request("POST", *path, body={"arguments": {"x-max-length": 1}}, query=f"{flag}=yes")
    site.api.request("POST", "definitions", site.vhost, body=before, query="report=yes")
    assert site.export() == before


def test_bad_input_changes_nothing(site):
    file = topology("q")
    site.post("apply", file)
    before = site.export()
    failing = [{"exchange": "x", "routing_key": "k", "queues": ["q"]}]
    for bad in ({}, {"queues": None}, {"queus": file["queues"], "bindings": []}, {"queues": [{"name": "q", "vhost": "other"}]}, topology("q", "r") | {"routing_tests": failing}):
        assert site.refusal(bad) == 400, bad
    assert "FAILED routing_tests[0] at line" in site.run("apply", topology("q", "r") | {"routing_tests": failing}, status=65).stderr
    for typo in ({"vhost": "typo"}, {"args": {}}, {"auto-delete": True}, {"x-max-length": 1}):
        assert site.refusal(topology({"name": "new", "vhost": site.vhost}, {"name": "q"} | typo)) == 400, typo
    assert site.refusal({"policies": policy("p")["policies"] * 2000}) == 400
    for query in ("prune=yes", "match=q", "prune=true&match=", "prune=true&match=(", "prune=true&match=team-a*", "prune=true&dry_run=true"):
        assert site.refusal(topology("new"), query) == 400, query
    error = site.run("apply", {"queues": [{"name": "new"}, {"name": "q", "durable": False}]}, status=65).stderr
    assert "queues[1] at line 6" in error
    assert site.export() == before


def test_apply_needs_the_permissions_of_its_parts_and_is_audited(site):
    site.post("apply", topology("other", bound=["other"]))
    site.api.put("users", "team", body={"password": "p", "tags": "management"})
    site.api.put("permissions", site.vhost, "team", body=dict.fromkeys(("configure", "write", "read"), "^team"))
    site.api.put("topic-permissions", site.vhost, "team", body={"exchange": "team.x", "write": "", "read": "^eu"})
    team, before = site.node.api("team", "p"), site.export()
    for file, query in (
        (topology("foreign"), ""),
        (topology(exchange="foreign"), ""),
        (topology({"name": "other", "arguments": {"x-max-length": 9}}), ""),
        (topology({"name": "team.q", "arguments": {"x-dead-letter-exchange": "x"}}), ""),
        (topology("team.q", bound=["team.q"]), ""),
        (topology("team.q", bound=["team.q"], exchange="team.x", key="us"), ""),
        (policy("team"), ""),
        (topology("other"), "prune=true"),
        (topology(), "prune=true"),
    ):
        assert site.refusal(file, query, api=team) == 401, file
    assert site.export() == before
    site.post("apply", topology("team.q", bound=["team.q"], exchange="team.x", key="eu"), "prune=true&match=%5Eteam", api=team)
    assert site.queues() == ["other", "team.q"]

    def audited():
        records = map(json.loads, site.node.read_log("audit").split("\n")[:-1])
        return {(record.get("action"), record.get("outcome")) for record in records if record.get("user") == "team"}

    eventually(lambda: audited() >= {("POST", "refused"), ("definitions.apply", "ok")}, 30)


@pytest.mark.suite("scenarios")
def test_pruned_queue_stays_if_it_is_used_or_restored_during_the_wait(node):
    names = ["bound", "consumed", "empty", "filled", "unacked"]
    used, undone = sites = Site(node), Site(node)
    with ThreadPoolExecutor() as pool, used.connect() as connection:
        for site in sites:
            site.post("apply", topology(*names, "unbound", bound=names))
        results = [pool.submit(site.post, "apply", topology()) for site in sites]
        eventually(lambda: not any(site.export()["bindings"] for site in sites), 30)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_bind("bound", "x")
        channel.basic_consume("consumed", lambda *_: None)
        for queue in ("filled", "unacked"):
            channel.basic_publish("", queue, b"m")
        assert channel.basic_get("unacked")[0]
        change = undone.api.request("GET", "routing", "history", query=f"vhost={undone.vhost}")[1]["changes"][0]
        undone.api.post("routing", "history", str(change["id"]), "undo")
        remaining = [[queue["name"] for queue in result.result()["remaining_queues"]] for result in results]
    assert remaining == [site.queues() for site in sites] == [["bound", "consumed", "filled", "unacked"], [*names, "unbound"]]


@pytest.mark.suite("scenarios")
def test_each_message_is_routed_by_one_topology_on_every_node(tmp_path):
    with Cluster(tmp_path, 3, shards=3) as cluster, ThreadPoolExecutor() as pool:
        site, stop = Site(cluster.nodes[0]), threading.Event()
        queues = [f"q{number}" for number in range(30)]

        def publish(node):
            with node.connect(vhost=site.vhost) as connection:
                channel, count = connection.channel(), 0
                channel.confirm_delivery()
                while not stop.is_set():
                    # This raises if the message is returned or nacked.
                    channel.basic_publish("x", "k", b"m", mandatory=True)
                    count += 1
                return count

        site.post("apply", topology("q0", bound=["q0"]))
        publishers = [pool.submit(publish, node) for node in cluster.nodes]
        with site.connect() as connection:
            channel = connection.channel()

            def depth(queue):
                return channel.queue_declare(queue, passive=True).method.message_count

            try:
                for number, queue in enumerate(queues):
                    site.post("apply", topology(*queues[: number + 1], bound=[queue]), api=cluster.api(number % 3 + 1))
                    eventually(lambda queue=queue: depth(queue), 30)
            finally:
                stop.set()
            assert sum(publisher.result() for publisher in publishers) == sum(map(depth, queues))


@pytest.mark.suite("scenarios")
def test_stream_that_confirms_a_message_while_it_is_pruned_stays(site):
    names, confirmed = [f"s{number}" for number in range(300)], set()
    site.post("apply", topology(*({"name": name, "arguments": {"x-queue-type": "stream"}} for name in names)))
    site.post("apply", topology("marker"), "")

    def publish(streams):
        with site.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            connected.wait(30)
            # A message before the change would make the apply refuse its plan.
            while not is_routed(channel, "x", "k") and not applied.is_set():
                pass
            confirmed.update([name for name in streams if is_routed(channel, "", name)])

    connected, applied = threading.Barrier(5), threading.Event()
    with ThreadPoolExecutor(4) as pool:
        publishers = [pool.submit(publish, names[first::4]) for first in range(4)]
        try:
            connected.wait(30)
            site.post("apply", topology("marker", bound=["marker"]))
        finally:
            applied.set()
        for publisher in publishers:
            publisher.result()
    assert confirmed <= set(site.queues())


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("kind", ["x-recent-history", "x-lvc"])
def test_history_exchange_routes_every_message_across_apply_and_undo(site, kind):
    def bind(queue):
        return site.post("apply", topology("old", "new", bound=[queue], key="k") | {"exchanges": [{"name": "x", "type": kind}]})["change"]

    def publish():
        with site.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while not stop.is_set():
                outcomes.append(is_routed(channel, "x", "k"))

    def await_publishes():
        count = len(outcomes)
        eventually(lambda: len(outcomes) > count + 4, 30)

    outcomes, stop = [], threading.Event()
    bind("old")
    with ThreadPoolExecutor(4) as pool:
        publishers = [pool.submit(publish) for _ in range(4)]
        try:
            for _ in range(10):
                await_publishes()
                change = bind("new")
                await_publishes()
                site.api.post("routing", "history", str(change), "undo")
        finally:
            stop.set()
        for publisher in publishers:
            publisher.result()
    assert outcomes.count(False) == 0
