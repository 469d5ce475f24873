"""`warrenctl backup follow`, `status` and `extract` with single nodes and a directory."""

import re
import shutil
import stat
import tarfile
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from backups import assert_every_state, confirming, every_state, intercepted, restore
from followers import Repository, new_key, time_ms
from launcher import TIMEOUT_S, Cluster, listen
from programs import warrenctl
from replicated import bodies, fill
from small_disks import MIB, publish_confirmed
from targets import REPOSITORY, eventually

USAGE, DATA, NO_INPUT, UNAVAILABLE, NO_PERMISSION, CONFIG = 64, 65, 66, 69, 77, 78

pytestmark = pytest.mark.slow


def single(directory):
    cluster = Cluster(directory, 1, shards=2)
    cluster.nodes[0].stream = listen(cluster.nodes[0], "stream.listen")
    return cluster


def rfc3339(instant):
    return datetime.fromtimestamp(time_ms(instant) / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with single(tmp_path_factory.mktemp("followed")) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    with single(tmp_path_factory.mktemp("other")) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def history(node, tmp_path_factory):
    """An encrypted chain. The queue `q` is created and filled after its first instant, and purged before its last."""
    folder = tmp_path_factory.mktemp("history")
    repository = Repository(folder / "repository", environment={"WARREN_BACKUP_KEY_FILE": str(new_key(folder / "key"))})
    with repository.followed([node]) as follower, confirming(node) as channel:
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", range(3), MIB // 2)
        filled = repository.await_instant()
        warrenctl(node, "queue", "purge", "q", "--yes")
        fill(channel, "q", 1, 1)
        repository.await_instant()
        metrics = node.metrics()
        follower.process.terminate()
        assert follower.process.wait() == 0
    return SimpleNamespace(repository=repository, filled=filled, metrics=metrics)


@pytest.fixture
def copy(history, tmp_path):
    return Repository(shutil.copytree(history.repository.directory, tmp_path / "copy"), environment=dict(history.repository.environment))


def test_increments_hold_every_kind_of_state(tmp_path, node, other):
    repository = Repository(tmp_path / "repository")
    with repository.followed([node]), every_state(node):
        repository.await_instant()
        assert repository.await_instant().stat().st_size < 4096
    repository.extract(tmp_path / "backup")
    node.api().delete("vhosts", "shop")
    restore(other, tmp_path / "backup")
    assert_every_state(other)
    assert {stat.S_IMODE(path.stat().st_mode) for path in repository.directory.rglob("*")} == {0o700, 0o600}


@pytest.mark.parametrize("name", ["plain", "encrypted"])
def test_stored_repository_of_format_1_is_restored(tmp_path, name):
    with tarfile.open(REPOSITORY / "tests/released/repository-format-1.tar.xz") as archive:
        archive.extractall(tmp_path)
    repository = Repository(tmp_path / name, environment={"WARREN_BACKUP_KEY_FILE": str(tmp_path / "key")} if name == "encrypted" else {})
    repository.extract(tmp_path / "backup")
    with single(tmp_path / "cluster") as cluster, confirming(cluster.nodes[0]) as channel:
        restore(cluster.nodes[0], tmp_path / "backup")
        assert channel.bodies("q") == [b"2", bytes(MIB) if name == "plain" else b"3"]
        assert_every_state(cluster.nodes[0])


def test_purge_is_undone(tmp_path, node, history):
    selection, environment = ["--vhost", "/", "--queue", "q"], history.repository.environment
    result = warrenctl(None, "backup", "extract", history.repository.address, tmp_path / "before", "--at", rfc3339(history.filled), *selection, environment=environment)
    assert result.stdout == f"extracted {rfc3339(history.filled)} to {tmp_path / 'before'}: 3 messages in 1 queue, 1.5 MiB\n"
    assert "reading: 0 of" in result.stderr and "copying: 0 of 3 messages" in result.stderr
    restore(node, tmp_path / "before", *selection, "--as", "q.recovered")
    with confirming(node) as channel:
        assert (len(channel.bodies("q.recovered")), channel.bodies("q")) == (3, bodies(1, 1))
    assert history.repository.extract(tmp_path / "after", *selection)["messages"] == 1


def test_status_and_metric_show_the_newest_instant(history):
    repository = history.repository
    first, *_, last = repository.instants()
    text = warrenctl(None, "backup", "status", repository.address, "--max-age", "1h", environment=repository.environment).stdout
    assert re.match(rf"newest: {rfc3339(last)} \(.* s ago\)\nrestorable: {rfc3339(first)} to {rfc3339(last)}, 1 chain, 1\.5 MiB\n", text)
    assert "check that the follower runs" in repository.run("status", "--max-age", "1ms", status=UNAVAILABLE).stderr
    (name,) = set(re.findall(r"warren_backup\w+", (REPOSITORY / "cluster-config/monitoring/alerts.yml").read_text()))
    assert time_ms(first) // 1000 <= float(re.search(rf"^{name} (\S+)", history.metrics, re.M)[1]) <= time_ms(last) / 1000


def test_encrypted_files_show_no_definition(history):
    assert not any(b"guest" in file.read_bytes() for file in history.repository.files())


@pytest.mark.parametrize("damage", ["missing", "truncated", "altered"])
@pytest.mark.parametrize("kind", ["instant", "part"])
def test_damaged_file_is_named_with_the_newest_usable_instant(tmp_path, history, copy, kind, damage):
    instants = copy.instants()
    with_part = next(instant for instant in instants if not instant.stem.endswith("-0")) if kind == "part" else instants[1]
    file = with_part.with_name("part-00000000") if kind == "part" else with_part
    data = file.read_bytes()
    file.unlink()
    if damage != "missing":
        file.write_bytes(data[:-1] + (b"" if damage == "truncated" else bytes([data[-1] ^ 1])))
    # Only an instant that holds its messages needs the part.
    selection = ["--at", rfc3339(history.filled)] if kind == "part" else []
    error = copy.run("extract", tmp_path / "out", *selection, status=DATA).stderr
    usable = rfc3339(instants[instants.index(with_part) - 1])
    assert f"{file.parent.name}/{file.name[:8]}" in error and f"use --at {usable}" in error
    assert copy.extract(tmp_path / "out", "--at", usable)["created_ms"] < time_ms(with_part)
    if damage != "altered":
        assert (copy.status()["newest"], len(copy.status()["damage"])) == (usable, 1)


@pytest.mark.parametrize(("arguments", "status", "error"), [
    ("follow {copy} --interval 999ms", USAGE, "between 1s and 1h"),
    ("follow {copy} --interval 61m", USAGE, "between 1s and 1h"),
    ("follow {copy} --keep 59s", USAGE, "at least 1m"),
    ("follow {copy} --keep 90", USAGE, "with its unit"),
    ("extract {copy} {out} --key-file {key} --at 10", USAGE, "an age such as 10m"),
    ("follow s3://acme/warren", USAGE, "needs a key"),
    ("extract s3://acme/warren {out}", USAGE, "needs a key"),
    ("follow s3:/acme/warren --no-encryption", USAGE, "s3://BUCKET/PREFIX"),
    ("follow gs://acme/warren --no-encryption", USAGE, "s3://BUCKET/PREFIX"),
    *((f"status {typo}", USAGE, "s3://BUCKET/PREFIX") for typo in ("s3:acme/warren", "s3//acme/warren", "user@host:backups", "-")),
    ("status ./user@host:backups", CONFIG, "failed to list"),
    ("status s3://acme/warren --no-encryption", CONFIG, "AWS_ACCESS_KEY_ID is not set"),
    ("extract {copy} {out} --key-file {key} --at 2999-01-01T00:00:00Z", USAGE, "in the future"),
    ("extract {copy} {out} --key-file {key} --at yesterday", USAGE, "RFC 3339"),
    ("extract {copy} {out} --key-file {key} --at 1d", DATA, "no instant at or before"),
    ("extract {copy} {out} --key-file {key} --vhost nowhere", DATA, "nowhere"),
    ("extract {copy} {copy} --key-file {key}", DATA, "is not empty"),
    ("extract {empty} {out}", DATA, "has no instant"),
    ("status {empty} --max-age 1m", UNAVAILABLE, "has no instant"),
    ("status {out}", CONFIG, "failed to list"),
    *((f"{command} --key-file {{wrong}}", DATA, "another key") for command in ("follow {copy}", "status {copy}", "extract {copy} {out}")),
    *((command, DATA, "is encrypted") for command in ("follow {copy}", "status {copy}", "extract {copy} {out}")),
    ("follow {copy} --key-file {out}", NO_INPUT, "failed to read the key"),
    ("follow {copy} --key-file {key} --password wrong", NO_PERMISSION, "refused user"),
])
def test_bad_input_is_refused_and_changes_nothing(tmp_path, node, copy, arguments, status, error):
    (tmp_path / "empty").mkdir()
    names = {"copy": copy.address, "out": tmp_path / "out", "empty": tmp_path / "empty", "wrong": new_key(tmp_path / "wrong")}
    words, files = arguments.format(key=copy.environment["WARREN_BACKUP_KEY_FILE"], **names).split(), copy.files()
    # No case may reach a server. If one did, it would be the test's own node.
    result = warrenctl(node, "backup", *words, status=status, environment={"AWS_ENDPOINT_URL": f"http://127.0.0.1:{node.http}"})
    assert error in result.stderr and "usable instant" not in result.stderr
    assert copy.files() == files and not list(tmp_path.glob("out/*"))


@pytest.mark.parametrize(("encoding", "form"), [("utf-8-sig", "{}\r\n"), ("utf-16", "{}\r\n"), ("ascii", "{}"), ("ascii", "\n  {} \n\n")])
def test_key_file_is_read_as_editors_save_it(tmp_path, history, copy, encoding, form):
    key = (history.repository.directory.parent / "key").read_text().strip()
    (tmp_path / "saved").write_bytes(form.format(key).encode(encoding))
    copy.environment = {"WARREN_BACKUP_KEY_FILE": str(tmp_path / "saved")}
    assert copy.status()["chains"] == 1


def test_other_cluster_and_older_level_are_refused(node, other, copy):
    files = copy.files()
    assert "another cluster" in warrenctl(other, "backup", "follow", copy.address, status=DATA, environment=copy.environment).stderr
    with intercepted(node, lambda steps: 501 if steps[-1] == "backup" else None, edit=lambda _: b"") as older:
        assert "feature level 12" in copy.run("follow", node=older, status=DATA).stderr
    assert copy.files() == files


def test_unencrypted_and_newer_files_are_refused(tmp_path, node):
    repository = Repository(tmp_path / "repository")
    with repository.followed([node], interval="1h"):
        (instant,) = repository.instants()
    assert "is not encrypted" in repository.run("extract", tmp_path / "out", "--key-file", new_key(tmp_path / "key"), status=DATA).stderr
    instant.write_bytes(instant.read_bytes().replace(b"WARRENIN\1", b"WARRENIN\2"))
    for command in ["follow"], ["status"], ["extract", tmp_path / "out"]:
        assert "use a newer release" in repository.run(*command, node=node, status=DATA).stderr


def test_two_followers_and_a_crash_leave_valid_chains(tmp_path, node):
    repository = Repository(tmp_path / "repository")
    with confirming(node) as channel, repository.followed([node]) as first:
        channel.queue_declare("shared")
        with repository.followed([node]):
            fill(channel, "shared", 1, 3)
            repository.await_instant()
            first.process.kill()
            fill(channel, "shared", 4, 5)
            repository.await_instant()
    assert (repository.status()["chains"], repository.status()["damage"]) == (2, [])
    assert repository.extract(tmp_path / "newest", "--vhost", "/", "--queue", "shared")["messages"] == 5
    shutil.rmtree(repository.chains()[1])
    assert repository.extract(tmp_path / "first")["created_ms"] == time_ms(repository.instants()[-1])


def test_expiry_keeps_the_last_complete_instant_and_unknown_files(node, copy):
    (chain,) = copy.chains()
    expired, complete, incomplete = (copy.copy_with_age(chain, hours * 3600) for hours in (4, 3, 2))
    for file in list(incomplete.glob("*.instant")):
        file.rename(file.with_suffix(".incomplete"))
    unknown = [expired / "notes.txt", copy.directory / "README"]
    for file in unknown:
        file.write_text("mine")
    with copy.followed([node], "--keep", "1h"):
        eventually(lambda: list(expired.iterdir()) == unknown[:1], TIMEOUT_S, "the oldest chain is deleted")
        copy.await_instant()
    assert {complete, incomplete, chain} < set(copy.chains()) and unknown[1].exists()
    assert len(copy.status()["gaps"]) >= 1


def test_one_increment_covers_an_outage_of_the_destination(tmp_path, node):
    repository = Repository(tmp_path / "repository")
    with repository.followed([node]) as follower, confirming(node) as channel:
        # The first round of maintenance must not see the directory missing or half back.
        repository.await_instant()
        repository.directory.rename(tmp_path / "unmounted")
        follower.await_output("no instant was stored")
        channel.queue_declare("outage")
        fill(channel, "outage", 1, 3)
        (tmp_path / "unmounted").rename(repository.directory)
        repository.await_instant()
        follower.await_output("storing complete instants again")
        for event in ("started a chain", "warning: no instant was stored"):
            assert re.search(rf"^\d+-\S+Z {event}", follower.log.read_text(), re.MULTILINE)
    assert len(repository.chains()) == 1
    assert repository.extract(tmp_path / "backup", "--vhost", "/", "--queue", "outage")["messages"] == 3
