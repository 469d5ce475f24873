"""The files that a new cluster begins with: `config example`, `cluster new`, `manual`, and `warren --check`."""

import os
import tomllib

import pytest

from programs import WARREN, run, warrenctl


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_the_example_is_right_and_a_check_writes_nothing(tmp_path):
    (tmp_path / "w.toml").write_text(warrenctl(None, "config", "example").stdout.replace('# file = "/var/log/warren/', 'file = "'))
    assert run(WARREN, "--check", "--config", "w.toml", "--data-dir", "data").stdout == "w.toml is valid\n"
    assert os.listdir(tmp_path) == ["w.toml"]


def test_each_machine_gets_its_own_files(tmp_path):
    warrenctl(None, "cluster", "new", "--nodes", "a.example.org,warren=192.0.2.2,c=2001:db8::3", "--name", 'the "shop"')
    for name, listen in [("a.example.org", "0.0.0.0"), ("warren", "0.0.0.0"), ("c", "[::]")]:
        folder = tmp_path / "warren-cluster" / name
        run(WARREN, "--check", "--config", folder / "warren.toml")
        file = tomllib.loads((folder / "warren.toml").read_text())
        assert (file["node"]["name"], file["cluster"]["name"]) == (name, 'the "shop"')
        assert [file[part]["listen"] for part in ("amqp", "http", "cluster")] == [f"{listen}:{port}" for port in (5672, 15672, 7671)]
        assert [peer["address"] for peer in file["cluster"]["peers"]] == ["a.example.org:7671", "192.0.2.2:7671", "[2001:db8::3]:7671"]
        assert {key.name: key.stat().st_mode & 0o777 for key in folder.rglob("*.key")} == {f"{name}.key": 0o600}
    assert "not empty" in warrenctl(None, "cluster", "new", "--nodes", "c", status=65).stderr


@pytest.mark.parametrize("nodes", ["a,A", "a=h,b=h", "a,,b", "../a", "ca", 'a=h"', "a=h:1", "192.0.2.1", "a=127.0.0.1,b=192.0.2.2", "x" * 300])
def test_nodes_that_cannot_be(tmp_path, nodes):
    warrenctl(None, "cluster", "new", "--nodes", nodes, status=64)
    assert not os.listdir(tmp_path)


@pytest.mark.parametrize(
    "old, new, key",
    [
        ("shards = 12", "shards = 0", "cluster.shards"),
        ("certificates/ca.pem", "missing.pem", "tls.ca"),
        ("certificates/a.key", "../b/certificates/b.key", "tls.key"),
        ("certificates/a.", "../b/certificates/b.", "tls.certificate"),
        ("[node]", 'client_tls = { certificate = "certificates/a.pem", key = "missing" }\n[node]', "client_tls.key"),
        ("# otlp_ca = ", 'otlp_ca = "missing"\notlp_endpoint = "https://127.0.0.1:1" # ', "tracing.otlp_ca"),
        ("0.0.0.0:15672", "127.0.0.1:5672", "http.listen"),
        ('data_dir = "', 'data_dir = "a/warren.toml" # "', "node.data_dir"),
        ("# frame_max = ", "frame_max = 1 # ", "limits.frame_max"),
        ('# file = "/var', 'file = "/missing', "audit.file"),
    ],
)
def test_a_check_names_line_and_key(tmp_path, old, new, key):
    warrenctl(None, "cluster", "new", "--nodes", "a,b", "--folder", ".")
    text = (tmp_path / "a/warren.toml").read_text()
    (tmp_path / "a/warren.toml").write_text(text.replace(old, new))
    line = text[: text.index(old)].count("\n") + 1
    assert f"a/warren.toml:{line}: {key}" in run(WARREN, "--check", "--config", "a/warren.toml", status=78).stderr


@pytest.mark.parametrize(
    "old, new, words",
    [
        ('name = "a"\n', "name = node1\n", "strings must be enclosed in quotes"),
        ('{ name = "b", address = "b:7671" }', '"b"', "write each peer as { name"),
        ('"b:7671"', '"a:7671"', 'cluster.peers: "a" and "b" have the same address'),
    ],
)
def test_a_check_says_what_to_write_instead(tmp_path, old, new, words):
    warrenctl(None, "cluster", "new", "--nodes", "a,b", "--folder", ".")
    file = tmp_path / "a/warren.toml"
    file.write_text(file.read_text().replace(old, new))
    assert words in run(WARREN, "--check", "--config", file, status=78).stderr


def test_a_check_tells_of_an_empty_file(tmp_path):
    (tmp_path / "w.toml").write_text("# nothing\n")
    assert run(WARREN, "--check", "--config", "w.toml").stdout.startswith("w.toml is empty")


def test_manual_pages(tmp_path):
    warrenctl(None, "manual", "man")
    assert "certificates for a new cluster" in (tmp_path / "man/warrenctl-cluster-new.1").read_text()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_configuration_and_certificates_load_as_windows_saves_them(tmp_path, encoding):
    warrenctl(None, "cluster", "new", "--nodes", "a,b", "--folder", ".")
    config = tmp_path / "a/warren.toml"
    config.write_text('client_tls = { certificate = "certificates/a.pem", key = "certificates/a.key" }\n' + config.read_text())
    for file in [config, *tmp_path.rglob("*.pem"), *tmp_path.rglob("*.key")]:
        file.write_text(file.read_text(), encoding=encoding, newline="\r\n")
    run(WARREN, "--check", "--config", config)
    warrenctl(None, "cert", "generate", "c", "--folder", "ca")
