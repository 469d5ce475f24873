"""A pytest plugin that records how long each test takes.

With `--duration-log FILE`, it replaces the file, so each pytest process needs its own. A line has five
columns, separated by tabs: the total in seconds, its setup, call and teardown, and the test's id.
A shared fixture counts towards the first and the last test that it serves.
"""

from __future__ import annotations

from pathlib import Path

import pytest

PHASES = ("setup", "call", "teardown")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--duration-log", type=Path, metavar="FILE", help="write the duration of each test to FILE")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("duration_log"):
        config.pluginmanager.register(DurationLog(path.resolve()))


class DurationLog:
    """Appends each line when its test ends, so that an interrupted run keeps its durations."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.seconds: dict[str, float] = {}
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.seconds[report.when] = report.duration
        if report.when == "teardown":
            phases = [self.seconds.pop(phase, 0) for phase in PHASES]
            with self.path.open("a") as file:
                print(*(f"{seconds:.2f}" for seconds in (sum(phases), *phases)), report.nodeid, sep="\t", file=file)
