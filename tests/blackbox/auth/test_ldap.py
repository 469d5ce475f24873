"""The LDAP backend, against OpenLDAP."""

import contextlib
import os
import socket
import ssl
import subprocess
import threading
from pathlib import Path

import pika
import pytest
from amqp10_client import Client
from identity import explain, is_permitted, last_details, logs_in, node_from_file, node_with, server_certificate, with_token, written_by
from launcher import as_toml
from ports import free_ports
from programs import warrenctl
from targets import HOST, ApiError, eventually

pytestmark = pytest.mark.suite("providers")

PEOPLE, GROUPS = "ou=people,dc=example", "ou=groups,dc=example"
USERS = {"ann": "ann", "Bob": "Bob", "guest": "guest", "o,dd*(x)": r"o\,dd*(x)", "many": "many"}
MEMBERS = {
    "admins": [f"uid=ann,{PEOPLE}"],
    "shop-users": [f"uid=Bob,{PEOPLE}"],
    "team": [f"uid=Bob,{PEOPLE}", rf"uid=o\,dd*(x),{PEOPLE}", f"cn=readers,{GROUPS}"],
    "readers": [f"cn=team,{GROUPS}", f"cn=g599,{GROUPS}"],
    **{f"g{n}": [f"uid=many,{PEOPLE}"] for n in range(600)},
    **{f"V{n}-Users": [f"uid=many,{PEOPLE}"] for n in range(501)},
}
SCOPES = {
    f"CN=Admins, {GROUPS}": ["tag:administrator", "configure:*/*", "write:*/*/*", "read:*/*/*"],
    f"cn=readers,{GROUPS}": ["tag:management", "read:%2F/*", "configure:%2F/{username}.*"],
    f"cn=${{vhost}}-users,{GROUPS}": ["write:{vhost}/*"],
    f"cn=missing,{GROUPS}": ["tag:monitoring"],
}
RIGHTS = {"group_lookup_base": GROUPS, "nested_group_depth": 5, "groups": SCOPES}
BY_PATTERN = {"user_dn_pattern": f"uid=${{username}},{PEOPLE}"}
BY_SEARCH = {"dn_lookup_base": PEOPLE, "dn_lookup_attribute": "uid", "bind_dn": "cn=service,dc=example", "bind_password": "service-secret"}
STARTTLS = {"use_starttls": True}
PATIENT = {"auth.timeout_ms": "60s"}


class Slapd:
    """OpenLDAP on loopback. Like Active Directory, it reports success for a bind with an empty password, and also with an empty name."""

    def __init__(self, directory):
        packages = Path(os.environ["WARREN_PACKAGES"])
        self.directory, self.program = directory, packages / "slapd/usr/sbin/slapd"
        libraries = [path for name in ("slapd", "libltdl7", "libwrap0") for path in (packages / name).glob("usr/lib/*-linux-gnu")]
        self.environment = {"LD_LIBRARY_PATH": ":".join(map(str, libraries))}
        self.ports = free_ports(2)
        self.ldap, self.ldaps = f"ldap://{HOST}:{self.ports[0]}", f"ldaps://{HOST}:{self.ports[1]}"
        server_certificate(directory)
        (directory / "db").mkdir()
        schemas = "".join(f"include {packages}/slapd/etc/ldap/schema/{name}.schema\n" for name in ("core", "cosine", "inetorgperson"))
        (directory / "slapd.conf").write_text(
            f"{schemas}modulepath {packages}/slapd/usr/lib/ldap\nmoduleload back_mdb.so\nallow bind_anon_dn bind_anon_cred\n"
            "TLSCertificateFile certificates/provider.pem\nTLSCertificateKeyFile certificates/provider.key\n"
            "database mdb\nsuffix dc=example\ndirectory db\nrootdn cn=service,dc=example\nrootpw service-secret\nindex objectClass,member eq\n"
        )
        entries = ["dn: dc=example\nobjectClass: domain\n", f"dn: {PEOPLE}\nobjectClass: organizationalUnit\n", f"dn: {GROUPS}\nobjectClass: organizationalUnit\n"]
        entries += [f"dn: uid={rdn},{PEOPLE}\nobjectClass: inetOrgPerson\ncn: c\nsn: s\nuserPassword: ldap-secret\n" for rdn in USERS.values()]
        entries += [f"dn: cn={name},{GROUPS}\nobjectClass: groupOfNames\n" + "".join(f"member: {dn}\n" for dn in dns) for name, dns in MEMBERS.items()]
        subprocess.run([self.program, "-T", "add", "-q", "-f", "slapd.conf"], input="\n".join(entries).encode(), cwd=directory, env=self.environment, check=True)

    def start(self):
        with (self.directory / "slapd.log").open("ab") as log:
            command = [self.program, "-f", "slapd.conf", "-h", f"{self.ldap} {self.ldaps}", "-d", "stats"]
            self.process = subprocess.Popen(command, cwd=self.directory, env=self.environment, stderr=log)
        eventually(lambda: socket.create_connection((HOST, self.ports[0])).close() or True, 30, "slapd listens")

    def stop(self):
        self.process.kill()
        self.process.wait(30)

    def modify(self, change):
        """Applies LDIF while the server is stopped."""
        subprocess.run([self.program, "-T", "modify", "-f", "slapd.conf"], input=change.encode(), cwd=self.directory, env=self.environment, check=True)

    def count(self, text):
        return (self.directory / "slapd.log").read_text().count(text)


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    server = Slapd(tmp_path_factory.mktemp("slapd"))
    server.start()
    yield server
    server.stop()


def ldap_node(directory, servers, settings, config=None):
    """Returns a node that has `settings` in the section auth.ldap."""
    return node_with(directory, {"auth.backends": ["internal", "ldap"], "auth.ldap": {"servers": servers, **settings}, **(config or {})})


@pytest.fixture(scope="module", params=["pattern over StartTLS", "search over LDAPS"])
def node(request, slapd, tmp_path_factory):
    server, settings = (slapd.ldap, BY_PATTERN | STARTTLS) if "pattern" in request.param else (slapd.ldaps, BY_SEARCH)
    with ldap_node(tmp_path_factory.mktemp("ldap"), [server], {"ca": slapd.directory / "certificates/ca.pem"} | settings | RIGHTS, PATIENT) as node:
        yield node


def test_groups_become_tags_and_permissions(node):
    assert node.api("ann", "ldap-secret").get("whoami") == {"name": "ann", "tags": ["administrator"], "is_internal_user": False}
    bob = explain(node, user="BOB", password="ldap-secret")["user"]
    assert (bob["name"], bob["tags"], sorted(bob["permissions"])) == ("Bob", ["management"], ["configure:%2F/Bob.*", "read:%2F/*", "write:shop/*"])
    with node.connect("bob", "ldap-secret") as connection:
        assert [is_permitted(connection, lambda channel: channel.queue_declare(name)) for name in ("Bob.q", "ann.q")] == [True, False]


def test_groups_apply_to_amqp10_clients(node):
    with Client((HOST, node.amqp), "bob", "ldap-secret") as client:
        management = client.session().management()
        assert [management.request("PUT", f"/queues/{name}", {})[0] for name in ("Bob.amqp10", "ann.amqp10")] == [201, 403]


def test_group_names_a_virtual_host_in_any_letter_case(node):
    for vhost in ("Shop", "shops"):
        node.api().put("vhosts", vhost)
    assert explain(node, user="bob", password="ldap-secret")["user"]["vhosts"] == ["/", "Shop"]


def test_user_may_be_in_more_groups_than_one_search_returns(node):
    many = explain(node, user="many", password="ldap-secret")["user"]
    assert many["tags"] == ["management"]
    assert {scope for scope in many["permissions"] if scope.startswith("write")} == {f"write:V{n}/*" for n in range(501)}


def test_many_groups_without_nesting_are_narrowed_to_those_with_scopes(tmp_path, slapd):
    rights = {"group_lookup_base": GROUPS, "groups": {group.replace("cn=missing", "cn=G598"): scopes for group, scopes in SCOPES.items()}}
    with ldap_node(tmp_path, [slapd.ldap], BY_PATTERN | rights, PATIENT) as node:
        report = explain(node, user="many", password="ldap-secret")
        assert (report["user"]["tags"], len(report["user"]["permissions"])) == (["monitoring"], 501)
        assert "member of 452 more groups" in last_details(report)


def test_empty_bind_name_is_refused(tmp_path, slapd):
    with ldap_node(tmp_path, [slapd.ldap], BY_PATTERN | {"user_bind_pattern": "${ad_user}", "groups": {"*": ["read:*/*"]}}) as node:
        for name in ("corp\\", "corp\\ ", " ", "corp\\\0"):
            assert explain(node, user=name, password="wrong").get("user") is None, repr(name)
        assert logs_in(node, f"corp\\uid=ann,{PEOPLE}", "ldap-secret")


def test_converted_configuration_looks_users_up_anonymously(tmp_path, slapd):
    (tmp_path / "rabbitmq.conf").write_text(
        f"auth_backends.1 = internal\nauth_backends.2 = ldap\nauth_ldap.servers.1 = {HOST}\nauth_ldap.port = {slapd.ports[0]}\n"
        f"auth_ldap.dn_lookup_base = {PEOPLE}\nauth_ldap.dn_lookup_attribute = uid\nauth_ldap.dn_lookup_bind = anon\n"
        f"auth_ldap.other_bind = anon\nauth_ldap.group_lookup_base = {GROUPS}\n"
    )
    converted = warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=tmp_path).stdout
    with node_from_file(tmp_path, converted + "[auth.ldap.groups]\n" + as_toml({f'"{group}"': scopes for group, scopes in SCOPES.items()})) as node:
        anonymous_binds = slapd.count('BIND dn="" method')
        assert logs_in(node, "ann", "ldap-secret") and not logs_in(node, "ann", "wrong-secret")
        assert slapd.count('BIND dn="" method') == anonymous_binds + 3
        assert explain(node, user="ann")["user"]["tags"] == ["administrator"]


def test_directory_user_does_not_inherit_from_internal_user(node):
    guest = explain(node, user="guest", password="ldap-secret")["user"]
    assert (guest["tags"], guest["vhosts"]) == ([], [])
    assert logs_in(node, "guest", "guest") and not logs_in(node, "guest", "ldap-secret")


def test_wrong_and_empty_passwords_are_refused(node):
    assert logs_in(node, "ann", "ldap-secret")
    assert not logs_in(node, "ann", "wrong-secret") and not logs_in(node, "ann", "")
    assert "result code 49" in written_by(node) and "-secret" not in written_by(node)


def test_ui_sessions_of_all_spellings_share_one_limit(node):
    tickets = [node.api("ann" + " " * spaces, "ldap-secret").post("session")["token"] for spaces in range(65)]
    assert [with_token(node.http, ticket, "whoami").status_code for ticket in tickets[:2]] == [401, 200]


def test_special_characters_in_names_are_literal(node):
    assert node.api("o,dd*(x)", "ldap-secret").get("whoami")["name"] == "o,dd*(x)"
    for name in ("an*", "ann)(uid=*", r"\61nn", f"ann,{PEOPLE}"):
        assert [entry["result"] for entry in explain(node, user=name, password="ldap-secret")["backends"]] == ["refused"] * 2


def test_logins_are_cached_and_connections_reused(node, slapd):
    assert logs_in(node, "ann", "ldap-secret")
    binds, connections = slapd.count("method=128"), slapd.count("ACCEPT from")
    assert all(node.api("ann", "ldap-secret").get("whoami") for _ in range(20))
    assert slapd.count("method=128") <= binds + 3
    assert all(logs_in(node, name, "ldap-secret") for name in ("aNn", "anN", "aNN"))
    assert slapd.count("ACCEPT from") == connections


@pytest.mark.parametrize("scheme", ["ldap", "ldaps"])
def test_untrusted_certificate_is_refused_before_any_bind(tmp_path, slapd, scheme):
    binds = slapd.count("method=128")
    with ldap_node(tmp_path, [getattr(slapd, scheme)], BY_PATTERN | STARTTLS | RIGHTS) as node:
        assert not logs_in(node, "ann", "ldap-secret")
        assert "invalid peer certificate" in node.log and slapd.count("method=128") == binds


def test_login_fails_over_and_recovers(tmp_path, slapd):
    with socket.create_server((HOST, 0)) as silent, socket.create_server((HOST, 0)) as malformed:

        def respond():
            with contextlib.suppress(OSError):
                while True:
                    with malformed.accept()[0] as peer:
                        peer.recv(1000)
                        peer.sendall(b"\x30\x00")

        threading.Thread(target=respond, daemon=True).start()
        servers = [f"ldap://{HOST}:{server.getsockname()[1]}" for server in (silent, malformed)] + [slapd.ldap]
        with ldap_node(tmp_path, servers, BY_PATTERN | RIGHTS, {"auth.cache_s": 0, "auth.timeout_ms": 2000}) as node, node.connect("ann", "ldap-secret") as connection:
            assert "no response within 2000 ms" in node.log and "not valid LDAP" in node.log
            slapd.stop()
            try:
                assert not logs_in(node, "ann", "ldap-secret") and logs_in(node, "guest", "guest")
                assert "authentication backend is unavailable" in node.log
                assert is_permitted(connection, lambda channel: channel.queue_declare("still"))
            finally:
                slapd.start()
            assert logs_in(node, "ann", "ldap-secret")


def test_converted_configuration_takes_permissions_from_internal_users(tmp_path, slapd):
    (tmp_path / "rabbitmq.conf").write_text(
        f"auth_backends.1.authn = ldap\nauth_backends.1.authz = internal\nauth_backends.2 = internal\nauth_ldap.servers.1 = {HOST}\n"
        f"auth_ldap.port = {slapd.ports[0]}\nauth_ldap.user_dn_pattern = uid=${{username}},{PEOPLE}\nauth_ldap.queries.tags = '''\n[]\n'''\n"
    )
    converted = warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=tmp_path)
    assert "map groups to scopes" in converted.stderr
    with node_from_file(tmp_path, converted.stdout) as node:
        node.api().put("users", "Bob", body={"password_hash": "", "tags": "monitoring"})
        assert node.api("bob", "ldap-secret").get("whoami")["tags"] == ["monitoring"]
        assert "internal has no permissions for them" in str(explain(node, user="ann", password="ldap-secret"))
        node.api().put("users", "ANN", body={"password_hash": "", "tags": "policymaker"})
        assert node.api("ANN", "ldap-secret").get("whoami")["tags"] == ["policymaker"]


def test_certificate_login_looks_user_up(tmp_path, slapd):
    server_certificate(tmp_path)
    warrenctl(None, "cert", "generate", "--client", "ann", "--folder", "certificates", cwd=tmp_path)
    (port,) = free_ports(1)
    files = {"certificate": "certificates/provider.pem", "key": "certificates/provider.key", "ca": "certificates/ca.pem"}
    tls = {"amqp.tls_listen": f"{HOST}:{port}", "client_tls": {"login_from": "common_name", **files}}
    context = ssl.create_default_context(cafile=tmp_path / "certificates/ca.pem")
    context.load_cert_chain(tmp_path / "certificates/ann.pem", tmp_path / "certificates/ann.key")
    parameters = pika.ConnectionParameters(HOST, port, credentials=pika.credentials.ExternalCredentials(), ssl_options=pika.SSLOptions(context, HOST))
    with ldap_node(tmp_path, [slapd.ldap], BY_SEARCH | {"certificate_logins": True} | RIGHTS, tls) as node, pika.BlockingConnection(parameters) as connection:
        assert is_permitted(connection, lambda channel: channel.queue_declare("q"))
        assert "0 entries" in last_details(explain(node, user="nobody"))


LINK_RIGHTS = {"group_lookup_base": GROUPS, "groups": {"*": ["tag:policymaker", "configure:*/*", "write:*/*"], f"cn=team,{GROUPS}": ["read:*/*"]}}
BOB_LEAVES_TEAM = f"dn: cn=team,{GROUPS}\nchangetype: modify\ndelete: member\nmember: uid=Bob,{PEOPLE}\n"


@pytest.fixture
def own_slapd(tmp_path_factory):
    server = Slapd(tmp_path_factory.mktemp("own-slapd"))
    server.start()
    yield server
    server.stop()


def set_shovel_as_bob(node):
    shovel = {"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"}
    node.api("Bob", "ldap-secret").put("parameters", "shovel", "/", "s", body={"value": shovel})


def await_pause_for_queue(node):
    eventually(lambda: (shovel := node.api().get("shovels")[0])["state"] == "paused" and "queue 'a'" in shovel["reason"], 30)


def test_link_follows_the_groups_of_its_author(tmp_path, own_slapd):
    with ldap_node(tmp_path, [own_slapd.ldap], BY_SEARCH | LINK_RIGHTS, {"auth.cache_s": 0}) as node:
        set_shovel_as_bob(node)
        eventually(lambda: node.api().get("shovels")[0]["state"] == "running", 30)
        own_slapd.stop()
        eventually(lambda: "LDAP server failed" in node.log, 30)
        assert node.api().get("shovels")[0]["state"] == "running"
        own_slapd.modify(BOB_LEAVES_TEAM)
        own_slapd.start()
        await_pause_for_queue(node)


@pytest.mark.parametrize("is_down", [True, False], ids=["directory is down", "directory has changed"])
def test_link_does_not_keep_the_groups_of_a_cached_login(tmp_path, own_slapd, is_down):
    with ldap_node(tmp_path, [own_slapd.ldap], BY_SEARCH | LINK_RIGHTS, PATIENT | {"auth.cache_s": 600}) as node:
        node.api("Bob", "ldap-secret").get("whoami")
        own_slapd.stop()
        own_slapd.modify(BOB_LEAVES_TEAM)
        if is_down:
            set_shovel_as_bob(node)
        own_slapd.start()
        if not is_down:
            set_shovel_as_bob(node)
        await_pause_for_queue(node)


def test_link_is_refused_during_an_outage_if_logins_search_as_the_user(tmp_path, own_slapd):
    with ldap_node(tmp_path, [own_slapd.ldap], BY_SEARCH | {"other_bind": "as_user"} | LINK_RIGHTS, PATIENT | {"auth.cache_s": 600}) as node:
        node.api("Bob", "ldap-secret").get("whoami")
        own_slapd.stop()
        with pytest.raises(ApiError, match="HTTP 503"):
            set_shovel_as_bob(node)
        assert node.api().get("shovels") == []
        own_slapd.start()
        set_shovel_as_bob(node)
        eventually(lambda: node.api().get("shovels")[0]["state"] == "running", 30)


def test_token_that_the_bind_name_escapes_is_not_logged(tmp_path, slapd):
    with ldap_node(tmp_path, [slapd.ldap], BY_PATTERN, PATIENT) as node:
        assert not logs_in(node, "Zm9vYmFy7Kq2pLw9ZrT4uVn8Yc3+DeF1gHiJkLmN0pQ=", "p")
        eventually(lambda: written_by(node).count("result code 49") >= 2, 30)
        assert "7Kq2pLw9" not in written_by(node) and "gHiJkLmN" not in written_by(node)
