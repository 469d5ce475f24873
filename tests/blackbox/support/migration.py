"""Helpers for the tests of `warrenctl migrate`."""

import json

from programs import warrenctl
from targets import HOST, eventually

USER, PASSWORD = "mover", "p@ss/w:rd"


def from_source(node, source, *arguments, status=0, user=USER):
    """Runs warrenctl with the login of the source broker, checks that it hides the password, and returns its output."""
    login = {"WARREN_FROM": f"http://{HOST}:{source.port}", "WARREN_FROM_USER": user, "WARREN_FROM_PASSWORD": PASSWORD}
    result = warrenctl(node, *arguments, status=status, environment=login, deadline_s=60)
    assert "p@ss" not in result.stdout + result.stderr and "p%40ss" not in result.stdout + result.stderr
    return result.stdout if "json" in arguments else " ".join((result.stdout + result.stderr).split())


def progress(node, source, *options):
    status = json.loads(from_source(node, source, "migrate", "status", "-o", "json", *options))
    return {**status, "queues": {row["queue"]: row for row in status["queues"]}}


def await_step(node, source, step, *options):
    def is_next():
        found = progress(node, source, *options)
        assert step in (found["next_step"] or ""), found
        return found

    return eventually(is_next, 60, f"the next step is to {step}")
