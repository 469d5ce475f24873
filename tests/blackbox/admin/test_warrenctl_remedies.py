"""The reasons and remedies that `warrenctl` prints are true for the case at hand."""

import json
import re
import shlex

import pytest

from launcher import Node
from programs import warrenctl

DATA, NOPERM = 65, 77
ALICE = ("--user", "alice", "--password", "secret")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("remedies")) as node:
        node.api().put("vhosts", "the team")
        node.api().put("users", "alice", body={"password": "secret", "tags": "management"})
        node.api().put("permissions", "the team", "alice", body=dict.fromkeys(("configure", "write", "read"), ".*"))
        yield node


def advised(text):
    [command] = re.findall(r"`warrenctl ([^`]+)`", text)
    return shlex.split(command)


def test_refused_trace_says_how_tracing_is_turned_on(node):
    trace = (*ALICE, "trace", "--vhost", "the team", "--duration", "0.1")
    refusal = warrenctl(node, *trace, status=NOPERM).stderr
    assert "may still be on" not in refusal
    warrenctl(node, *advised(refusal))
    assert "waiting for messages" in warrenctl(node, *trace).stderr


def test_only_a_failed_login_suggests_a_password(node, tmp_path):
    file = tmp_path / "topology.json"
    file.write_text(json.dumps({"policies": [{"name": "p", "pattern": "^q$", "definition": {"max-length": 1}}]}))
    for command, expected in {
        ("definitions", "apply", file, "--vhost", "the team", "--yes"): "the tag `policymaker`",
        ("node", "list"): "the tag `monitoring`",
        ("user", "list"): "the tag `administrator`",
        ("queue", "declare", "amq.own", "--vhost", "the team"): "reserved prefix",
    }.items():
        refusal = warrenctl(node, *ALICE, *command, status=NOPERM).stderr
        assert expected in refusal and "password" not in refusal.lower(), refusal
    assert "--password" in warrenctl(node, "--user", "alice", "--password", "wrong", "queue", "list", status=NOPERM).stderr


def test_unroutable_publish_is_explained_with_its_headers(node):
    node.api().put("queues", "/", "thumbs", body={"durable": True})
    node.api().post("bindings", "/", "e", "amq.headers", "q", "thumbs", body={"arguments": {"format": "png", "version": 2}})
    headers = ("--header", "format=png", "--header", 'version="2"')
    refusal = warrenctl(node, "message", "publish", "--exchange", "amq.headers", "--key=-k", "--payload", "x", *headers, status=DATA).stderr
    explained = warrenctl(node, *advised(refusal)).stdout
    assert explained == warrenctl(node, "routing", "explain", *headers, "--", "amq.headers", "-k").stdout and "missing" not in explained


def test_plan_calls_a_restored_copy_a_restored_copy(node, tmp_path):
    node.api().put("queues", "/", "jobs", body={"durable": True})
    warrenctl(node, "backup", "create", tmp_path / "night", "--vhost", "/")
    warrenctl(node, "backup", "restore", tmp_path / "night", "--vhost", "/", "--queue", "jobs", "--as", "jobs.copy", "--yes")
    exported, listed = tmp_path / "exported.json", tmp_path / "listed.json"
    exported.write_text(json.dumps(node.api().get("definitions", "/")))
    listed.write_text(json.dumps({"queues": [{"name": "jobs"}]}))
    for file in exported, listed:
        plan = warrenctl(node, "definitions", "plan", file, "--vhost", "/", "--prune")
        lines = [line for line in (plan.stdout + plan.stderr).splitlines() if "jobs.copy" in line]
        assert lines and all("restored copy" in line for line in lines), plan
