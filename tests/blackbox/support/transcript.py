"""Runs the `console` blocks and Python programs of a manual page and compares their output with the page.

In a `console` block, `$ ` starts a command and `> ` continues it. The other lines are its output,
including standard error. A `python` block is a program if a `text` block with its output follows.

`...` matches any text within a line, and any number of lines if it stands alone. Runs of spaces are
equivalent. A command must exit with 0, unless the page shows an error of `warrenctl` as its last line.
"""

from __future__ import annotations

import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from targets import REPOSITORY

SEPARATOR = "--- exit status "
BLOCK = re.compile(r"^```console\n(.*?)^```|^```python\n((?:(?!```).)*)```\s+```text\n(.*?)^```", re.M | re.S)


@dataclass
class Step:
    command: str
    output: list[str] = field(default_factory=list)

    def matches(self, actual: str) -> bool:
        pattern = "".join(
            r"(?:.*\n)*" if line == "...\n" else ".*".join(map(re.escape, line.split("...")))
            for line in _normalize(self.output)
        )
        return re.fullmatch(pattern, "".join(_normalize(actual.splitlines()))) is not None

    @property
    def may_fail(self) -> bool:
        return bool(self.output) and self.output[-1].startswith("warrenctl: ")

    def check(self, actual: str) -> None:
        expected = "\n".join(self.output)
        assert self.matches(actual), f"$ {self.command}\nThe manual shows:\n{expected}\nThe output was:\n{actual}"


def _normalize(lines: list[str]) -> list[str]:
    return [" ".join(line.split()) + "\n" for line in lines if line.strip()]


def parse(page: Path) -> list[Step]:
    steps: list[Step] = []
    for block, program, output in BLOCK.findall(page.read_text()):
        if program:
            steps.append(Step(f"python - <<'PROGRAM'\n{program}PROGRAM", output.splitlines()))
        for line in block.splitlines():
            if line.startswith("$ "):
                steps.append(Step(line[2:]))
            elif line.startswith("> "):
                steps[-1].command += "\n" + line[2:]
            else:
                steps[-1].output.append(line)
    assert steps, f"{page} has no console blocks or programs"
    return steps


def run(steps: list[Step], prelude: str, environment: dict[str, str], wrapper: list[str]) -> list[str]:
    """Runs the steps in one shell, under the command `wrapper`, and returns the output of each."""
    report = f'echo "{SEPARATOR}$status"; [ $status = 0 ] || exit $status'
    script = "\n".join([prelude, *(f"{step.command}\nstatus={0 if step.may_fail else '$?'}; {report}" for step in steps)])
    # `timeout` sends SIGTERM, which lets the prelude's exit trap stop any nodes.
    result = subprocess.run(
        [*wrapper, "timeout", "200", "bash", "-c", script],
        cwd=REPOSITORY,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    outputs = re.split(rf"{SEPARATOR}0\n", result.stdout)
    finished = len(outputs) - 1
    assert finished == len(steps), f"$ {steps[finished].command}\nfailed:\n{outputs[-1]}"
    return outputs[:-1]


def check(pages: list[Path], prelude: str, environment: dict[str, str], wrapper: list[str] | None = None) -> None:
    """Runs the pages one after another in one shell."""
    steps = [step for page in pages for step in parse(page)]
    for step, output in zip(steps, run(steps, prelude, environment, wrapper or [])):
        step.check(output)
