"""The promises of each release: a later one opens whole what it stored, restores its backup, starts with its configuration files, and has everything that programs use of the newest."""

from __future__ import annotations

import json
import os
import tarfile
from pathlib import Path
from typing import Iterator

import pytest

import stored_arguments
from interface import interface
from launcher import TIMEOUT_S, Cluster
from release import FOLDER, NEWEST, RELEASES, is_balanced, nodes_of, restore_backup
from stops import check_start, have_equal_tables, started_in_place
from stored import look, lost, without_history
from targets import REPOSITORY, eventually

BACKUPS = sorted(FOLDER.glob("*/backup.tar.xz"))
#: What a later release has removed. The changelog gives the upgrade step for each.
REMOVED = {"metric warren_log_entries_set_aside", "metric warren_messages_set_aside",
           "metric warren_link_striped_frames_total", "metric warren_link_resent_frames_total"}


@pytest.fixture(scope="module", params=RELEASES)
def release(request: pytest.FixtureRequest) -> Path:
    """The folder of a release."""
    return FOLDER / request.param


@pytest.fixture(scope="module")
def cluster(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Today's nodes with a release's configuration, on what its nodes had stored when they were killed."""
    with nodes_of(tmp_path_factory.mktemp(release.name), release, release / "data.tar.xz") as cluster:
        yield cluster


def test_there_is_a_release() -> None:
    assert RELEASES and BACKUPS


def test_newest_release_has_rocksdb_tables() -> None:
    """Without them, no test would notice that RocksDB can no longer read a release's tables."""
    with tarfile.open(FOLDER / NEWEST / "data.tar.xz") as archive:
        assert any(entry.name.endswith(".sst") and entry.size for entry in archive)


def test_what_it_stored_opens_whole(release: Path, cluster: Cluster) -> None:
    stored = json.loads((release / "stored.json").read_text())
    # A queue's counts are incomplete while its leader moves.
    eventually(lambda: is_balanced(cluster), 60, "all nodes lead equal shares")
    assert stored["queues"] and lost(stored, look(cluster)) == []


@pytest.mark.parametrize("release", [NEWEST], indirect=True)
def test_what_programs_use_is_there(release: Path, cluster: Cluster) -> None:
    binaries = [Path(os.environ.get(variable, REPOSITORY / "target/release" / name)) for variable, name in
                (("WARREN_BIN", "warren"), ("WARRENCTL", "warrenctl"), ("WARREN_XTASK", "xtask"))]
    released = set((release / "interface.txt").read_text().splitlines())
    assert released and released - interface(cluster, binaries, REPOSITORY) == released & REMOVED


@pytest.mark.parametrize("backup", BACKUPS, ids=lambda path: path.parent.name)
def test_backup_is_restored_whole(backup: Path, tmp_path: Path) -> None:
    stored = json.loads((backup.parent / "stored.json").read_text())
    with nodes_of(tmp_path, backup.parent) as cluster:
        eventually(lambda: is_balanced(cluster), 60, "all nodes lead equal shares")
        restore_backup(cluster, backup)
        assert lost(without_history(stored), look(cluster)) == []


@pytest.mark.parametrize("commit", RELEASES)
def test_killed_cluster_starts_without_a_member(commit: str, tmp_path: Path) -> None:
    """The lagging node returns after the level has risen. `test_upgrade.py` has the other combinations."""
    check_start(tmp_path, FOLDER / commit, "killed", absent_role="lagging")


def test_only_valid_group_by_takes_effect_among_stored_arguments(tmp_path: Path) -> None:
    """The other arguments that a release stored without effect stay without effect, and their objects can be redeclared."""
    release, exchange = FOLDER / stored_arguments.RELEASE, stored_arguments.EXCHANGE
    before = json.loads((release / "arguments.json").read_text())["spread"]
    with started_in_place(tmp_path, release / "arguments.tar.xz") as cluster:
        eventually(lambda: is_balanced(cluster), TIMEOUT_S, "all nodes lead equal shares")
        eventually(lambda: "groups_blocked" in cluster.api(1).get("queues", "/", "valid"), TIMEOUT_S, "the queue is grouped")
        assert stored_arguments.deliverable(cluster, 1) == dict.fromkeys(stored_arguments.GROUPED, stored_arguments.BODIES) | {"valid": ["a1", "b1"]}
        for node in cluster.all():
            assert stored_arguments.spread(cluster, node, "old", exchange) == before
            assert sorted(stored_arguments.spread(cluster, node, "new", {"x-hash-on": "order"})) == [0, 20]
        eventually(lambda: have_equal_tables(cluster), TIMEOUT_S, "the routing tables are identical")
        findings = cluster.api(1).get("doctor")["findings"]
        ignored = [finding["summary"].split("'")[1] for finding in findings if finding["check"] == "argument-ignored"]
        assert sorted(name for name in ignored if name != "x-group-by") == sorted([*exchange, "x-deduplication-header"])
