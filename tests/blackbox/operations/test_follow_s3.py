"""Continuous backup to an S3 server on loopback."""

import pytest

from backups import confirming, restore
from launcher import TIMEOUT_S, Authority, Node
from replicated import fill
from s3_server import SECRET_KEY, S3Server
from small_disks import MIB, consume_exactly, publish_confirmed
from targets import eventually

DATA, UNAVAILABLE, NO_PERMISSION, CONFIG = 65, 69, 77, 78

pytestmark = pytest.mark.suite("scenarios")


@pytest.fixture
def server(tmp_path):
    with S3Server(tmp_path / "s3") as server:
        yield server


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path / "node") as node, confirming(node) as channel:
        channel.queue_declare("q")
        yield node


@pytest.mark.parametrize("prefix", ["", "site a/ü+1"])
def test_parts_and_increments_are_restored(tmp_path, server, node, prefix):
    repository = server.repository(prefix)
    with confirming(node) as channel:
        publish_confirmed(channel, "", "q", range(20), MIB)
        with repository.followed([node]):
            publish_confirmed(channel, "", "q", range(20, 24), MIB)
            repository.await_instant()
        channel.queue_delete("q")
        assert not any(b"guest" in file.read_bytes() for file in repository.files())
        repository.extract(tmp_path / "backup")
        restore(node, tmp_path / "backup")
        consume_exactly(channel, "q", range(24), MIB)


def test_tls_needs_the_servers_ca(tmp_path, node):
    authority = Authority(tmp_path / "ca")
    with S3Server(tmp_path / "s3", authority.issue("localhost")) as server:
        assert "AWS_CA_BUNDLE" in server.repository().run("status", status=UNAVAILABLE).stderr
        repository = server.repository(AWS_CA_BUNDLE=str(authority.folder / "ca.pem"), AWS_SECRET_ACCESS_KEY=f"{SECRET_KEY}\r\n")
        del repository.environment["WARREN_BACKUP_KEY_FILE"]
        with repository.followed([node], "--no-encryption"):
            assert repository.extract(tmp_path / "backup", "--no-encryption")["queues"] == 1


def test_refusals_have_their_codes_and_show_no_secret(tmp_path, server, node):
    errors = [server.repository(**{name: "wrong"}).run("follow", node=node, status=NO_PERMISSION).stderr for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")]
    elsewhere = server.repository()
    elsewhere.address = "s3://absent/warren"
    errors.append(elsewhere.run("status", status=CONFIG).stderr)
    assert "NoSuchBucket" in errors[-1]
    for answer, status, expected in (307, CONFIG, "follows no redirect"), (503, UNAVAILABLE, "503"), (200, CONFIG, "not a valid listing"):
        with server.proxy(lambda *_, answer=answer: answer) as endpoint:
            errors.append(server.repository(AWS_ENDPOINT_URL=endpoint, AWS_SESSION_TOKEN="the-token").run("status", status=status).stderr)
        assert expected in errors[-1]
    with server.proxy(lambda method, _: 403 if method == "PUT" else None) as endpoint:
        errors.append(server.repository(AWS_ENDPOINT_URL=endpoint).run("follow", node=node, status=NO_PERMISSION).stderr)
    assert not [error for error in errors if any(secret in error for secret in ("X-Amz", "the-token", SECRET_KEY))]


def test_single_failed_requests_go_unnoticed(tmp_path, server, node):
    seen = set()

    def fail_once(method, path):
        request = method, path.partition("?")[0]
        return None if request in seen else seen.add(request) or 503

    with server.proxy(fail_once) as endpoint:
        repository = server.repository(AWS_ENDPOINT_URL=endpoint)
        with repository.followed([node]) as follower:
            repository.await_instant()
            assert "warning" not in follower.log.read_text()
        assert repository.extract(tmp_path / "backup")["queues"] == 1


def test_outage_of_the_server_delays_no_confirm(tmp_path, server, node):
    repository = server.repository()
    with repository.followed([node], interval="2s") as follower, confirming(node) as channel:
        server.stop()
        follower.await_output("no instant was stored")
        fill(channel, "q", 1, 3)
        server.start()
        repository.await_instant()
    assert (repository.extract(tmp_path / "backup")["messages"], len(repository.chains())) == (3, 1)


def test_long_chains_are_listed_and_expire_despite_refusals(server, node):
    repository, deletions = server.repository(), []
    with repository.followed([node], interval="1h"):
        (chain,) = repository.chains()
    server.stop()
    expired, kept = (repository.copy_with_age(chain, hours * 3600) for hours in (3, 2))
    (first,) = expired.iterdir()
    # More than one page of a listing.
    for sequence in range(1, 1100):
        first.with_name(f"{sequence:08}{first.name[8:]}").write_bytes(first.read_bytes())
    server.start()
    assert repository.status()["chains"] == 3

    def refuse_after_five(method, path):
        if method == "DELETE":
            deletions.append(path)
        return 403 if method == "DELETE" and len(deletions) > 5 else None

    with server.proxy(refuse_after_five) as endpoint, server.repository(AWS_ENDPOINT_URL=endpoint).followed([node], "--keep", "1h") as follower:
        follower.await_output("an expired chain remains")
        repository.await_instant()
    assert sorted(int(file.name[:8]) for file in expired.iterdir()) == list(range(1095))
    with repository.followed([node], "--keep", "1h"):
        eventually(lambda: not list(expired.glob("*")), TIMEOUT_S, "the chain is deleted")
    assert kept in repository.chains()


def test_chain_that_expires_during_an_extraction_is_named(tmp_path, server, node):
    repository = server.repository()
    for _ in range(2):
        with repository.followed([node], interval="1h"):
            newest = repository.status()["newest"]
    older, file = repository.status()["oldest"], repository.instants()[0]

    def expire(method, path):
        if file.name in path:
            server.stop()
            file.unlink()
            server.start()

    with server.proxy(expire) as endpoint:
        error = server.repository(AWS_ENDPOINT_URL=endpoint).run("extract", tmp_path / "backup", "--at", older, status=DATA).stderr
    assert ".instant is missing" in error and f"use --at {newest}" in error
