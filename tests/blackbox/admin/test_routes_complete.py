"""Every route and method in the OpenAPI document is in the tests of who may and who may not: who adds one adds its tests."""

from __future__ import annotations

import importlib.util
import re
from pathlib import Path

import pytest

#: Health checks that depend on what is configured, and logins, which every user may begin and end; they have tests of their own.
ELSEWHERE = {("get", "/api/health/checks/port-listener/{port}"), ("post", "/api/session"), ("delete", "/api/session")}
#: The tests of external logins cover these.
ELSEWHERE |= {("post", f"/api/auth/{path}") for path in ("explain", "sso/authorize", "sso/token")}
#: These need a client of the stream protocol, and are in test_stream_admin.py.
ELSEWHERE |= {("get", "/api/stream/connections/{vhost}/{name}" + below) for below in ("", "/publishers", "/consumers")}
#: This route needs a lost shard, so test_lost_shards.py covers it.
ELSEWHERE |= {("get", "/api/ring/shards/{shard}/recovery")}
#: The management UI's files are not part of the API.
UI_FILES = {("get", "/"), ("get", "/web/app.js")}


@pytest.fixture(scope="module")
def routes(admin_cluster) -> set[tuple[str, str]]:
    """Methods and paths in the OpenAPI document, which is built from the router's own declarations."""
    paths = admin_cluster[1].get("openapi.json").json["paths"]
    return {(method, path) for path, item in paths.items() for method in item if method != "parameters"}


def covered() -> set[tuple[str, str]]:
    """Methods and paths in the tests."""
    spec = importlib.util.spec_from_file_location("routes_under_test", Path(__file__).with_name("test_routes.py"))
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    gets = {("get", path) for path in [*module.GETS, *module.OPEN, *module.OF_CONNECTIONS]}
    changes = {(method.lower(), path) for method, path, _ in module.CHANGES} | {("delete", "connections/{name}")}
    return {(method, path if path.startswith("/") else f"/api/{path}") for method, path in gets | changes}


def fits(route: str, path: str) -> bool:
    parts = re.split(r"(\{[^}]*\})", route)
    pattern = "".join("[^/]+" if part.startswith("{") else re.escape(part) for part in parts)
    return re.fullmatch(pattern, path) is not None


def test_the_document_is_understood(routes):
    assert len(routes) > 110, sorted(routes)
    for method in ("get", "put", "delete"):
        assert (method, "/api/queues/{vhost}/{queue}") in routes and (method, "/api/operator-policies/{vhost}/{name}") in routes


def test_every_route_is_tested(routes):
    known = covered()
    missing = [route for route in routes - ELSEWHERE if not any(method == route[0] and fits(route[1], path) for method, path in known)]
    assert not missing, sorted(missing)


def test_what_is_tested_is_there(routes):
    gone = [path for method, path in covered() - UI_FILES if not any(method == known and fits(route, path) for known, route in routes)]
    assert not gone, sorted(gone)
