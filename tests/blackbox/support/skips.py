"""A pytest plugin that reports the tests that were skipped for a missing prerequisite.

With `--skip-log FILE`, it appends each such test's reason to the file. `cargo xtask test` shows the
reasons in its summary, and fails the step in CI. Every skip counts unless it is known to mean that
the test does not apply, so a new prerequisite needs no registration.
"""

from __future__ import annotations

from pathlib import Path
from typing import NoReturn

import pytest

PREFIX = "not applicable: "
#: The reasons of tests that do not apply. The other two are those of `Target.skip_on` and test_clients.py.
NOT_APPLICABLE = (PREFIX, "rabbitmq: ", "WARREN_CLIENTS names other clients")


def not_applicable(reason: str) -> NoReturn:
    """Skips a test that has no meaning for its parameters, on any machine."""
    pytest.skip(PREFIX + reason)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--skip-log", type=Path, metavar="FILE", help="append the reason of each test that lacks a prerequisite to FILE")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if log := config.getoption("skip_log"):
        reasons = [report.longrepr[2].removeprefix("Skipped: ") for report in terminalreporter.stats.get("skipped", [])]
        with log.open("a") as file:
            file.write("".join(" ".join(reason.split()) + "\n" for reason in reasons if not reason.startswith(NOT_APPLICABLE)))
