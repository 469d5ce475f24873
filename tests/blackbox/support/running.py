"""Runs the commands of warrenctl that continue until they are stopped."""

import contextlib
import json
import select
import subprocess

from launcher import TIMEOUT_S
from programs import WARRENCTL, isolated
from targets import HOST


@contextlib.contextmanager
def running_warrenctl(nodes, *arguments, stdout=subprocess.PIPE, stderr=None):
    """Yields the process, which has the addresses of all `nodes` and prints JSON."""
    url = ",".join(f"{HOST}:{node.http}" for node in nodes)
    command = [WARRENCTL, "--url", url, "--deadline", "30", "-o", "json", *arguments]
    with subprocess.Popen(command, env=isolated({}), stdout=stdout, stderr=stderr, bufsize=0) as process:
        try:
            yield process
        finally:
            process.kill()


def next_row(process):
    assert select.select([process.stdout], [], [], TIMEOUT_S)[0], "no output"
    return json.loads(process.stdout.readline())
