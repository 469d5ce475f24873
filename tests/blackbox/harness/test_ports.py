"""The tests' own choice of ports: with one that is given out twice, a node does not start."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from pathlib import Path

import ports


def given_out_by_another_process(count: int) -> set[int]:
    script = f"import ports; print([ports.free_ports(1)[0] for _ in range({count})])"
    return set(json.loads(subprocess.check_output([sys.executable, "-c", script], cwd=Path(ports.__file__).parent, timeout=60)))


def test_no_other_process_gives_out_a_port_whose_server_is_yet_to_start():
    (own,) = ports.free_ports(1)
    assert own not in given_out_by_another_process(ports.END - ports.FIRST)


def test_a_port_that_is_taken_is_passed_over():
    (before,) = ports.free_ports(1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((ports.HOST, before))
        assert before not in {ports.free_ports(1)[0] for _ in range(ports.BLOCK)}
