"""Nobody can log in any more: that takes force, and who has a node's machine gets in again."""

from __future__ import annotations

import json
import subprocess

import pytest

from launcher import Node
from programs import warrenctl


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path / "node") as node:
        yield node


def recover(node: Node, name: str, password: str, encoding: str = "utf-8") -> subprocess.CompletedProcess[str]:
    command = [node.binary, "recover-admin", name, "--config", node.folder / "node.toml"]
    return subprocess.run(command, cwd=node.folder, input=password.encode(encoding).decode("latin-1"), capture_output=True, encoding="latin-1", timeout=60)


def test_who_has_the_machine_gets_in_again(tmp_path):
    with Node(tmp_path / "node") as node:
        file = tmp_path / "definitions.json"
        file.write_text(json.dumps({"users": [{"name": "guest", "password": "guest", "tags": "administrator"}]}))
        planned = warrenctl(node, "definitions", "import", str(file), "--dry-run")
        assert "guest: password" in planned.stdout, planned.stdout
        file.write_text(json.dumps({"users": [{"name": "guest", "password": "guest", "tags": "monitoring"}]}))
        for command in (("definitions", "import", str(file), "--yes"), ("import_definitions", str(file)), ("delete_user", "guest"),
                        ("set_user_tags", "guest", "monitoring"), ("clear_password", "guest"), ("user", "delete", "guest", "--yes")):
            refused = warrenctl(node, *command, status=65)
            assert "'guest'" in refused.stderr and "(--force)" in refused.stderr, refused

        warrenctl(node, "delete_user", "guest", "--force")
        told = warrenctl(node, "cluster", "status", status=77)
        assert "warren recover-admin" in told.stderr and "bootstrapped" not in told.stderr, told.stderr

        done = recover(node, "heir", "secret\n")
        assert done.returncode == 0 and "heir" in done.stdout, done.stderr
        warrenctl(node, "--user", "heir", "--password", "secret", "cluster", "status")
        assert recover(node, "heir", "wide\r\n", "utf-16").returncode == 0
        warrenctl(node, "--user", "heir", "--password", "wide", "cluster", "status")
    stopped = recover(node, "heir", "other\n")
    assert stopped.returncode == 69 and "no node is running" in stopped.stderr, stopped.stderr


def test_a_byte_order_mark_is_no_part_of_a_password(node):
    warrenctl(node, "user", "declare", "marked", "--tags", "management", "--password-stdin", stdin="\ufefffirst\r\n")
    assert node.api("marked", "first").get("whoami")["name"] == "marked"
    assert recover(node, "marked", "\ufeffsecond\r\n").returncode == 0
    assert node.api("marked", "second").get("whoami")["name"] == "marked"


def test_an_empty_password_locks_nobody_out(node):
    warrenctl(node, "add_user", "blank", "kept")
    for command in (
        ("change_password", "blank"),
        ("change_password", "blank", ""),
        ("user", "change-password", "blank", "--password-stdin"),
        ("user", "declare", "blank", "--password-stdin"),
        ("user", "declare", "blank", "--new-password", ""),
    ):
        assert "clear_password" in warrenctl(node, *command, stdin="\nsecond line\n", status=66).stderr
    warrenctl(node, "authenticate_user", "blank", "kept")
