"""`warrenctl routing test`, which needs no broker."""

import json

import pytest

from programs import warrenctl

SHOP = """\
exchanges:
  - {name: orders, type: topic}
queues:
  - name: billing
bindings:
  - {source: orders, routing_key: "*.paid", destination: billing, destination_type: queue}
routing_tests:
  - {exchange: orders, routing_key: eu.paid, queues: [billing]}
"""


def run(tmp_path, text, *options, encoding="utf-8"):
    file = tmp_path / "shop.yaml"
    file.write_text(text, encoding=encoding)
    return warrenctl(None, "routing", "test", file, *options, status=None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_passing_file(tmp_path, encoding):
    result = run(tmp_path, SHOP.replace("\n", "\r\n"), encoding=encoding)
    assert (result.returncode, result.stdout) == (0, "1 routing test passed\n")


def test_failure_is_explained_with_its_line(tmp_path):
    text = SHOP.replace("eu.paid", "eu.payed")
    result = run(tmp_path, text)
    assert result.returncode == 65
    assert "routing_tests[0] at line 8: the message does not reach 'billing'" in result.stdout
    assert "✗ '*.paid' → queue 'billing'" in result.stdout
    assert json.loads(run(tmp_path, text, "-o", "json").stdout)["failures"][0]["missing"] == ["billing"]


@pytest.mark.parametrize(("old", "new", "reason"), [("routing_tests", "routing-tests", "has no routing_tests"), ("topic", "topics", "exchanges[0] at line 2")])
def test_typo_fails(tmp_path, old, new, reason):
    result = run(tmp_path, SHOP.replace(old, new))
    assert result.returncode == 65
    assert reason in result.stderr
