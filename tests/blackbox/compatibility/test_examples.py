"""Runs the examples of the README and the manual as they are written."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Iterator

import pytest

import transcript
from launcher import Cluster
from programs import WARRENCTL, XTASK
from targets import HOST, REPOSITORY, from_environment

DOCS = REPOSITORY / "crates/docs"
EXAMPLES = sorted(path.stem for path in (DOCS / "examples/rust").glob("*.rs"))
ENVIRONMENT = {
    "PYTHON": sys.executable,
    "WARRENCTL": str(WARRENCTL),
    "WARREN_XTASK": str(XTASK),
    **{name: value for name, value in os.environ.items() if name not in ("WARREN_URL", "WARREN_USER", "WARREN_PASSWORD")},
}
#: The pages with examples for a running cluster, in the order in which a new user reads them.
PAGES = [
    REPOSITORY / "README.md",
    *(DOCS / f"{page}.md" for page in ("use/routing", "use/queues", "use/streams", "use/stream-protocol", "use/amqp-1.0", "use/mqtt", "use/stomp", "examples/README")),
    # This page changes the directory.
    DOCS / "operate/routing-as-code.md",
]
PROGRAMS = """
python() { "$PYTHON" -B "$@"; }
warrenctl() { "$WARRENCTL" "${@/%:15674/:${NODE3_PORT-15674}}"; }
"""
#: Makes `cargo xtask cluster` use the existing binaries and the test's data directory.
CARGO = """
cargo() {
    [ "$1 $2" = "xtask cluster" ] || return 127
    shift 2
    case $1 in -* | "") set -- --no-build "$@" ;; esac
    "$WARREN_XTASK" cluster "$@" --data-dir "$TUTORIAL_DATA"
}
trap 'cargo xtask cluster down' EXIT
"""
#: The examples use the default ports, which the shared cluster holds.
PRIVATE_NETWORK = [
    *("unshare", "--user", "--map-current-user", "--keep-caps", "--net", "--"),
    *("sh", "-c", 'ip link set lo up && exec "$@"', "sh"),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node whose default virtual host the examples have to themselves."""
    with Cluster(tmp_path_factory.mktemp("examples"), size=1) as cluster:
        yield cluster


@pytest.fixture
def three_nodes(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path) as cluster:
        cluster.settle()
        yield cluster


def amqp_url(cluster: Cluster, node: int) -> str:
    return f"amqp://guest:guest@{HOST}:{cluster.amqp(node)[1]}/%2F"


def start_cluster(nodes: int) -> str:
    return f'started=$(cargo xtask cluster --nodes {nodes} --detach 2>&1) || {{ echo "$started"; exit 1; }}'


def check_pages(pages: list[Path], data: Path, setup: str = "") -> None:
    from_environment().skip_on("rabbitmq", "the test starts Warren")
    if subprocess.run([*PRIVATE_NETWORK, "true"], capture_output=True).returncode:
        pytest.skip("this user may not create a network namespace")
    transcript.check(pages, PROGRAMS + CARGO + setup, {**ENVIRONMENT, "TUTORIAL_DATA": str(data)}, PRIVATE_NETWORK)


def test_tutorial_prints_the_documented_output(tmp_path: Path) -> None:
    check_pages([DOCS / "start/tutorial.md"], tmp_path / "data")


@pytest.mark.suite("scenarios")
def test_readme_receives_its_message_on_another_node(tmp_path: Path) -> None:
    check_pages([REPOSITORY / "README.md"], tmp_path / "data", start_cluster(3))


def test_examples_run_in_order_on_one_cluster_without_warnings(tmp_path: Path) -> None:
    # The only node also stands in for the README's third one.
    check_pages(PAGES, tmp_path / "data", "NODE3_PORT=15672\n" + start_cluster(1))


def test_examples_use_no_adapter_that_pika_has_deprecated() -> None:
    # pika warns about these from 1.5 on, so the pinned version would not reveal them.
    deprecated = re.compile(r"(Blocking|Gevent|Tornado|Twisted\w*)Connection\(")
    files = [REPOSITORY / "README.md", *DOCS.rglob("*.md"), *DOCS.rglob("*.py")]
    # Proton has a BlockingConnection of its own.
    blocks = [(file, block) for file in files for block in file.read_text().split("```") if "from proton.utils import" not in block]
    assert not [file for file, block in blocks if deprecated.search(block)]


@pytest.mark.suite("clients")
@pytest.mark.parametrize("name", EXAMPLES)
def test_rust_example_prints_the_documented_output(cluster: Cluster, name: str) -> None:
    program = Path(os.environ.get("WARREN_RUST_EXAMPLES", REPOSITORY / "target/debug/examples")) / name
    assert program.exists(), f"{program} is not built: run `cargo xtask test clients`"
    [step] = [step for step in transcript.parse(DOCS / "examples/README.md") if step.command.endswith(f"/{name}.py")]
    result = subprocess.run([program], env={**ENVIRONMENT, "AMQP_URL": amqp_url(cluster, 1)}, capture_output=True, text=True, timeout=90)
    assert result.returncode == 0, result.stderr
    step.check(result.stdout)


def test_reconnect_example_survives_the_loss_of_its_node(three_nodes: Cluster) -> None:
    cluster = three_nodes
    command = [sys.executable, DOCS / "examples/python/reconnect.py", *(amqp_url(cluster, node) for node in cluster.all())]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as publisher:

        def publish(line: str) -> None:
            print(line, file=publisher.stdin, flush=True)
            assert publisher.stdout.readline() == f"confirmed {line}\n"

        publish("before")
        cluster.kill(1)
        publish("after")
    assert publisher.returncode == 0
    request = {"count": 10, "ackmode": "ack_requeue_false", "encoding": "auto"}
    messages = cluster.api(2).post("queues", "/", "example.lines", "get", body=request)
    # Delivery is at least once, so a retry may repeat a line.
    assert list(dict.fromkeys(message["payload"] for message in messages)) == ["before", "after"]
