"""The OAuth 2.0 backend: published keys, expiry and renewal, the HTTP API and `warrenctl`."""

import threading
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
import requests
from identity import FULL_ACCESS, STATIC_KEY, SigningKey, WebService, closed_with, explain, is_permitted, last_details, logs_in, node_from_file, node_with, self_signed_certificate, server_certificate, with_token, written_by
from launcher import Node
from mqtt_client import Client as MqttClient
from programs import WARREN, run, warrenctl
from targets import HOST, ApiError, eventually

KEY = SigningKey("k1", "ES256")
ADMINISTRATOR = f"{FULL_ACCESS} warren.tag:administrator"
OAUTH2 = {"auth.backends": ["internal", "oauth2"], "auth.oauth2.resource_server_id": "warren"}
#: The same keys as the start of a file, for tests of the line numbers in errors.
OAUTH2_FILE = '[auth]\nbackends = ["internal", "oauth2"]\n\n[auth.oauth2]\nresource_server_id = "warren"\n'


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("oauth2")
    (directory / "k1.pub").write_bytes(KEY.pem())
    with node_with(directory, OAUTH2 | STATIC_KEY) as node:
        yield node


def wait_for_events(connection):
    for _ in range(300):
        connection.process_data_events(0.1)


def test_connection_ends_when_token_expires_unless_renewed(node):
    expires = time.time() + 5
    with node.connect("", KEY.token(exp=expires)) as renewed:
        renewed.update_secret(KEY.token(), "renewal")
        connection = node.connect("", KEY.token(exp=expires + 0.5))
        with closed_with(320, "credential expired"):
            wait_for_events(connection)
        assert time.time() >= expires
        assert is_permitted(renewed, lambda channel: channel.basic_publish("", "q", b""))


def test_new_token_replaces_permissions_of_cached_routes_and_consumers(node):
    with node.connect("", KEY.token()) as connection:
        channel, cancelled = connection.channel(), []
        channel.basic_consume(channel.queue_declare("", exclusive=True).method.queue, print)
        channel.add_on_cancel_callback(cancelled.append)
        assert is_permitted(connection, lambda channel: channel.basic_publish("amq.fanout", "", b""))
        connection.update_secret(KEY.token("warren.configure:*/*"), "fewer rights")
        assert not is_permitted(connection, lambda channel: channel.basic_publish("amq.fanout", "", b""))
        with pytest.raises(pika.exceptions.ChannelClosedByBroker):
            connection.process_data_events()
        eventually(lambda: connection.process_data_events(0.1) or cancelled, 30, "the consumer is cancelled")


def test_token_reads_a_queue_that_a_wider_token_of_its_subject_has_bound(node):
    with node.connect("", KEY.token()) as deployment:
        channel = deployment.channel()
        channel.confirm_delivery()
        channel.queue_declare("deployed", durable=True)
        channel.queue_bind("deployed", "amq.topic", "deployed")
        channel.basic_publish("amq.topic", "deployed", b"m")
        with node.connect("", KEY.token("warren.read:*/deployed")) as service:
            assert service.channel().basic_get("deployed", auto_ack=True)[2] == b"m"
        channel.queue_delete("deployed")


@pytest.mark.parametrize(
    ("secret", "text"),
    [
        (lambda: KEY.token(sub="bob"), "New secret was refused"),
        (lambda: KEY.token(exp=1), "New secret was refused"),
        (SigningKey("k1", "ES256").token, "New secret was refused"),
        (lambda: "guest", "Secret update failed"),
        (lambda: KEY.token("warren.read:other/*"), "access to vhost '/' refused"),
    ],
)
def test_unsuitable_new_secret_closes_connection(node, secret, text):
    connection = node.connect("", KEY.token())
    with closed_with(530, text):
        connection.update_secret(secret(), "renewal")


def test_claim_with_a_dot_is_one_mqtt_level(tmp_path):
    (tmp_path / "k1.pub").write_bytes(KEY.pem())
    with Node(tmp_path, OAUTH2 | STATIC_KEY | {"mqtt.disconnect_on_unauthorized": False}, protocols=True) as node:
        for claim, own, foreign in ("site.north", "site.north", "site/north"), ("site", "site", "site.state"):
            scopes = "warren.configure:*/* warren.write:*/mqtt-* warren.read:*/mqtt-* warren.read:*/amq.topic/users.{sub}.state*"
            client = MqttClient(node.mqtt, "ignored", claim, password=KEY.token(scopes, sub=claim))
            assert client.subscribe(f"users/{own}/state", f"users/{foreign}/state") == [1, 0x87]
            client.disconnect()


def test_will_does_not_reach_a_forbidden_queue_that_is_bound_after_connect(tmp_path):
    (tmp_path / "k1.pub").write_bytes(KEY.pem())
    with Node(tmp_path, OAUTH2 | STATIC_KEY | {"authorization.queue_write_checks": True}, protocols=True) as node, node.connect() as connection:
        token, channel = KEY.token("warren.configure:*/* warren.write:*/amq.topic/* warren.write:*/open"), connection.channel()
        queues = ("closed", "open")
        clients = [MqttClient(node.mqtt, "ignored", queue, password=token, will={"topic": queue, "payload": b"will"}) for queue in queues]
        for queue, client in zip(queues, clients):
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, "amq.topic", queue)
            client.drop()
        eventually(lambda: channel.basic_get("open")[2] == b"will", 30, "the permitted will arrives")
        eventually(lambda: "dropped the will" in node.log or channel.queue_declare("closed", passive=True).method.message_count, 30, "the other will is handled")
        assert channel.basic_get("closed")[2] is None


def test_token_in_the_user_name_is_accepted_and_never_logged(node):
    valid, refused = KEY.token(padding="x" * 200), KEY.token(aud="other")
    assert logs_in(node, valid, valid)
    node.api().put("queues", "/", "logins", body={"durable": True})
    node.api().post("bindings", "/", "e", "amq.rabbitmq.event", "q", "logins", body={"routing_key": "user.authentication.failure"})
    names = [refused, refused[:70], f"Bearer {refused}", "9f86d081884c7d659a2feaa0c55ad015"]
    for name in names:
        assert not logs_in(node, name, name) and not logs_in(node, name, "p")
        with pytest.raises(ApiError, match="HTTP 401"):
            node.api(name, name).get("whoami")
    eventually(lambda: node.api().get("queues", "/", "logins")["messages"] >= 3 * len(names), 30)
    events = node.api().post("queues", "/", "logins", "get", body={"count": 99, "ackmode": "ack_requeue_false", "encoding": "auto"})
    node.api().delete("queues", "/", "logins")
    written = written_by(node) + str(events)
    assert "[redacted]" in written and not any(name[-30:] in written or name[:30] in written for name in [valid, *names])


def test_token_user_is_not_the_internal_user_of_the_same_name(node):
    api = node.api()
    api.put("users", "twin", body={"password": "p", "tags": "administrator"})
    api.put("permissions", "/", "twin", body={"configure": ".*", "write": ".*", "read": ".*"})
    token = KEY.token("warren.tag:management warren.read:%2F/none", sub="twin")
    internal = node.connect("twin", "p")
    (name,) = [client["name"] for client in api.get("connections") if client["user"] == "twin"]
    assert with_token(node.http, token, "connections").json() == []
    for method, path in [("DELETE", f"connections/{name}"), ("DELETE", "connections/username/twin"), ("GET", "users"), ("PUT", "queues/%2F/q")]:
        assert with_token(node.http, token, path, method, {}).status_code == 401, path
    assert with_token(node.http, KEY.token(ADMINISTRATOR, sub="twin"), "vhosts/new", "PUT", {}).status_code == 201
    assert api.get("vhosts", "new", "permissions") == []
    with node.connect("", token) as external:
        api.delete("users", "twin")
        with closed_with(320, "is deleted"):
            wait_for_events(internal)
        assert external.channel().is_open


def test_claim_in_pattern_is_literal(node):
    with node.connect("", KEY.token("warren.write:*/amq.{sub}", sub="*")) as connection:
        assert not is_permitted(connection, lambda channel: channel.basic_publish("amq.fanout", "", b""))


def test_http_api_publishes_and_gets_with_token(node):
    token = KEY.token(ADMINISTRATOR)
    assert with_token(node.http, token, "queues/%2F/web", "PUT", {}).status_code == 201
    message = {"properties": {"user_id": "ann"}, "routing_key": "web", "payload": "hi", "payload_encoding": "string"}
    assert with_token(node.http, token, "exchanges/%2F/amq.default/publish", "POST", message).json() == {"routed": True}
    got = node.api("anybody", token).post("queues", "/", "web", "get", body={"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"})
    assert got[0]["payload"] == "hi"
    assert with_token(node.http, token, "session", "POST").status_code == 401


def test_refusal_names_its_cause_but_not_the_token(node):
    token = KEY.token(aud="account")
    assert not logs_in(node, "", token)
    assert "audience (aud) is 'account'" in with_token(node.http, token, "whoami").json()["reason"]
    eventually(lambda: "audience (aud) is 'account'" in node.log, 30, "the cause is logged")
    assert not any(part in written_by(node) for part in token.split("."))


def test_warrenctl_logs_in_with_token_and_explains_one(node, tmp_path):
    token = KEY.token("openid warren.read:%2F/q-{sub}* warren.tag:monitoring")
    result = warrenctl(node, "auth", "explain", "--token-stdin", stdin=token + "\n", environment={"WARREN_TOKEN": KEY.token(ADMINISTRATOR)})
    for line in ["oauth2: accepted", "  ignored the scope 'openid': it does not start with 'warren.'", "user: ann", "tags: monitoring", "  read:%2F/q-ann*"]:
        assert line in result.stdout.splitlines()
    result = warrenctl(node, "auth", "explain", "--token-stdin", stdin=KEY.token(exp=1), status=65)
    assert "the token expired" in result.stdout
    result = warrenctl(node, "auth", "explain", "guest", "--password-stdin", stdin="wrong\n", status=65)
    assert "wrong password" in result.stdout
    result = warrenctl(node, "auth", "explain", "guest", "--token", token, status=77)
    assert "refused the token" in result.stderr and "Not administrator user" in result.stderr
    (tmp_path / "token").write_text(token)
    (tmp_path / "token").chmod(0o600)
    (tmp_path / "profiles.toml").write_text('[default]\ntoken_file = "token"\n')
    assert "refused the token" in warrenctl(node, "user", "list", "--profiles", tmp_path / "profiles.toml", status=77).stderr


def test_passwords_can_be_disabled_and_rights_taken_from_internal_users(tmp_path):
    (tmp_path / "k1.pub").write_bytes(KEY.pem())
    node = node_with(tmp_path, OAUTH2 | STATIC_KEY | {"auth.disable_basic_auth": True, "auth.permissions_from": {"oauth2": "internal"}})
    with node:
        with pytest.raises(ApiError, match="only tokens"):
            node.api().get("whoami")
        assert with_token(node.http, KEY.token(None, sub="guest"), "whoami").json()["tags"] == ["administrator"]
        assert not logs_in(node, "", KEY.token(ADMINISTRATOR))


class Provider(WebService):
    def __init__(self, tls=None):
        super().__init__(self.document, tls)
        self.keys, self.responsive = [KEY], threading.Event()
        self.responsive.set()

    def document(self, path, _):
        self.responsive.wait(60)
        unusable = [{"kty": "future", "kid": "x"}, {"kty": "oct", "kid": "shared", "k": "c2VjcmV0"}]
        return {"keys": unusable + [key.jwk() for key in self.keys]} if path == "/keys" else {"jwks_uri": f"{self.url}/keys"}


def test_keys_are_discovered_and_rotated(tmp_path):
    with Provider(server_certificate(tmp_path)) as provider:
        config = {"auth.key_refresh_s": 1, "auth.oauth2.issuer": provider.url, "auth.oauth2.ca": "certificates/ca.pem"}
        with node_with(tmp_path, OAUTH2 | config) as node:
            assert logs_in(node, "", KEY.token(iss=provider.url))
            for issuer in ("https://other.example", None):
                assert "issuer (iss)" in last_details(explain(node, token=KEY.token(iss=issuer)))
            assert "no signing key" in last_details(explain(node, token=KEY.token(header={"kid": "shared"})))
            provider.keys = [new := SigningKey("k2")]
            eventually(lambda: not logs_in(node, "", KEY.token(iss=provider.url)), 30, "the withdrawn key is refused")
            assert logs_in(node, "", new.token(iss=provider.url))
            provider.respond = lambda *_: (500, "")
            eventually(lambda: "failed to refresh the signing keys" in node.log, 30, "a refresh fails")
            assert logs_in(node, "", new.token(iss=provider.url))


def test_provider_with_untrusted_certificate_is_refused(tmp_path):
    with Provider(server_certificate(tmp_path)) as provider, node_with(tmp_path, OAUTH2 | {"auth.oauth2.jwks_uri": f"{provider.url}/keys"}) as node:
        assert not logs_in(node, "", KEY.token())
        assert "certificate" in last_details(explain(node, token=KEY.token())) and not provider.requests


def test_provider_may_redirect_and_have_a_self_signed_certificate(tmp_path):
    with Provider(self_signed_certificate(tmp_path)) as provider:
        provider.respond = lambda path, _: (301, "", ("Location", "keys")) if path == "/moved" else provider.document(path, _)
        with node_with(tmp_path, OAUTH2 | {"auth.oauth2.jwks_uri": f"{provider.url}/moved", "auth.oauth2.ca": "self-signed.pem"}) as node:
            assert logs_in(node, "", KEY.token())


@pytest.mark.parametrize(("is_converted", "attempts"), [(True, 1), (False, 2)])
def test_single_sign_on_works_for_client_registered_with_secret_in_form(tmp_path, is_converted, attempts):
    def respond(path, form):
        if path == "/token":
            return {"access_token": "issued"} if form.get("client_secret") == "s3cret" else (401, {"error": "invalid_client"})
        methods = ["client_secret_basic", "client_secret_post"]
        return {"jwks_uri": f"{provider.url}/keys", "token_endpoint": f"{provider.url}/token", "token_endpoint_auth_methods_supported": methods}

    with WebService(respond) as provider:
        configuration = OAUTH2_FILE + f'issuer = "{provider.url}"\n[auth.sso]\nclient_id = "ui"\nclient_secret = "s3cret"'
        if is_converted:
            (tmp_path / "rabbitmq.conf").write_text(
                f"auth_backends.1 = internal\nauth_backends.2 = oauth2\nauth_oauth2.resource_server_id = warren\nauth_oauth2.issuer = {provider.url}\n"
                "management.oauth_enabled = true\nmanagement.oauth_client_id = ui\nmanagement.oauth_client_secret = s3cret\n"
            )
            configuration = warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=tmp_path).stdout
        with node_from_file(tmp_path, configuration) as node:
            ui_url = f"http://{HOST}:{node.http}/"
            tokens = requests.post(f"{ui_url}api/auth/sso/token", json={"ui_url": ui_url, "code": "c", "verifier": "v"}, timeout=30).json()
            assert (tokens.get("access_token"), len(provider.asked("/token"))) == ("issued", attempts)
            assert provider.authorizations == ["Basic dWk6czNjcmV0"] * (attempts - 1)


def test_converted_configuration_accepts_discovered_issuers_and_both_entra_versions(tmp_path):
    v2, adfs = "https://login.microsoftonline.com/ours/v2.0", "http://example.com/adfs/services/trust"
    with Provider() as provider:
        provider.respond = lambda path, _: provider.document(path, _) | {"issuer": v2, "access_token_issuer": adfs}
        (tmp_path / "rabbitmq.conf").write_text(
            f"auth_backends.1 = internal\nauth_backends.2 = oauth2\nauth_oauth2.resource_server_id = warren\nauth_oauth2.issuer = {provider.url}\n"
            "auth_oauth2.discovery_endpoint_params.appid = warren\n"
        )
        converted = warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=tmp_path).stdout
        with node_from_file(tmp_path, converted) as node:
            for issuer in ("https://sts.windows.net/ours/", v2, adfs, provider.url):
                assert logs_in(node, "", KEY.token(iss=issuer)), issuer
            assert "accepted_issuers" in last_details(explain(node, token=KEY.token(iss="https://sts.windows.net/theirs/")))
    assert "(iss)" in converted and "(nbf)" in converted


def test_public_client_signs_on_whether_provider_requires_or_refuses_origin(tmp_path):
    issued, invalid = {"access_token": "issued"}, (400, {"error": "invalid_request"})
    # For each code, the responses with and without an origin, and the number of requests.
    cases = {
        "entra-single-page": (issued, invalid, 1),
        "entra-native": (invalid, issued, 2),
        "keycloak": ((403, {"error": "Invalid origin"}), issued, 2),
        "expired": ((403, {"error": "invalid_grant"}), issued, 1),
    }

    def respond(path, form):
        if path == "/token":
            return cases[form["code"]][provider.origins[-1] is None]
        return {"jwks_uri": f"{provider.url}/keys", "token_endpoint": f"{provider.url}/token"}

    with WebService(respond) as provider, node_with(tmp_path, OAUTH2 | {"auth.oauth2.issuer": provider.url, "auth.sso.client_id": "ui"}) as node:
        ui_url = f"http://{HOST}:{node.http}/"
        for code, (_, _, attempts) in cases.items():
            provider.requests.clear()
            response = requests.post(f"{ui_url}api/auth/sso/token", json={"ui_url": ui_url, "code": code, "verifier": "v"}, timeout=30)
            assert (response.ok, len(provider.asked("/token"))) == (code != "expired", attempts), code


def test_session_is_renewed_whether_provider_requires_or_refuses_scope(tmp_path):
    scopes, issued = "openid offline_access api://warren/ui", {"access_token": "issued"}
    # For each refresh token, the responses without and with a scope.
    cases = {
        "entra": ((400, {"error": "invalid_request", "error_codes": [90009]}), issued),
        "partly-granted": (issued, (400, {"error": "invalid_scope"})),
        "expired": ((400, {"error": "invalid_grant"}), issued),
    }

    def respond(path, form):
        if path == "/token":
            return cases[form["refresh_token"]][form.get("scope") == scopes]
        return {"jwks_uri": f"{provider.url}/keys", "token_endpoint": f"{provider.url}/token"}

    sso = {"auth.sso.client_id": "ui", "auth.sso.scopes": scopes}
    with WebService(respond) as provider, node_with(tmp_path, OAUTH2 | sso | {"auth.oauth2.issuer": provider.url}) as node:
        ui_url = f"http://{HOST}:{node.http}/"
        for token in cases:
            response = requests.post(f"{ui_url}api/auth/sso/token", json={"ui_url": ui_url, "refresh_token": token}, timeout=30)
            assert response.ok == (token != "expired"), token


@pytest.mark.parametrize(("setting", "expected"), [("", {"audience": "warren"}), ("management.oauth_authorization_endpoint_params.prompt = login", {"prompt": "login"})])
def test_converted_single_sign_on_sends_audience_unless_parameters_are_set(tmp_path, setting, expected):
    (tmp_path / "rabbitmq.conf").write_text(
        "auth_backends.1 = oauth2\nauth_oauth2.resource_server_id = warren\nauth_oauth2.issuer = https://login.example.com\n"
        f"management.oauth_enabled = true\nmanagement.oauth_client_id = ui\n{setting}\n"
    )
    converted = warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=tmp_path).stdout
    assert tomllib.loads(converted)["auth"]["sso"]["authorization_endpoint_params"] == expected


def test_unknown_key_ids_cause_few_fetches_and_delay_no_other_login(tmp_path):
    with Provider() as provider, node_with(tmp_path, OAUTH2 | {"auth.timeout_ms": "60s", "auth.oauth2.jwks_uri": f"{provider.url}/keys"}) as node:
        started = time.monotonic()
        assert logs_in(node, "", KEY.token())
        assert not any(logs_in(node, "", KEY.token(header={"kid": str(n), "jku": f"{provider.url}/other"})) for n in range(30))
        fetches = len(provider.requests)
        assert fetches <= 1 + (time.monotonic() - started) / 3 and not provider.asked("/other")
        provider.responsive.clear()
        new = SigningKey("k2", "EdDSA")
        provider.keys.append(new)
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(eventually, lambda: with_token(node.http, new.token(ADMINISTRATOR), "whoami").ok, 60, "the new key works")
            eventually(lambda: len(provider.requests) > fetches, 30, "a fetch hangs")
            assert logs_in(node, "", KEY.token()) and logs_in(node, "guest", "guest") and not waiting.done()
            provider.responsive.set()
            assert waiting.result()


@pytest.mark.parametrize(
    ("configuration", "expected"),
    [
        ('[auth]\nbackends = ["ldap"]', "the section [auth.ldap] is missing"),
        ('[auth.http]\nuser_path = "http://a/"', "has no effect unless auth.backends"),
        (OAUTH2_FILE, "set signing_keys, issuer or jwks_uri"),
        (OAUTH2_FILE + 'issuer = "http://login.example"', "warren.toml:6: auth.oauth2.issuer"),
        (OAUTH2_FILE + 'algorithms = ["none"]', "none is not one of"),
        (OAUTH2_FILE + 'signing_keys = { k = "warren.toml" }', "is not an RSA"),
        ('[auth]\nbackends = ["ldap"]\n[auth.ldap]\nservers = ["ldap://a"]\ngroups = { "*" = ["read:/"], "cn=a" = ["write"] }', "invalid scope 'write'"),
    ],
)
def test_invalid_configuration_is_refused(tmp_path, configuration, expected):
    (tmp_path / "warren.toml").write_text(configuration)
    for options in (["--check"], []):
        assert expected in run(WARREN, "--config", "warren.toml", *options, cwd=tmp_path, status=78).stderr
