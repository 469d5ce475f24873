"""Which tokens log in, and what they permit. Every case runs on Warren, and in the full tier on RabbitMQ too."""

import base64
import hmac
import json
import time

import pika
import pytest
from identity import FULL_ACCESS, SigningKey, is_permitted, node_from_file, with_token
from programs import warrenctl
from rabbitmq import own_rabbitmq
from targets import HOST

KEYS = {algorithm: SigningKey(algorithm.lower(), algorithm) for algorithm in ("RS256", "PS384", "ES256", "ES384", "EdDSA")}
KEY, STRANGER = KEYS["RS256"], SigningKey("rs256")
SETTINGS = """\
auth_backends.1 = internal
auth_backends.2 = rabbit_auth_backend_oauth2
auth_oauth2.resource_server_id = warren
auth_oauth2.additional_scopes_key = roles realm_access.roles
auth_oauth2.preferred_username_claims.1 = email
auth_oauth2.preferred_username_claims.2 = sub
auth_oauth2.scope_aliases.reader = warren.read:*/* warren.tag:monitoring
auth_oauth2.scope_aliases.1.alias = api://app.writer
auth_oauth2.scope_aliases.1.scope = warren.write:*/*
auth_oauth2.scope_aliases.2.alias = warren.write:*/amq.fanout
auth_oauth2.scope_aliases.2.scope = warren.read:*/orders
"""


@pytest.fixture(scope="module", params=["warren", pytest.param("rabbitmq", marks=pytest.mark.suite("rabbitmq"))])
def broker(request, tmp_path_factory):
    """The name, AMQP port and HTTP port of a broker. Warren runs on a conversion of RabbitMQ's configuration."""
    directory, settings = tmp_path_factory.mktemp("tokens"), SETTINGS
    for key in KEYS.values():
        (directory / f"{key.kid}.pem").write_bytes(key.pem())
        settings += f"auth_oauth2.signing_keys.{key.kid} = {directory}/{key.kid}.pem\n"
    if request.param == "rabbitmq":
        with own_rabbitmq("4.2.5", directory, plugins="[rabbitmq_management,rabbitmq_auth_backend_oauth2].", settings=settings) as rabbit:
            declare_topology(rabbit.api)
            yield request.param, rabbit.amqp, rabbit.api.port
        return
    (directory / "rabbitmq.conf").write_text(settings)
    converted = warrenctl(None, "config", "from-rabbitmq", "rabbitmq.conf", cwd=directory)
    assert "No equivalent" not in converted.stderr
    with node_from_file(directory, converted.stdout) as node:
        declare_topology(node.api())
        yield request.param, node.amqp, node.http


def declare_topology(api):
    api.put("vhosts", "shop")
    api.put("queues", "/", "orders", body={"durable": True})


def connect(broker, token, vhost="/"):
    return pika.BlockingConnection(pika.ConnectionParameters(HOST, broker[1], vhost, pika.PlainCredentials("ignored", token)))


def outcome(broker, token, vhost="/"):
    try:
        connect(broker, token, vhost).close()
    except pika.exceptions.ProbableAuthenticationError:
        return "refused"
    except pika.exceptions.ProbableAccessDeniedError:
        return "no vhost"
    return "accepted"


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def with_algorithm(algorithm, sign):
    signed = encode(json.dumps({"alg": algorithm, "kid": KEY.kid}).encode()) + "." + KEY.token().split(".")[1]
    return f"{signed}.{encode(sign(signed.encode()))}"


def with_other_claims():
    header, _, signature = KEY.token("").split(".")
    return ".".join([header, KEY.token().split(".")[1], signature])


LOGINS = {
    **{algorithm: (key.token, "accepted") for algorithm, key in KEYS.items() if algorithm != "EdDSA"},
    "audience list": (lambda: KEY.token(aud=["other", "warren"]), "accepted"),
    "scope list": (lambda: KEY.token(FULL_ACCESS.split()), "accepted"),
    "wrong key": (STRANGER.token, "refused"),
    "unknown key id": (lambda: KEY.token(header={"kid": "other"}), "refused"),
    "no key id": (lambda: KEY.token(header={}), "refused"),
    "key of another type": (lambda: KEY.token(header={"kid": "es256"}), "refused"),
    "changed claims": (with_other_claims, "refused"),
    "algorithm none": (lambda: with_algorithm("none", lambda _: b""), "refused"),
    "public key as HMAC secret": (lambda: with_algorithm("HS256", lambda signed: hmac.digest(KEY.pem(), signed, "sha256")), "refused"),
    "wrong audience": (lambda: KEY.token(aud="warren2"), "refused"),
    "no audience": (lambda: KEY.token(aud=None), "refused"),
    "expired": (lambda: KEY.token(exp=int(time.time()) - 1), "refused"),
    "only a tag": (lambda: KEY.token("warren.tag:administrator"), "no vhost"),
    "other vhost": (lambda: KEY.token("warren.read:shop/*"), "no vhost"),
    "other prefix": (lambda: KEY.token("other.read:*/* read:*/*"), "no vhost"),
    "unnamed claim": (lambda: KEY.token(None, scp=FULL_ACCESS), "no vhost"),
    "internal user's name": (lambda: KEY.token("", sub="guest"), "no vhost"),
}


@pytest.mark.parametrize("case", LOGINS)
def test_login(broker, case):
    token, expected = LOGINS[case]
    assert outcome(broker, token()) == expected


#: The differences on the compatibility page, each with the outcomes on Warren and on RabbitMQ.
DIFFERENCES = {
    "no expiry": (lambda: KEY.token(exp=None), "refused", "accepted"),
    "not yet valid": (lambda: KEY.token(nbf=4_000_000_000), "refused", "accepted"),
    "Ed25519 key in PEM": (KEYS["EdDSA"].token, "accepted", "refused"),
    "star in a variable": (lambda: KEY.token("warren.read:{team}/*", team="*"), "no vhost", "accepted"),
    "slash in a variable": (lambda: KEY.token("warren.read:{vhost}/*"), "accepted", "no vhost"),
}


@pytest.mark.parametrize("case", DIFFERENCES)
def test_login_that_differs(broker, case):
    token, on_warren, on_rabbitmq = DIFFERENCES[case]
    assert outcome(broker, token()) == {"warren": on_warren, "rabbitmq": on_rabbitmq}[broker[0]]


@pytest.mark.parametrize("variable", ["vhost", "team"])
def test_variable_names_vhost(broker, variable):
    assert outcome(broker, KEY.token(f"warren.read:{{{variable}}}/*", team="shop"), "shop") == "accepted"


OPERATIONS = {
    "declare": lambda channel: channel.queue_declare("orders", durable=True),
    "get": lambda channel: channel.basic_get("orders", auto_ack=True),
    "default": lambda channel: channel.basic_publish("", "nowhere", b""),
    "fanout": lambda channel: channel.basic_publish("amq.fanout", "", b""),
    "ann": lambda channel: channel.basic_publish("amq.topic", "u.ann.x", b""),
    "bob": lambda channel: channel.basic_publish("amq.topic", "u.bob.x", b""),
    "bind": lambda channel: channel.queue_bind("orders", "amq.topic", "k"),
}
PERMISSIONS = [
    ({"scope": FULL_ACCESS}, "declare get default fanout ann bob bind"),
    ({"scope": "warren.write:*/* warren.read:*/*"}, "get default fanout"),
    ({"scope": "warren.configure:%2F/ord* warren.read:%2f/order"}, "declare"),
    ({"scope": "warren.write:*/amq.default"}, "default"),
    ({"scope": "warren.write:*/amq.topic/u.{sub}.*"}, "ann"),
    ({"scope": "warren.read:*/{team}", "team": "orders"}, "get"),
    ({"scope": "warren.write:*/orders warren.read:*/amq.*/k"}, "bind"),
    ({"scope": "reader"}, "get"),
    ({"scope": "warren.write:*/amq.fanout"}, "get fanout"),
    ({"scope": None, "roles": ["api://app.writer"]}, "default fanout"),
    ({"scope": None, "realm_access": {"roles": ["warren.read:*/*"]}}, "get"),
    ({"scope": None, "authorization": {"permissions": [{"scopes": ["warren.read:*/*"]}]}}, "get"),
    ({"scope": "warren.read:*/*", "sub": "guest"}, "get"),
]


@pytest.mark.parametrize(("claims", "expected"), PERMISSIONS)
def test_permissions(broker, claims, expected):
    with connect(broker, KEY.token(**claims)) as connection:
        assert [name for name, operation in OPERATIONS.items() if is_permitted(connection, operation)] == expected.split()


def test_http_api(broker):
    whoami = with_token(broker[2], KEY.token("reader", email="ann@example.org"), "whoami").json()
    assert (whoami["name"], whoami["tags"], whoami["is_internal_user"]) == ("ann@example.org", ["monitoring"], False)
    assert with_token(broker[2], KEY.token("reader"), "users").status_code == 401
    assert with_token(broker[2], KEY.token(), "whoami").json()["reason"] == "Not management user"
    assert with_token(broker[2], STRANGER.token("reader"), "whoami").status_code == 401
