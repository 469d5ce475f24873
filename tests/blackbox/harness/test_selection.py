"""The plugins that notice tests which silently run in the wrong suite, or not at all."""

import shutil
import sys
from pathlib import Path

import pytest

import suites
from programs import run

PYTEST = [sys.executable, "-B", "-m", "pytest", "--disable-plugin-autoload", "-p", "no:cacheprovider"]
SKIPS = """
import pytest
from skips import not_applicable

@pytest.fixture
def tool():
    pytest.skip("the tool is missing")

def test_in_fixture(tool): pass
def test_in_body(): pytest.skip("mounting is not permitted")
def test_for_other_parameters(): not_applicable("one node has no followers")
def test_for_other_target(): pytest.skip("rabbitmq: it has no shards")
def test_known_fault(): pytest.xfail("it is known")
"""


def test_only_skips_for_a_missing_prerequisite_are_logged(tmp_path: Path) -> None:
    (tmp_path / "test_skips.py").write_text(SKIPS)
    run(*PYTEST, "-p", "skips", "--skip-log=log", cwd=tmp_path, environment={"PYTHONPATH": str(suites.DIRECTORY / "support")})
    assert (tmp_path / "log").read_text().splitlines() == ["the tool is missing", "mounting is not permitted"]


def test_pattern_without_a_match_fails_the_run(tmp_path: Path) -> None:
    shutil.copy(suites.__file__, tmp_path)
    (tmp_path / "test_clients.py").write_text("def test_renamed(): pass")
    error = run(*PYTEST, "-p", "suites", cwd=tmp_path, status=pytest.ExitCode.USAGE_ERROR).stderr
    assert "test_clients.py::test_client*pika*" in error and "test_clients.py::*" not in error
    assert "test_stuck_follower.py::*" in error, "a pattern for a missing file matches nothing"
    assert all(pattern in error for pattern in suites.CORE)


def test_pattern_is_checked_against_parameters_and_only_for_collected_files() -> None:
    patterns = ["test_acks.py::test_a", "test_acks.py::test_a*", "test_topic.py::test_b"]
    assert suites.unmatched_patterns(patterns, ["test_acks.py::test_a[one]"]) == ["test_acks.py::test_a"]


def test_core_pattern_must_match_a_test_of_the_standard_suite() -> None:
    assert suites.unmatched_patterns(["test_acks.py::*"], ["test_acks.py::test_timed"], eligible=[]) == ["test_acks.py::*"]


def test_core_and_rest_partition_the_standard_suite() -> None:
    """The sample has files with tests of both subsets, of the rest only, and of other suites."""

    def collect(*options: str) -> list[str]:
        command = [*PYTEST, "-p", "pytest_timeout", "--collect-only", "-q", "routing", "test_failover.py", "--suite", "standard", *options]
        return [line for line in run(*command, cwd=suites.DIRECTORY).stdout.splitlines() if "::" in line]

    core, rest = collect("--subset", "core"), collect("--subset", "rest")
    assert core and rest and sorted(core + rest) == sorted(collect())
