"""Every command of warrenctl: it is run by a test (its help's example is parsed by warrenctl's own tests); it is refused to a user who may nothing; and a node that is down neither
delays it nor changes what comes of it. Who adds a command adds its tests and its line in `CASES`."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
import uuid
from pathlib import Path
from typing import Iterator, NamedTuple

import pytest

OK, USAGE, DATA, UNAVAILABLE, NOPERM, CONFIG = 0, 64, 65, 69, 77, 78
# A node that is down makes no command longer than 2 s; the rest is for the process itself on a busy machine.
SECONDS_MAX = 2.5
REPOSITORY = Path(__file__).resolve().parents[3]
CTL = Path(os.environ.get("WARRENCTL", REPOSITORY / "target/release/warrenctl"))


def usage(*command: str) -> str:
    result = subprocess.run([str(CTL), *((*command, "--help") if command else ("help", "all"))], capture_output=True, text=True, timeout=20, stdin=subprocess.DEVNULL)
    assert result.returncode == 0, result.stderr
    return result.stdout


def leaves(*command: str) -> Iterator[tuple[tuple[str, ...], str]]:
    """Commands that have none below them, with their help."""
    text = usage(*command)
    below = re.search(r"^Commands:\n((?:  .*\n|\n)+)", text, re.MULTILINE)
    names = re.findall(r"^  ([a-z][a-z_-]*)", below[1], re.MULTILINE) if below else []
    if not names:
        yield command, text
    for name in names:
        if name != "help":
            yield from leaves(*command, name)


@pytest.fixture(scope="module")
def commands():
    found = dict(leaves())
    assert len(found) > 120 and ("queue", "list") in found and ("list_queues",) in found, sorted(found)
    return found


def test_every_command_is_run_by_a_test(commands):
    text = "\n".join(file.read_text() for file in sorted(Path(__file__).parents[1].rglob("test_*.py")) if file.name != Path(__file__).name)
    missing = []
    for command in commands:
        words = r'",\s*"'.join(re.escape(word) for word in command)
        if not re.search(f'"{words}"', text):
            missing.append(" ".join(command))
    assert not missing, missing


# --- who may not, and one node down ---

class Case(NamedTuple):
    """How a command is called, and what comes of it."""

    arguments: str = ""
    """Divided by blanks; {names} are put in by `told`."""
    code: int = OK
    """While node3 is down."""
    nobody: int = NOPERM
    """As a user without a tag."""
    first: tuple[str, ...] = ()
    """What is to be run before, as administrator."""


IN = "--vhost complete"
ALONE = {"nobody": OK}  # asks no node, or nobody's rights
ELSEWHERE = {"code": USAGE, "nobody": USAGE}  # says what is to be done instead
NONE = {"code": DATA}  # there is no such thing
QUEUE, EXCHANGE = f"queue declare gone {IN}", f"exchange declare gone {IN}"
BINDING = f"binding declare amq.topic q --key gone {IN}"
USER, VHOST = "user declare gone --new-password p", "vhost declare gone"

CASES = {
    "cluster status": Case(), "cluster health": Case(code=UNAVAILABLE), "cluster join": Case("node9 --address 127.0.0.1:9"), "cluster drain": Case("node2 --yes", DATA),
    "cluster revive": Case("node2"), "cluster forget": Case("nobody --yes", **NONE), "cluster await-ready": Case("--nodes 3 --timeout 1", UNAVAILABLE),
    "cluster prepare-stop": Case("--timeout 0", UNAVAILABLE),
    "doctor": Case(code=UNAVAILABLE), "cluster prepare-join": Case("node9 --address 127.0.0.1:9"),
    "ring show": Case(), "ring plan": Case(), "ring rebalance": Case(),
    "ring pin": Case("0 nobody", **NONE), "ring unpin": Case("0"), "ring set": Case("replicas 3 --yes"),
    "ring retire": Case("0 --yes", **NONE), "ring recover": Case("0 --yes", **NONE),
    "routing digest": Case(code=UNAVAILABLE), "routing diff": Case(code=UNAVAILABLE), "routing explain": Case("amq.topic k"),
    "routing history": Case(), "routing undo": Case("0 --yes", **NONE), "routing test": Case("{folder}/tested.yaml", **ALONE),
    "routing record": Case(), "exchange watch": Case("amq.topic --duration 0.1"),
    "exchange list": Case(), "exchange show": Case("amq.topic"), "exchange declare": Case(f"e {IN}"), "exchange delete": Case(f"gone --yes {IN}", first=(EXCHANGE,)),
    "queue list": Case(), "queue show": Case(f"q {IN}"), "queue declare": Case(f"q2 {IN}"), "queue delete": Case(f"gone --yes {IN}", first=(QUEUE,)),
    "queue update": Case(f"gone --argument note=1 {IN}", first=(QUEUE,)), "exchange update": Case(f"gone --argument note=1 {IN}", first=(EXCHANGE,)),
    "queue quorum-status": Case(f"q {IN}"), "queue transfer-leader": Case(f"q node2 {IN}"), "queue grow": Case("node2"), "queue shrink": Case("node2 --yes", DATA),
    "queue purge": Case(f"q --yes {IN}"), "queue pause": Case(f"q2 {IN}", first=(f"queue declare q2 {IN}",)), "queue resume": Case(f"q {IN}"), "queue parked": Case(f"q {IN}"),
    "message peek": Case(f"q {IN}"), "message move": Case(f"q q {IN}"), "message return": Case(f"q {IN}"),
    "retained list": Case(IN), "retained show": Case(f"none {IN}", DATA), "retained delete": Case(f"none --yes {IN}"),
    "message delete": Case(f"q --message-id none --yes {IN}"),
    "message consume": Case(f"q --until-empty {IN}"), "queue delayed": Case(f"q {IN}"), "stream peek": Case(f"s {IN}"),
    "stream tail": Case(f"s {IN}", first=(f"message publish --key s --payload x {IN}",)),
    "queue groups": Case(f"q {IN}"), "queue unacked": Case(f"q {IN}"), "top": Case("--once"), "queue await-settled": Case(f"q absent {IN}", DATA),
    "stream declare": Case(f"s {IN}"), "stream delete": Case(f"q --yes {IN}", **NONE),
    "stream publishers": Case(), "stream consumers": Case(),
    "stream list": Case(), "stream show": Case(f"s {IN}"), "stream lag": Case(f"s {IN}"), "stream offsets": Case(f"s {IN}"), "stream truncate": Case(f"s --all --yes {IN}"),
    "stream set-offset": Case(f"s a 1 {IN}"), "stream delete-offset": Case(f"s gone --yes {IN}", first=(f"stream set-offset s gone 1 {IN}",)),
    "super-stream list": Case(), "super-stream declare": Case(f"kept.s {IN}", DATA), "super-stream delete": Case(f"gone.s --yes {IN}", first=(f"super-stream declare gone.s {IN}",)),
    "binding list": Case(), "binding declare": Case(f"amq.topic q --key k {IN}"),
    "binding delete": Case(f"amq.topic q --key gone --yes {IN}", first=(BINDING,)),
    "vhost list": Case(), "vhost show": Case("complete"), "vhost declare": Case("complete --description d"), "vhost delete": Case("gone --yes", first=(VHOST,)),
    "user list": Case(), "user show": Case("one"), "user declare": Case("one --new-password p"), "user change-password": Case("one --new-password p"),
    "auth explain": Case("guest"), "user set-tags": Case("one management"), "user delete": Case("gone --yes", first=(USER,)),
    "permission list": Case(), "permission set": Case(f"one --read .* {IN}"), "permission clear": Case(f"one --yes {IN}", first=(f"permission set one --read .* {IN}",)),
    "topic-permission list": Case(), "topic-permission set": Case(f"one amq.topic --read .* --write .* {IN}"),
    "topic-permission clear": Case(f"one --yes {IN}", first=(f"topic-permission set one amq.topic --read .* --write .* {IN}",)),
    "policy list": Case(), "policy show": Case(f"p {IN}"), "policy declare": Case(f"p --pattern ^none --set max-length=5 --apply-to queues {IN}"),
    "policy delete": Case(f"gone --yes {IN}", first=(f"policy declare gone --pattern ^none --set max-length=5 --apply-to queues {IN}",)),
    "operator-policy list": Case(), "operator-policy show": Case(f"o {IN}"), "operator-policy declare": Case(f"o --pattern ^none --set max-length=5 --apply-to queues {IN}"),
    "operator-policy delete": Case(f"gone --yes {IN}", first=(f"operator-policy declare gone --pattern ^none --set max-length=5 --apply-to queues {IN}",)),
    "limit list": Case(), "limit set": Case(f"max-queues 100 {IN}"), "limit clear": Case(f"max-connections --yes {IN}", first=(f"limit set max-connections 9 {IN}",)),
    "parameter list": Case(), "parameter show": Case("one"), "parameter set": Case("one 1"), "parameter clear": Case("gone --yes", first=("parameter set gone 1",)),
    "shovel list": Case(), "shovel declare": Case(f"gone {{{{}}}} {IN}", DATA), "shovel delete": Case(f"gone --yes {IN}", **NONE),
    "shovel pause": Case(f"gone {IN}", **NONE), "shovel resume": Case(f"gone {IN}", **NONE), "shovel restart": Case(f"gone {IN}", **NONE),
    "federation list": Case(), "federation upstreams": Case(), "federation pause": Case(f"gone {IN}", **NONE), "federation resume": Case(f"gone {IN}", **NONE),
    "federation restart": Case("0", **NONE), "shovel_status": Case(), "restart_shovel": Case("-p complete gone", **NONE), "delete_shovel": Case("-p complete gone", **NONE),
    "federation_status": Case(), "restart_federation_link": Case("0", **NONE),
    "connection list": Case(), "connection show": Case("{connection}"), "connection links": Case("{connection}"), "connection close": Case("none --yes", **NONE), "connection close-all": Case("--of-user one --yes"),
    "channel list": Case(), "channel show": Case("{channel}"), "consumer list": Case(), "node list": Case(), "node show": Case("node3"),
    "migrate start": Case("--from=", CONFIG, CONFIG), "migrate status": Case("--from=", CONFIG, CONFIG), "migrate drain": Case("--from=", CONFIG, CONFIG),
    "migrate finish": Case("--from=", CONFIG, CONFIG), "migrate unlink": Case("--yes"),
    "backup create": Case(f"{{folder}}/{{unique}} {IN}"), "backup verify": Case("{backup}", **ALONE), "backup restore": Case("{backup} --dry-run"),
    "backup abort": Case(f"q --yes {IN}", **NONE), "backup follow": Case("{folder}/foreign", **NONE),
    "backup status": Case("{folder}", code=DATA, nobody=DATA), "backup extract": Case("{folder} {folder}/{unique}", code=DATA, nobody=DATA),
    "message import": Case("{folder}/messages.jsonl"),
    "message publish": Case(f"--key q --payload x {IN}"), "message get": Case(f"q {IN}"), "message purge": Case(f"q --yes {IN}"),
    "definitions plan": Case("{folder}/topology.yaml --vhost complete"), "definitions apply": Case("{folder}/topology.yaml --vhost complete --yes"),
    "definitions export": Case(), "definitions import": Case("{definitions}"), "check": Case("alarms"), "log level": Case(), "log tail": Case(),
    "password hash": Case("x", **ALONE), "cert generate": Case("n --folder {folder}", **ALONE), "completions": Case("bash", **ALONE),
    "config from-rabbitmq": Case("-", **ALONE),
    "config example": Case(**ALONE), "manual": Case("{folder}/man", **ALONE), "cluster new": Case("--nodes a,b,c --folder {folder}", DATA, DATA),
    # rabbitmqctl's
    "list_queues": Case("-p complete"), "list_exchanges": Case(), "list_bindings": Case(), "list_connections": Case(), "list_channels": Case(), "list_consumers": Case(),
    "list_vhosts": Case(), "list_users": Case(), "list_permissions": Case(), "list_user_permissions": Case("one"),
    "add_user": Case("gone p", first=(USER, "delete_user gone")), "delete_user": Case("gone", first=(USER,)), "change_password": Case("one p"), "clear_password": Case("one"),
    "authenticate_user": Case("tagless secret", **ALONE), "set_user_tags": Case("one management"),
    "add_vhost": Case("complete"), "update_vhost_metadata": Case("complete --tags t"), "delete_vhost": Case("gone", first=(VHOST,)),
    "set_permissions": Case("-p complete one .* .* .*"), "clear_permissions": Case("-p complete one", first=(f"permission set one --read .* {IN}",)),
    "list_topic_permissions": Case(), "list_user_topic_permissions": Case("one"), "set_topic_permissions": Case("-p complete one amq.topic .* .*"),
    "clear_topic_permissions": Case("-p complete one", first=(f"topic-permission set one amq.topic --read .* --write .* {IN}",)),
    "list_policies": Case(), "set_policy": Case('-p complete p ^none {{"max-length":5}}'), "clear_policy": Case("-p complete gone", **NONE),
    "list_operator_policies": Case(), "set_operator_policy": Case('-p complete o ^none {{"max-length":5}}'), "clear_operator_policy": Case("-p complete gone", **NONE),
    "list_vhost_limits": Case(), "set_vhost_limits": Case('-p complete {{"max-queues":100}}'), "clear_vhost_limits": Case("-p complete"),
    "list_user_limits": Case(), "set_user_limits": Case('one {{"max-channels":9}}'), "clear_user_limits": Case("one all"),
    "list_parameters": Case(), "set_parameter": Case("-p complete tool one 1"), "clear_parameter": Case("-p complete shovel gone", **NONE),
    "list_global_parameters": Case(), "set_global_parameter": Case("one 1"), "clear_global_parameter": Case("gone", first=("parameter set gone 1",)),
    "purge_queue": Case("-p complete q"), "delete_queue": Case("-p complete gone", first=(QUEUE,)), "close_connection": Case("none why", **NONE),
    "close_all_user_connections": Case("one why"), "close_all_connections": Case("-p complete why"), "export_definitions": Case("{folder}/exported.json"), "import_definitions": Case("{definitions}"),
    "quorum_status": Case("-p complete q"), "cluster_status": Case(), "await_startup": Case(**ALONE), "forget_cluster_node": Case("nobody", **NONE),
    "list_feature_flags": Case(), "enable_feature_flag": Case("all", **ALONE), "set_cluster_name": Case("test"), "join_cluster": Case("x", **ELSEWHERE), "stop_app": Case(**ELSEWHERE),
    "start_app": Case(**ELSEWHERE), "reset": Case(**ELSEWHERE), "status": Case(), "ping": Case(nobody=OK),
    "check_running": Case(**ALONE), "check_local_alarms": Case(), "await_online_nodes": Case("2"), "set_permissions_globally": Case("one .* .* .*"),
    "version": Case(**ALONE), "hash_password": Case("x", **ALONE), "report": Case(), "check_port_connectivity": Case(), "check_if_node_is_quorum_critical": Case(code=UNAVAILABLE),
    "set_vm_memory_high_watermark": Case("0.6"), "set_disk_free_limit": Case("50MB"), "environment": Case(**ELSEWHERE), "trace_on": Case("-p complete"), "trace_off": Case("-p complete"),
    "node_health_check": Case(**ALONE), "is_running": Case(**ALONE), "is_booting": Case(**ALONE), "wait": Case(**ALONE), "server_version": Case(**ALONE), "check_alarms": Case(), "check_virtual_hosts": Case(),
    "check_port_listener": Case("1", UNAVAILABLE), "check_protocol_listener": Case("amqp"), "check_certificate_expiration": Case("--within 0"),
    "check_if_metadata_store_is_initialized": Case(), "check_if_metadata_store_is_initialized_with_data": Case(), "check_for_quorum_queues_without_an_elected_leader": Case(),
    "has_reached_target_cluster_size": Case(code=UNAVAILABLE, nobody=OK), "await_online_quorum_plus_one": Case("-t 1", UNAVAILABLE),
    "alarms": Case(), "listeners": Case(), "memory_breakdown": Case(), "log_tail": Case(), "set_log_level": Case("info"), "rebalance": Case("all"), "shutdown": Case(**ELSEWHERE),
    "drain": Case("-n nobody", **NONE), "suspend_listeners": Case("-n nobody", **NONE), "resume_listeners": Case(),
    "add_super_stream": Case(f"kept.s {IN}", DATA), "delete_super_stream": Case("gone", **NONE), "stream_status": Case(f"s {IN}"), "list_stream_tracking": Case(f"s {IN}"),
    "list_stream_connections": Case(), "list_stream_publishers": Case(), "list_stream_consumers": Case(), "list_stream_consumer_groups": Case(),
    "list_mqtt_connections": Case(), "list_web_mqtt_connections": Case(), "list_stomp_connections": Case(),
    "list_stream_group_consumers": Case("--stream s --reference gone", **NONE),
    "list": Case(), "is_enabled": Case("rabbitmq_shovel"), "enable": Case("rabbitmq_shovel"), "disable": Case("rabbitmq_sharding"), "set": Case("rabbitmq_sharding", DATA),
    "trace": Case(f"--duration 0.1 {IN}"),
}


@pytest.fixture(scope="module")
def told(admin_cluster, tmp_path_factory):
    """What the commands are about, and the words for it."""
    admin_cluster.heal()
    run = admin_cluster.run
    folder = tmp_path_factory.mktemp("complete")
    (folder / "tested.yaml").write_text("routing_tests: [{exchange: amq.topic, queues: []}]")
    (folder / "messages.jsonl").write_text('{"vhost": "complete", "queue": "q", "exchange": "", "routing_key": "q", "properties": {}, "payload": "x", "payload_encoding": "string"}')
    # Another cluster's chain, at which a follower stops.
    chain = folder / "foreign/other-0000000000001-0000000000000001"
    chain.mkdir(parents=True)
    (chain / "00000000-0000000000001-0-0-0.instant").touch()
    (folder / "topology.yaml").write_text("exchanges: [{name: applied, type: topic}]")
    (folder / "new.json").write_text('{"vhosts": [{"name": "complete"}]}')
    for command in ("vhost declare complete", f"queue declare q --type quorum {IN}", f"queue declare s --type stream {IN}",
                    f"super-stream declare kept.s --partitions 1 {IN}", f"binding declare amq.topic q {IN}", "user declare tagless --new-password secret",
                    f"permission set tagless --configure .* --write .* --read .* {IN}", "user declare one --new-password p", "parameter set one 1",
                    f"policy declare p --pattern ^none --set max-length=5 {IN}", f"operator-policy declare o --pattern ^none --set max-length=5 --apply-to queues {IN}"):
        run(*command.split())
    yield {"folder": str(folder), "definitions": str(folder / "new.json"), "backup": str(REPOSITORY / "tests/released/backup-format-1")}
    admin_cluster.heal()
    for command in ("vhost delete complete --yes", "user delete one --yes", "user delete tagless --yes", "parameter clear one --yes"):
        run(*command.split())
    run("user", "delete", "gone", "--yes", check=False)


def call(cluster, command, case, told, **options):
    arguments = [word.format(**{"connection": "none", "channel": "none", "unique": uuid.uuid4().hex, **told}) for word in case.arguments.split()]
    result = cluster.run(*command.split(), *arguments, check=False, **options)
    assert (Path(arguments[0]) / "warrenctl.1").is_file() if command == "manual" else result.stdout or result.stderr, result
    return result


def test_every_command_has_a_case(commands):
    assert {" ".join(command) for command in commands} == set(CASES)


@pytest.mark.parametrize("command", CASES)
def test_a_command_is_refused_to_who_may_nothing(cluster, told, command):
    case = CASES[command]
    result = call(cluster, command, case, told, environment={"WARREN_USER": "tagless", "WARREN_PASSWORD": "secret"})
    assert result.returncode == case.nobody, result
    if case.nobody == NOPERM:
        assert "user 'tagless'" in result.stderr and not result.stdout, result


@pytest.mark.parametrize("command", CASES)
def test_a_command_that_is_written_wrongly(admin_cluster, command):
    result = admin_cluster.run(*command.split(), "--bogus-option", check=False)
    assert result.returncode == USAGE and result.stderr and not result.stdout


def wait(check, what):
    deadline = time.monotonic() + 30
    while not (found := check()):
        assert time.monotonic() < deadline, what
        time.sleep(0.05)
    return found


@pytest.fixture(scope="module", params=[signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hangs"])
def down(request, admin_cluster, told):
    """The cluster while node3 is down, or hangs and is taken for down, with a connection that is open."""
    admin_cluster.heal()
    connection = admin_cluster[1].connect()
    connection.channel()
    admin_cluster[3].signal(request.param)
    if request.param == signal.SIGKILL:
        admin_cluster[3].kill()
    node = admin_cluster[1]

    def settled():
        ring = node.get("ring").json
        return not any(m["up"] for m in ring["members"] if m["name"] == "node3") and all(owner in ("node1", "node2") for owner in ring["owners"])

    wait(settled, "the others lead all shards")
    [name] = wait(lambda: [c["name"] for c in node.get("connections").json], "the connection is listed")
    yield admin_cluster, {**told, "connection": name, "channel": f"{name} (1)"}
    admin_cluster.close_connections()
    admin_cluster.heal()


@pytest.mark.parametrize("command", CASES)
def test_a_node_that_is_down_does_not_delay_a_command(down, command):
    cluster, told = down
    case = CASES[command]
    for first in case.first:
        cluster.run(*first.split())
    begun = time.monotonic()
    result = call(cluster, command, case, told)
    took = time.monotonic() - begun
    assert result.returncode == case.code, result
    assert took < SECONDS_MAX, (took, result)
