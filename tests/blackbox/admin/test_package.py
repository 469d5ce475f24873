"""The packages: built, installed with apt, run, upgraded and removed.

All of it happens on a throwaway copy of a system: an overlay in the test's folder, with mounts and a loopback network of its
own. `WARREN_DEBIAN` names the system's folder, which `cargo xtask test` fills with a minimal Debian; without it this machine is
copied.

systemd does not run there. The tests run the unit's command line as the unit's user, and a stand-in notes what the package's
scripts ask of systemd. The steps for the archive and for a cluster's node are read from `crates/docs/start/install.md`.
"""

import io
import json
import os
import re
import subprocess
import tarfile
from pathlib import Path

import pytest

from programs import WARREN, XTASK
from targets import REPOSITORY

# The first test waits for both versions to be compressed, beside other tests' load.
pytestmark = [pytest.mark.suite("packages"), pytest.mark.timeout(480)]

DEBIAN = Path(os.environ.get("WARREN_DEBIAN", "/")).resolve()
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"}
# Without lists of packages apt is quick, and fetches nothing.
APT = "apt-get -y -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts=/dev/null"
COPY = """
mount -t tmpfs tmpfs "$1"; cd "$1"; mkdir upper work root
mount -t overlay overlay -o lowerdir="$3",upperdir=upper,workdir=work root
mount -t tmpfs tmpfs root/run; mount -t tmpfs tmpfs root/dev; mount -t proc proc root/proc
for device in null urandom; do touch root/dev/$device; mount --bind /dev/$device root/dev/$device; done
cp -r "$2" root/run/dist
ip link set lo up
exec chroot root sh -c 'echo ready; read end'
"""
STAND_IN = """
rm -rf /var/lib/man-db/auto-update /usr/sbin/policy-rc.d /usr/bin/systemctl /etc/warren /var/lib/warren
mkdir -p /run/systemd/system
printf '#!/bin/sh\\necho "$@" >> /run/asked\\n' > /usr/bin/systemctl; chmod +x /usr/bin/systemctl
dpkg --purge warren; if id warren; then userdel warren; fi
"""
# A minimal Debian has no sudo, and the tests are root already.
SUDO = 'sudo() { if [ "$1" = -u ]; then user=$2; shift 2; runuser -u "$user" -- "$@"; else "$@"; fi; }'


def manual(words):
    """The commands of the manual's one block that has these words."""
    blocks = re.findall(r"^```sh\n(.*?)^```", (REPOSITORY / "crates/docs/start/install.md").read_text(), re.M | re.S)
    [block] = [block for block in blocks if words in block]
    return block


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    """A folder with the packages of versions 1 and 2."""
    out = tmp_path_factory.mktemp("dist")
    for version in "12":
        subprocess.run([XTASK, "package", "--binaries", WARREN.parent, "--out", out, "--version", version], check=True, umask=0o077)
    return out


class Machine:
    """Runs commands on the copy that a process holds."""

    def __init__(self, holder):
        self.shell = ["nsenter", f"--target={holder.pid}", "--mount", "--net", "--root", "--wd", "sh", "-ec"]
        self.nodes = []

    def run(self, script):
        result = subprocess.run([*self.shell, script], env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=150)
        assert result.returncode == 0, result
        return result.stdout.strip()

    def apt(self, words):
        """Runs apt-get; the verbs that systemd was given for the unit meanwhile."""
        self.run(f": > /run/asked; {APT} {words}")
        return re.findall(r"(\S+) warren.service", self.run("cat /run/asked"))

    def follow(self, commands, folder):
        """Types commands of the manual in a folder, and does systemd's part."""
        for line in commands.splitlines():
            if line == "sudo systemctl enable --now warren":
                self.start()
            else:
                self.run(f"{SUDO}; cd {folder}; {line}")

    def start(self, command=None):
        """Starts a node as the unit says."""
        unit = dict(re.findall(r"^(\w+)=(.*)$", self.run("cat /usr/lib/systemd/system/warren.service"), re.M))
        for folder, kind in (("/var/lib", "StateDirectory"), ("/var/log", "LogsDirectory")):
            self.run(f"install -d -o {unit['User']} -g {unit['Group']} -m {unit[kind + 'Mode']} {folder}/{unit[kind]}")
        user = f"setpriv --reuid {unit['User']} --regid {unit['Group']} --clear-groups"
        script = f"umask {unit['UMask']}; cd {unit['WorkingDirectory']}; exec {user} {command or unit['ExecStart']}"
        self.nodes.append(subprocess.Popen([*self.shell, script], env=ENVIRONMENT, stdin=subprocess.DEVNULL))

    def stop(self):
        self.nodes[-1].terminate()
        assert self.nodes[-1].wait(60) == 0

    def publish(self):
        self.run("warrenctl queue declare orders --type quorum; warrenctl message publish --key orders --payload kept --property delivery_mode=2")

    def payloads(self, host="127.0.0.1"):
        got = self.run(f"export WARREN_URL=http://{host}:15672; warrenctl cluster await-ready >&2; warrenctl message get orders --output json")
        return [message["payload"] for message in json.loads(got)]


@pytest.fixture
def bare(tmp_path, dist):
    """A copy of the system, without Warren."""
    unshare = ["unshare", "--mount", "--net"]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode:
        pytest.skip("a copy of the machine takes root's right to mount")
    command = [*unshare, "sh", "-ec", COPY, "sh", tmp_path, dist, DEBIAN]
    with subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        machine = Machine(holder)
        try:
            machine.run(STAND_IN)
            yield machine
        finally:
            for node in machine.nodes:
                node.kill()
                node.wait()


@pytest.fixture
def machine(bare):
    """A copy of the system with version 1 installed."""
    assert bare.apt("install /run/dist/warren_1_*.deb") == [], "nothing starts before it is configured"
    assert bare.run("stat -c '%U %a' /var/lib/warren") == "warren 700"
    return bare


def test_both_packages_hold_the_same(dist):
    def files(tar):
        assert {(m.uid, m.gid, m.mode) for m in tar} == {(0, 0, 0o644), (0, 0, 0o755)}
        return {m.name: (m.mode, hash(tar.extractfile(m).read())) for m in tar if m.isfile() and m.size}

    [deb], [archive] = dist.glob("warren_1_*.deb"), dist.glob("warren_1_*.tar.gz")
    with tarfile.open(archive) as one, tarfile.open(fileobj=io.BytesIO(subprocess.check_output(["dpkg-deb", "--fsys-tarfile", deb]))) as other:
        held = files(one)
        assert held == files(other)
    for name in ("man/man1/warren.1.gz", "man/man1/warrenctl.1.gz", "bash-completion/completions/warrenctl", "doc/warren/copyright"):
        assert f"./usr/share/{name}" in held
    assert {f"./usr/share/doc/warren/{name}" for name in ("changelog.md", "examples/python/rpc.py", "operate/upgrade.md")} <= held.keys()
    assert [name for name in held if "warren-backup.service" in name] == ["./usr/lib/systemd/system/warren-backup.service"]
    assert "libstdc++6" in subprocess.check_output(["dpkg-deb", "--field", deb, "Depends"], text=True)


def test_data_and_configuration_outlive_upgrade_and_removal(machine):
    machine.run("warrenctl config example | cmp - /etc/warren/warren.toml; echo '# mine' >> /etc/warren/warren.toml")
    machine.start()
    machine.run("warrenctl cluster await-ready")
    machine.publish()
    assert machine.apt("install /run/dist/warren_2_*.deb") == ["try-restart"]
    assert "try-restart warren-backup.service" in machine.run("cat /run/asked")
    machine.stop()
    assert machine.run("find /var/lib/warren -printf '%u\\n' | sort -u") == "warren"
    assert machine.apt("remove warren") == ["stop"]
    assert "stop warren-backup.service" in machine.run("cat /run/asked")
    machine.run("test ! -e /usr/bin/warren")
    machine.apt("install /run/dist/warren_2_*.deb")
    assert machine.run("tail -1 /etc/warren/warren.toml") == "# mine"
    machine.start()
    assert machine.payloads() == ["kept"]
    machine.stop()
    machine.apt("purge warren")
    assert machine.run("test ! -e /etc/warren; ls /var/lib/warren")


def test_the_archive_is_unpacked_and_started_as_the_manual_says(bare):
    bare.run("cd /run; mkdir 1 2; mv dist/warren_1_*.tar.gz 1; mv dist/warren_2_*.tar.gz 2")
    steps = manual("tar -xzf")
    bare.follow(steps, "/run/1")
    bare.run("warrenctl cluster await-ready")
    bare.publish()
    assert bare.payloads() == ["kept"]
    bare.stop()
    assert bare.run("find /var/lib/warren -printf '%u\\n' | sort -u") == "warren"
    bare.run("echo '# mine' >> /etc/warren/warren.toml; rm /usr/bin/warren")
    bare.follow(steps.splitlines()[0] + " --exclude ./etc", "/run/2")
    assert bare.run("test -x /usr/bin/warren; tail -1 /etc/warren/warren.toml") == "# mine"


def test_three_nodes_form_a_cluster(machine):
    """The first is set up as the manual says. The others share its machine, so they need folders of their own."""
    machine.follow(manual("cluster new").replace("=10.0.0.", "=127.0.0."), "/run")
    for name in "bc":
        machine.run(f"cp -r /run/warren-cluster/{name} /etc/warren/; chown -R warren /etc/warren/{name}/certificates")
        machine.start(f"warren --config /etc/warren/{name}/warren.toml --data-dir {name}")
    machine.follow(manual("cp -r a/."), "/run/warren-cluster")
    nodes = json.loads(machine.run("warrenctl cluster status --output json"))["members"]
    assert sorted(node["name"] for node in nodes if node["up"]) == ["a", "b", "c"]
    machine.publish()
    assert machine.payloads("127.0.0.3") == ["kept"]
