"""Each promise on the Guarantees page names a test that exists."""

import re

from targets import REPOSITORY


def test_every_promise_names_an_existing_test():
    page = (REPOSITORY / "crates/docs/reference/guarantees.md").read_text()
    section = page.split("\n## Promises\n")[1].split("\n## ")[0]
    promises = [row for row in re.findall(r"(?m)^\| .*", section) if row != "| Promise | Test |"]
    assert promises
    for promise in promises:
        tests = re.findall(r"`(\S+\.py)::(test_\w+)`", promise)
        assert tests, f"no test is named in {promise}"
        for file, name in tests:
            assert f"\ndef {name}(" in (REPOSITORY / "tests/blackbox" / file).read_text(), f"{file} has no {name}"
