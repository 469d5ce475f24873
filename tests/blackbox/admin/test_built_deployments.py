"""The image as buildah builds it, and the unit as systemd runs it under systemd-nspawn.

The minimal Debian of the package tests is the base image, and the programs under test take the place of the build stage.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from containers import CONTAINER_FILES, DEFAULT_PORTS, REMOTE, Network
from programs import WARREN, WARRENCTL
from targets import REPOSITORY, eventually

pytestmark = [pytest.mark.suite("packages"), pytest.mark.timeout(900)]

BASE = "debian:bookworm-slim"
#: Killing this command ends all of its descendants.
CONTAINED = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
PUBLISH = "warrenctl queue declare orders && warrenctl message publish --queue orders --payload kept --property delivery_mode=2"
PEEK = "warrenctl message peek orders"

Shell = Callable[[str], str]


def output(*command: str | Path) -> str:
    result = subprocess.run(command, input="", capture_output=True, text=True, timeout=600, umask=0o022)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


class Buildah:
    """Builds and runs images in a private store. Containers have only a loopback network."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.network = folder, Network(folder)
        store = [f"--root={folder}/store/root", f"--runroot={folder}/store/run", "--storage-driver=overlay"]
        self.command = ["env", "BUILDAH_ISOLATION=chroot", "buildah", *store]

    def __call__(self, *arguments: str | Path) -> str:
        return output(*self.command, *arguments)

    def derive(self, name: str, dockerfile: str) -> None:
        (self.folder / "Dockerfile").write_text(dockerfile)
        self("build", "--pull-never", "--format=docker", f"--build-context=build={self.folder}/build", "-t", name, "-f", self.folder / "Dockerfile", REPOSITORY / "cluster-config")

    def create(self, image: str, *options: str) -> tuple[list[str], list[str]]:
        """Returns the prefix of commands in a new container, and the image's own command."""
        container = self("from", "--pull-never", image)
        self("mount", container)
        config = json.loads(self("inspect", container))["Docker"]["config"]
        return [*self.network.enter, *CONTAINED, *self.command, "run", *options, container, "--"], config["Entrypoint"] + (config["Cmd"] or [])

    @contextlib.contextmanager
    def running(self, image: str, *options: str) -> Iterator[Shell]:
        inside, command = self.create(image, "--env=WARREN_CLUSTER_SHARDS=1", *options)
        with (self.folder / "log").open("w") as log, subprocess.Popen(inside + command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, umask=0o022) as process:
            try:
                eventually(lambda: process.poll() is not None or "Server startup complete" in self.log, 120)
                assert process.poll() is None, self.log
                yield lambda script: output(*inside, "sh", "-ec", script)
                output(*inside, "rabbitmqctl", "stop")
                assert process.wait(60) == 0, self.log
            finally:
                process.kill()

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()


@pytest.fixture(scope="module")
def buildah(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Buildah]:
    if os.geteuid() or "WARREN_DEBIAN" not in os.environ or not shutil.which("buildah"):
        pytest.skip("needs root, buildah and a minimal Debian: run `cargo xtask test packages` as root")
    folder = tmp_path_factory.mktemp("buildah")
    with contextlib.ExitStack() as cleanup:
        # Overlays cannot be stacked on the overlay that is the root of a CI container.
        output("mount", "--mkdir", "-t", "tmpfs", "tmpfs", folder / "store")
        cleanup.callback(output, "umount", "--lazy", folder / "store")
        output("install", "-D", "-t", folder / "build/out", WARREN, WARRENCTL)
        cleanup.callback(shutil.rmtree, folder / "build")
        buildah = Buildah(folder)
        cleanup.callback(buildah.network.close)
        base = buildah("from", "scratch")
        buildah("add", base, os.environ["WARREN_DEBIAN"], "/")
        buildah("config", "--env=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", base)
        buildah("commit", "--rm", "--format=docker", base, BASE)
        text = (CONTAINER_FILES / "Dockerfile").read_text()
        (folder / "Dockerfile").write_text(text[text.index(f"FROM {BASE}") :])
        options = ["--layers", "--pull-never", "--format=docker", f"--build-context=build={folder}/build", f"--ignorefile={CONTAINER_FILES}/Dockerfile.dockerignore"]
        buildah("build", *options, "-f", folder / "Dockerfile", "-t", "warren", REPOSITORY)
        buildah("build", *options, "-f", folder / "Dockerfile", "-t", "warren:drop-in", "--target=drop-in", REPOSITORY)
        yield buildah


@pytest.mark.parametrize(("owner", "mode"), [(0, 0o755), (999, 0o755), (100, 0o700)])
def test_drop_in_starts_on_a_volume_that_the_default_image_explains(buildah: Buildah, tmp_path: Path, owner: int, mode: int) -> None:
    old = tmp_path / "rabbit@broker/msg_stores"
    old.mkdir(parents=True)
    for directory in (tmp_path, old.parent, old):
        directory.chmod(mode)
        os.chown(directory, owner, owner)
    before, volume = old.stat(), f"--volume={tmp_path}:/var/lib/rabbitmq/mnesia"
    inside, command = buildah.create("warren", volume)
    with pytest.raises(AssertionError, match="user 10001 cannot write to /var/lib/rabbitmq/mnesia/warren.*drop-in"):
        output(*inside, *command)
    with buildah.running("warren:drop-in", volume, "--env=RABBITMQ_DEFAULT_USER=shop") as shell:
        assert "shop" in shell("rabbitmqctl list_users")
    assert "rabbit@broker holds RabbitMQ's data" in buildah.log
    assert ((tmp_path / "warren/CURRENT").stat().st_uid, tmp_path.stat().st_uid, old.stat()) == (999, owner, before)


@pytest.mark.parametrize("image", ["warren", "warren:drop-in"])
def test_image_starts_under_any_user(buildah: Buildah, image: str) -> None:
    with buildah.running(image, "--user=1000:1000", "--cap-drop=ALL") as shell:
        shell(PUBLISH)


def test_drop_in_takes_over_the_data_of_another_user(buildah: Buildah, tmp_path: Path) -> None:
    os.chown(tmp_path, 1000, 1000)
    volume = f"--volume={tmp_path}:/var/lib/rabbitmq"
    with buildah.running("warren", volume, "--user=1000") as shell:
        shell(PUBLISH)
    # Existing data counts for more than the variable.
    with buildah.running("warren:drop-in", volume, "--env=RABBITMQ_MNESIA_BASE=/var/lib/rabbitmq/other") as shell:
        assert "kept" in shell(PEEK)


def test_derived_image_keeps_its_files_and_relocated_data(buildah: Buildah, tmp_path: Path) -> None:
    dockerfile = """FROM warren:drop-in
        RUN cd /etc/rabbitmq && echo '[{rabbit, [{loopback_users, []}]}].' > advanced.config && echo 'MNESIA_BASE="/my data/mq"' > rabbitmq-env.conf
        RUN chown -R rabbitmq:rabbitmq /etc/rabbitmq /var/log/rabbitmq && chmod 600 /etc/rabbitmq/advanced.config
        RUN rabbitmq-plugins enable --offline rabbitmq_stream
        RUN echo 'exec /usr/local/bin/docker-entrypoint.sh rabbitmq-server' > /init.sh && chmod +x /init.sh
        CMD ["/init.sh"]"""
    buildah.derive("derived", dockerfile)
    with buildah.running("derived", f"--volume={tmp_path}:/my data") as shell:
        shell(f"{PUBLISH} && rabbitmq-diagnostics check_port_listener 5552")
        assert buildah.network.run_client(f"amqp://guest:guest@{REMOTE}").returncode == 0
    with buildah.running("warren:drop-in", f"--volume={tmp_path}:/data", "--env=RABBITMQ_MNESIA_DIR=/data/mq") as shell:
        assert "kept" in shell(PEEK)


def test_variables_or_rabbitmqs_plugins_open_the_listeners_for_mqtt_and_stomp(buildah: Buildah) -> None:
    login = ["--env=RABBITMQ_DEFAULT_USER=shop", "--env=RABBITMQ_DEFAULT_PASS=secret"]
    with buildah.running("warren", *login):
        sockets = output(*buildah.network.enter, "ss", "-tln")
        assert ":5672 " in sockets and not [port for port in DEFAULT_PORTS.values() if f":{port} " in sockets]
    variables = [f"--env=WARREN_{section.upper()}_LISTEN=0.0.0.0:{port}" for section, port in DEFAULT_PORTS.items()]
    buildah.derive("plugins", "FROM warren:drop-in\nRUN rabbitmq-plugins enable --offline rabbitmq_web_mqtt rabbitmq_web_stomp")
    for image, options in [("warren", variables), ("plugins", [])]:
        with buildah.running(image, *login, *options):
            buildah.network.log_in(REMOTE, DEFAULT_PORTS, "shop", "secret")


def test_image_has_the_tools_of_the_charts_job(buildah: Buildah) -> None:
    output(*buildah.create("warren")[0], "bash", "-c", "hash base64 curl openssl sed tr")


def test_unit_waits_for_its_address_and_writes_to_another_directory(buildah: Buildah) -> None:
    if not shutil.which("systemd-nspawn"):
        pytest.skip("systemd-nspawn is not installed")
    dockerfile = f"""FROM {BASE}
        RUN apt-get update && apt-get install -y --no-install-recommends systemd iproute2 && useradd --system warren && mkdir /etc/warren
        COPY --from=build /out/ /usr/bin/
        COPY --chmod=644 systemd/warren.service /etc/systemd/system/"""
    buildah.derive("machine", dockerfile)
    root = Path(buildah("mount", buildah("from", "--pull-never", "machine")))
    script = f"""
        install -d -o warren /srv/warren
        printf 'node.data_dir = "/srv/warren"\\ncluster.shards = 1\\namqp.listen = "{REMOTE}:5672"' > /etc/warren/warren.toml
        systemctl start warren || true
        until [ "$(systemctl show warren -P NRestarts)" -gt 6 ]; do [ "$(systemctl is-failed warren)" != failed ]; sleep 1; done
        journalctl -u warren | grep 'no network interface'
        ip address add {REMOTE}/32 dev lo
        warrenctl cluster await-ready
        {PUBLISH}
        systemctl reload warren
        systemctl restart warren
        {PEEK} | grep kept
        systemctl stop warren
        [ "$(systemctl show warren -P Result)" = success ]
        touch /passed"""
    (root / "test.sh").write_text(f"exec >/log 2>&1; trap 'journalctl -u warren' EXIT{script}")
    unit = "[Unit]\nSuccessAction=exit\nFailureAction=exit\n[Service]\nType=oneshot\nTimeoutStartSec=240\nExecStart=/bin/sh -ex /test.sh\n"
    (root / "etc/systemd/system/test.service").write_text(unit)
    options = ["--register=no", "--keep-unit", "--private-network", "--link-journal=no", "--machine=broker", "--boot"]
    result = subprocess.run(["timeout", "300", "systemd-nspawn", f"--directory={root}", *options, "systemd.unit=test.service"], input="", capture_output=True, text=True)
    assert (root / "log").exists(), result.stdout + result.stderr
    assert (root / "passed").exists(), (root / "log").read_text()
