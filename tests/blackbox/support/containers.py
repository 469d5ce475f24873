"""Runs the container image without a container runtime.

`Image` carries out a target of the Dockerfile on a root directory that borrows this machine's
libraries and tools in place of Debian's. Its containers run as the image's user, without
capabilities, on a read-only root, with their own host name and volumes. They share one private
network namespace that has only a loopback interface, and a name server in it. This needs root.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from programs import WARREN, WARRENCTL, run
from targets import REPOSITORY

CONTAINER_FILES = REPOSITORY / "cluster-config/container"
#: The programs of the base image that the Dockerfile, the compose file and this module use.
TOOLS = ["bash", "chgrp", "chmod", "chown", "cp", "env", "find", "grep", "groupadd", "head", "id", "install", "ln", "mkdir", "setpriv", "sh", "test", "useradd"]
PATH = "/usr/sbin:/usr/bin"
#: A client that connects to this address of the loopback interface counts as one on another host.
REMOTE = "192.0.2.1"
#: RabbitMQ's ports for MQTT and STOMP, by configuration section.
DEFAULT_PORTS = {"mqtt": 1883, "stomp": 61613, "web_mqtt": 15675, "web_stomp": 15674}


def in_build_context(path: str) -> bool:
    """Applies the .dockerignore rules: the last one that matches the path or a parent decides."""
    is_included = True
    for rule in (CONTAINER_FILES / "Dockerfile.dockerignore").read_text().splitlines():
        pattern = re.escape(rule.removeprefix("!"))
        pattern = pattern.replace(r"\*\*/", "(.+/)?").replace(r"\*", "[^/]*")
        if re.fullmatch(f"{pattern}(/.+)?", path):
            is_included = rule.startswith("!")
    return is_included


def instructions(target: str | None) -> list[str]:
    """Returns the instructions of a stage, after those of the stages that it is built on."""
    text = (CONTAINER_FILES / "Dockerfile").read_text().replace("\\\n", " ")
    stages: dict[str, list[str]] = {}
    for stage in text.split("\nFROM ")[1:]:
        header, *lines = stage.splitlines()
        base, name = header.split(" AS ")
        stages[name] = stages.get(base, []) + [line for line in lines if line and not line.startswith("#")]
    return stages[target or name]


def quote(*words: str | Path) -> str:
    return shlex.join(map(str, words))


class Network:
    """A network namespace with only a loopback interface and a name server."""

    def __init__(self, directory: Path) -> None:
        self.zone = directory / "zone.json"
        self.publish({})
        server = quote(sys.executable, Path(__file__).with_name("name_server.py"), self.zone)
        script = f"ip link set lo up; ip address add {REMOTE}/32 dev lo; echo up; exec {server}"
        self.process = subprocess.Popen(["unshare", "--net", "sh", "-ec", script], stdout=subprocess.PIPE)
        assert self.process.stdout and self.process.stdout.readline() == b"up\n"
        self.enter = ["nsenter", f"--net=/proc/{self.process.pid}/ns/net"]

    def publish(self, records: dict[str, str | list[str]]) -> None:
        partial = self.zone.with_suffix(".part")
        partial.write_text(json.dumps(records))
        partial.replace(self.zone)

    def status(self, address: str, path: str, port: int = 15672) -> int:
        """Returns the status of a GET without a login, or 0 if it fails."""
        script = 'exec 3<>"/dev/tcp/$0/$2"; printf "GET $1 HTTP/1.0\\r\\n\\r\\n" >&3; head -1 <&3'
        command = [*self.enter, "timeout", "5", "bash", "-ec", script, address, path, str(port)]
        words = subprocess.run(command, capture_output=True, timeout=30).stdout.split()
        return int(words[1]) if words else 0

    def run_client(self, url: str, code: str = "") -> subprocess.CompletedProcess[str]:
        """Runs Python code with pika's `channel` on a connection to `url`."""
        script = f"import pika; channel = pika.BlockingConnection(pika.URLParameters({url!r})).channel(); channel.confirm_delivery(); {code}"
        return subprocess.run([*self.enter, sys.executable, "-c", script], capture_output=True, text=True, timeout=60)

    def log_in(self, address: str, ports: dict[str, int], user: str, password: str) -> None:
        """Logs in over MQTT or STOMP on each port, whose key is the listener's configuration section."""
        script = f"""if True:
            from listener_clients import Client
            for section, port in {ports!r}.items():
                with Client(section, port, host={address!r}) as client:
                    client.log_in(section, {user!r}, {password!r})"""
        support = Path(__file__).parent
        run(*self.enter, sys.executable, "-c", script, environment={"PYTHONPATH": f"{support}:{support.parent}"})

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


class Image:
    """The root directory and the settings that a target of the Dockerfile produces, by default the last one."""

    def __init__(self, root: Path, target: str | None = None) -> None:
        self.root = root
        self.user, self.directory = "0:0", "/"
        self.environment = {"PATH": PATH}
        self.entrypoint: list[str] = []
        self.arguments: list[str] = []
        self.health_check: list[str] = []
        self._create_base()
        for line in instructions(target):
            self._apply(*line.split(" ", 1))

    def _create_base(self) -> None:
        for directory in ["", "base", "dev", "etc", "proc", "usr", "usr/bin", "usr/local", "usr/local/bin", "var", "var/lib"]:
            (self.root / directory).mkdir(exist_ok=True)
            (self.root / directory).chmod(0o755)
        for name in ["lib", "lib64"]:
            (self.root / "usr" / name).symlink_to(f"/base/{name}")
            (self.root / name).symlink_to(f"usr/{name}")
        for tool in TOOLS:
            program = Path(shutil.which(tool, path=PATH) or tool).resolve()
            (self.root / "usr/bin" / tool).symlink_to("/base" / program.relative_to("/usr"))
        for name, text in [
            ("passwd", "root:x:0:0::/root:/bin/sh\n"),
            ("group", "root:x:0:\n"),
            ("nsswitch.conf", "hosts: dns\n"),
            ("resolv.conf", "nameserver 127.0.0.1\n"),
        ]:
            (self.root / "etc" / name).write_text(text)
            (self.root / "etc" / name).chmod(0o644)

    def _apply(self, instruction: str, rest: str) -> None:
        match instruction:
            case "RUN":
                # This machine's libraries stand in for the packages.
                steps = " && ".join(step for step in rest.split("&&") if "apt" not in step)
                subprocess.run(self.command(["sh", "-ec", steps]), check=True, timeout=60)
            case "COPY":
                self._copy(rest.split())
            case "ENV":
                self.environment.update(word.split("=", 1) for word in shlex.split(rest))
            case "USER":
                self.user = rest
            case "WORKDIR":
                self.directory = rest
            case "ENTRYPOINT":
                self.entrypoint = json.loads(rest)
            case "CMD":
                self.arguments = json.loads(rest)
            case "HEALTHCHECK":
                self.health_check = json.loads(rest.split(" CMD ", 1)[1])
            case _:
                assert instruction in ("VOLUME", "EXPOSE", "STOPSIGNAL"), instruction

    def _copy(self, words: list[str]) -> None:
        options = dict(word.split("=") for word in words if word.startswith("--"))
        *sources, target = (word for word in words if not word.startswith("--"))
        for source in sources:
            if "--from" in options:
                file = {"/out/warren": WARREN, "/out/warrenctl": WARRENCTL}[source]
            else:
                assert in_build_context(source), source
                file = REPOSITORY / source
            copy = Path(shutil.copy(file, self.root / target.lstrip("/")))
            # Without --chmod, the mode depends on the umask of the checkout, so assume the worst.
            copy.chmod(0o755 if "--from" in options else int(options.get("--chmod", "600"), 8))

    def remove_programs(self) -> None:
        """Frees the space of the large files, because pytest keeps its temporary directories."""
        for program in ("warren", "warrenctl"):
            (self.root / "usr/bin" / program).unlink()

    def create_volume(self, volume: Path, target: str) -> Path:
        """Creates a named volume, which takes its owner and mode from the image's directory."""
        if not volume.exists():
            model = (self.root / target.lstrip("/")).stat()
            volume.mkdir()
            volume.chmod(model.st_mode)
            os.chown(volume, model.st_uid, model.st_gid)
        return volume

    def command(
        self,
        arguments: list[str],
        hostname: str = "build",
        mounts: list[tuple[Path, str, str]] | None = None,
        environment: dict[str, str] | None = None,
    ) -> list[str]:
        """Returns a command that runs in the image. A mount is a source, a target and `ro` or `rw`."""
        root = [(self.root, "/", "rw" if self.user == "0:0" else "ro"), (Path("/usr"), "/base", "ro")]
        steps = [quote("mount", "-o", f"bind,{mode}", source, self.root / target.lstrip("/")) for source, target, mode in root + (mounts or [])]
        steps += [quote("mount", "--rbind", f"/{name}", self.root / name) for name in ("dev", "proc")]
        user, group = self.user.split(":")
        drop = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups"]
        drop += [] if user == "0" else ["--no-new-privs", "--bounding-set=-all"]
        variables = [f"{name}={value}" for name, value in (self.environment | (environment or {})).items()]
        inside = ["/usr/bin/env", "-i", "-C", self.directory, *variables, *drop, *arguments]
        steps += [quote("hostname", hostname), quote("exec", "chroot", self.root, *inside)]
        return ["unshare", "--mount", "--uts", "sh", "-ec", "\n".join(steps)]


class Container:
    """A container of the image, which can be started repeatedly on the same volumes."""

    def __init__(
        self,
        image: Image,
        network: Network,
        hostname: str,
        mounts: list[tuple[Path, str, str]],
        environment: dict[str, str],
    ) -> None:
        self.image, self.network = image, network
        self.hostname, self.mounts, self.environment = hostname, mounts, environment
        self.log_file = network.zone.with_name(f"{hostname}.log")
        self.process: subprocess.Popen[bytes] | None = None

    def _command(self, arguments: list[str]) -> list[str]:
        command = self.image.command(arguments, self.hostname, self.mounts, self.environment)
        return self.network.enter + command

    def start(self, *arguments: str) -> None:
        """Starts the container. `arguments` are a compose service's `command`."""
        command = self._command(self.image.entrypoint + (list(arguments) or self.image.arguments))
        with self.log_file.open("wb") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def execute(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs another command with the container's user, volumes and environment."""
        command = self._command(list(arguments))
        return subprocess.run(command, input="", capture_output=True, text=True, timeout=60)

    def stop(self) -> int:
        """Sends the stop signal and returns the exit status."""
        assert self.process
        self.process.terminate()
        return self.process.wait(60)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait(30)

    @property
    def log(self) -> str:
        """The output since the last start. Raises an error if the container has exited."""
        text = self.log_file.read_text(errors="replace")
        if self.process is None or self.process.poll() is not None:
            raise RuntimeError(f"{self.hostname} has exited:\n{text}")
        return text
