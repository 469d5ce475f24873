"""What a program that is written against Warren may rely on, a line each: commands with arguments and flags, routes with parameters, metrics, configuration keys."""

from __future__ import annotations

import functools
import http.client
import re
import subprocess
from pathlib import Path
from typing import Iterator

from targets import HOST, Api, Target

METHODS = ("get", "put", "post", "delete", "head", "patch")


def interface(target: Target, programs: list[Path], checkout: Path) -> set[str]:
    """All of it, of these programs, of a running cluster, and of a checkout's sample configuration and manual."""
    commands = {line for program in programs for line in all_commands(program)}
    sample = (checkout / "cluster-config/node1.toml").read_text()
    manual = (checkout / "crates/docs/reference/configuration.md").read_text()
    return commands | routes(target.api(1)) | metrics(target.api(1)) | keys(sample) | documented_keys(manual)


@functools.cache
def all_commands(program: Path) -> frozenset[str]:
    """Cached, because it starts the program once for each command."""
    return frozenset(command_line(program))


def command_line(program: Path, *words: str) -> Iterator[str]:
    """What --help says of a command, and of all below it."""
    run = subprocess.run([program, *words, "--help"], capture_output=True, text=True, timeout=20, check=True)
    if f"`{program.name} help all`" in run.stdout:  # The grouped help omits the rabbitmqctl commands.
        run = subprocess.run([program, "help", "all"], capture_output=True, text=True, timeout=20, check=True)
    name = " ".join([program.name, *words])
    yield f"command {name}"
    section = ""
    for line in run.stdout.splitlines():
        if re.match(r"\S.*:$", line):
            section = line[:-1]
        elif section == "Commands" and (command := re.match(r"  ([\w-]+)(\s|$)", line)):
            if command[1] != "help":
                yield from command_line(program, *words, command[1])
        elif section == "Arguments" and re.match(r"  [<\[]", line):
            yield f"argument {name}"
        elif flag := re.match(r"\s{2,6}(?:-\w, )?(--[\w-]+)", line):
            if flag[1] not in ("--help", "--version"):
                yield f"flag {name} {flag[1]}"


def routes(api: Api) -> set[str]:
    """Routes of the HTTP API and their parameters, as its own description has them."""
    lines = set()
    for path, operations in api.get("openapi.json")["paths"].items():
        for method in operations.keys() & set(METHODS):
            route = f"{method.upper()} {path}"
            asked = [p["name"] for p in operations[method].get("parameters", []) if p.get("in") == "query"]
            lines |= {f"route {route}", *(f"parameter {route} {name}" for name in asked)}
    return lines


def metrics(api: Api) -> set[str]:
    """Names of metrics."""
    connection = http.client.HTTPConnection(HOST, api.port, timeout=20)
    connection.request("GET", "/metrics")
    text = connection.getresponse().read().decode()
    connection.close()
    return {f"metric {name}" for name in re.findall(r"^# TYPE (\S+)", text, re.MULTILINE)}


def documented_keys(manual: str) -> set[str]:
    """Returns the keys in the tables of the configuration reference. The sample configuration has only some of them."""
    first_cells = "".join(re.findall(r"^\| (`[^|]*)\|", manual, re.MULTILINE))
    return {f"key {key}" for key in re.findall(r"`([a-z0-9_]+\.[a-z0-9_.]+)`", first_cells)}


def keys(configuration: str) -> set[str]:
    """Keys of a configuration file, those that are commented out among them."""
    section, lines = "", set()
    for line in configuration.splitlines():
        line = line.removeprefix("# ")
        if head := re.match(r"\[([\w.]+)\]$", line):
            section = head[1]
        elif key := re.match(r"([a-z_]+) = ", line):
            lines.add(f"key {section}.{key[1]}")
    return lines
