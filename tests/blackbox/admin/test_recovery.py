"""Nobody can log in any more: that takes force, and who has a node's machine gets in again."""

from __future__ import annotations

import json
import subprocess


def recover(cluster, node, name: str, password: str, encoding: str = "utf-8") -> subprocess.CompletedProcess[str]:
    command = [str(cluster.binary), "recover-admin", name, "--config", str(cluster.directory / f"{node.name}.toml")]
    return subprocess.run(command, input=password.encode(encoding).decode("latin-1"), capture_output=True, encoding="latin-1", timeout=60)


def test_who_has_the_machine_gets_in_again(new_cluster, tmp_path):
    cluster = new_cluster(1)
    node = cluster[1]
    node.start()
    try:
        node.ready()
        file = tmp_path / "definitions.json"
        file.write_text(json.dumps({"users": [{"name": "guest", "password": "guest", "tags": "administrator"}]}))
        planned = cluster.run("definitions", "import", str(file), "--dry-run")
        assert "guest: password" in planned.stdout, planned.stdout
        file.write_text(json.dumps({"users": [{"name": "guest", "password": "guest", "tags": "monitoring"}]}))
        for command in (("definitions", "import", str(file), "--yes"), ("import_definitions", str(file)), ("delete_user", "guest"),
                        ("set_user_tags", "guest", "monitoring"), ("clear_password", "guest"), ("user", "delete", "guest", "--yes")):
            refused = cluster.run(*command, check=False)
            assert refused.returncode == 65 and "'guest'" in refused.stderr and "(--force)" in refused.stderr, refused

        cluster.run("delete_user", "guest", "--force")
        told = cluster.run("cluster", "status", check=False)
        assert told.returncode == 77 and "warren recover-admin" in told.stderr and "bootstrapped" not in told.stderr, told.stderr

        done = recover(cluster, node, "heir", "secret\n")
        assert done.returncode == 0 and "heir" in done.stdout, done.stderr
        cluster.run("--user", "heir", "--password", "secret", "cluster", "status")
        assert recover(cluster, node, "heir", "wide\r\n", "utf-16").returncode == 0
        cluster.run("--user", "heir", "--password", "wide", "cluster", "status")
    finally:
        cluster.stop()
    stopped = recover(cluster, node, "heir", "other\n")
    assert stopped.returncode == 69 and "no node is running" in stopped.stderr, stopped.stderr


def test_a_byte_order_mark_is_no_part_of_a_password(cluster):
    try:
        cluster.run("user", "declare", "marked", "--tags", "management", "--password-stdin", text="\ufefffirst\r\n")
        assert cluster[1].get("whoami", user="marked", password="first").status == 200
        assert recover(cluster, cluster[1], "marked", "\ufeffsecond\r\n").returncode == 0
        assert cluster[1].get("whoami", user="marked", password="second").status == 200
    finally:
        cluster[1].delete("users/marked")


def test_an_empty_password_locks_nobody_out(cluster):
    cluster.run("add_user", "blank", "kept")
    try:
        for command in (
            ("change_password", "blank"),
            ("change_password", "blank", ""),
            ("user", "change-password", "blank", "--password-stdin"),
            ("user", "declare", "blank", "--password-stdin"),
            ("user", "declare", "blank", "--new-password", ""),
        ):
            refused = cluster.run(*command, text="\nsecond line\n", check=False)
            assert refused.returncode == 66 and "clear_password" in refused.stderr, refused
        cluster.run("authenticate_user", "blank", "kept")
    finally:
        cluster.run("delete_user", "blank")
