"""Each promise on the Guarantees page names a test that exists."""

import re

from targets import REPOSITORY


def section(heading: str) -> str:
    page = (REPOSITORY / "crates/docs/reference/guarantees.md").read_text()
    return page.split(f"\n## {heading}\n")[1].split("\n## ")[0]


def test_every_promise_names_an_existing_test():
    promises = [item.split(".**")[0].removeprefix("**") for item in re.findall(r"(?m)^- (.*)", section("Promises"))]
    _header, *rows = re.findall(r"(?m)^\| (.*?) \| (.*)", section("Tests"))
    assert promises
    assert [promise for promise, _ in rows] == promises
    for promise, cell in rows:
        tests = re.findall(r"`(\S+\.py)::(test_\w+)`", cell)
        assert tests, f"no test is named for {promise}"
        for file, name in tests:
            assert f"\ndef {name}(" in (REPOSITORY / "tests/blackbox" / file).read_text(), f"{file} has no {name}"
