"""The plugin that records the duration of each test."""

import sys
from pathlib import Path

import duration_log
from programs import run

TESTS = """
import time
import pytest

@pytest.fixture
def slow():
    time.sleep(0.1)
    yield
    time.sleep(0.1)

def test_passes(slow): time.sleep(0.1)

@pytest.mark.skip
def test_is_skipped(): pass
"""


def test_log_has_all_phases_of_the_last_run(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(TESTS)
    (tmp_path / "log").write_text("an earlier run\n")
    command = [sys.executable, "-B", "-m", "pytest", "--disable-plugin-autoload", "-p", "duration_log", "--duration-log=log"]
    run(*command, cwd=tmp_path, environment={"PYTHONPATH": str(Path(duration_log.__file__).parent)})
    passed, skipped = (line.split("\t") for line in (tmp_path / "log").read_text().splitlines())
    total, *phases = map(float, passed[:4])
    assert min(phases) >= 0.1 and abs(total - sum(phases)) < 0.03
    assert (passed[4], skipped[2], skipped[4]) == ("test_some.py::test_passes", "0.00", "test_some.py::test_is_skipped")
