"""Helpers for the tests of `warrenctl migrate`."""

import json
import os
import subprocess
from pathlib import Path

from targets import HOST, eventually

WARRENCTL = os.environ.get("WARRENCTL", Path(__file__).resolve().parents[3] / "target/release/warrenctl")
USER, PASSWORD = "mover", "p@ss/w:rd"


def warrenctl(node, source, *arguments, status=0, user=USER):
    command = [WARRENCTL, "--url", f"http://{HOST}:{node.http}", "--deadline", "60", *arguments]
    environment = {"WARREN_FROM": f"http://{HOST}:{source.port}", "WARREN_FROM_USER": user, "WARREN_FROM_PASSWORD": PASSWORD}
    result = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=240)
    assert result.returncode == status, result
    assert "p@ss" not in result.stdout + result.stderr and "p%40ss" not in result.stdout + result.stderr
    return result.stdout if "json" in arguments else " ".join((result.stdout + result.stderr).split())


def progress(node, source, *options):
    status = json.loads(warrenctl(node, source, "migrate", "status", "-o", "json", *options))
    return {**status, "queues": {row["queue"]: row for row in status["queues"]}}


def await_step(node, source, step, *options):
    def is_next():
        found = progress(node, source, *options)
        assert step in (found["next_step"] or ""), found
        return found

    return eventually(is_next, 60, f"the next step is to {step}")
