"""Missing, truncated, altered and newer backups are refused by name, before any node is contacted."""

import os
import shutil
from types import SimpleNamespace

import pytest

from backups import restore
from ports import free_ports
from programs import warrenctl
from targets import REPOSITORY

STORED = REPOSITORY / "tests/released/backup-format-1"


def flip_a_bit(file):
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)


def replace_with_pipe(file):
    file.unlink()
    os.mkfifo(file)


DAMAGE = {
    "missing": os.unlink,
    "empty": lambda file: os.truncate(file, 0),
    "truncated": lambda file: os.truncate(file, file.stat().st_size - 1),
    "extended": lambda file: file.write_bytes(file.read_bytes() + b"\n"),
    "altered": flip_a_bit,
    "pipe": replace_with_pipe,
}


@pytest.fixture(scope="module")
def stopped_node():
    return SimpleNamespace(http=free_ports(1)[0])


def assert_refused(stopped_node, file, text=""):
    for result in (warrenctl(None, "backup", "verify", file.parent, status=65), restore(stopped_node, file.parent, status=65)):
        assert str(file) in result.stderr and text in result.stderr and not result.stdout


def test_intact_backup_is_verified_without_a_cluster(stopped_node):
    result = warrenctl(None, "backup", "verify", STORED)
    assert "definitions and 27 messages in 14 queues" in result.stdout and "verifying: 0 of 27 messages" in result.stderr
    assert warrenctl(None, "backup", "verify", STORED, "--quiet").stderr == ""
    assert "failed to reach" in restore(stopped_node, STORED, status=69).stderr


@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_file_is_named(tmp_path, stopped_node, damage):
    for number, original in enumerate(STORED.iterdir()):
        file = shutil.copytree(STORED, tmp_path / str(number)) / original.name
        DAMAGE[damage](file)
        assert_refused(stopped_node, file)


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ('"format": 1', '"format": 4', "use a newer release"),
        ('"state.frames"', '"../state.frames"', "is not the name of a backup's file"),
        ('"messages": 27', '"messages": 26', "checksum"),
        ("\n", "\r\n", "line endings"),
    ],
)
def test_edited_manifest_is_refused(tmp_path, stopped_node, old, new, text):
    manifest = shutil.copytree(STORED, tmp_path / "copy") / "manifest.json"
    manifest.write_text(manifest.read_text().replace(old, new))
    assert_refused(stopped_node, manifest, text)


@pytest.mark.parametrize(
    ("options", "status", "text"),
    [
        ("--queue orders", 64, "--vhost"),
        ("--vhost shop --as copy", 64, "--queue"),
        ("--vhost typo", 65, "has no vhost 'typo'"),
        ("--vhost shop --queue memory", 65, "has no durable queue 'memory'"),
    ],
)
def test_invalid_selection_is_refused(stopped_node, options, status, text):
    assert text in restore(stopped_node, STORED, *options.split(), status=status).stderr
