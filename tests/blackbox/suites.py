"""Assigns every black-box test to one suite, and each test of the standard suite to one part.

The standard suite is deterministic and needs only Python clients and Chromium. Every other suite is
a step of `cargo xtask test full`. A test that is not listed here and has no `timed` marker belongs
to the standard suite.

The parts of the standard suite run as concurrent pytest processes, because the tests mostly wait.
Only `alone` runs after the others: its tests would fail under their load.
"""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

import pytest

STANDARD = "standard"

#: Patterns for `path::test[parameters]`, relative to this directory. The first match wins.
SUITES: dict[str, list[str]] = {
    STANDARD: [
        "test_clients.py::test_client*pika*",
        # The browser smoke test.
        "page/test_page.py::test_every_view*",
        "page/test_page.py::test_a_queue_and_an_exchange_from_declaration_to_deletion",
        "page/test_page.py::test_the_browser_refuses_markup_from_text",
    ],
    "clients": ["test_clients.py::*", "compatibility/test_rpc_client.py::*", "compatibility/test_examples.py::*rust*"],
    "frameworks": ["compatibility/test_frameworks.py::*", "admin/test_flower.py::*"],
    "tools": ["admin/test_rabbitmqadmin.py::*", "admin/test_prometheus.py::*", "admin/test_alerts.py::*", "admin/test_haproxy.py::*"],
    "rabbitmq": ["auth/test_token_rules.py::*rabbitmq*", "compatibility/test_differential.py::*", "admin/test_moving.py::*", "links/test_links_with_rabbitmq.py::*", "links/test_migrate.py::test_live_rabbitmq*", "links/test_migrate_from_rabbitmq.py::*"],
    "providers": ["auth/test_ldap.py::*", "auth/test_single_sign_on.py::*"],
    "browser": ["page/*"],
    "packages": ["admin/test_package.py::*"],
    "soak": ["storage/test_soak.py::*"],
    # These assert that something happens within a few seconds or less.
    "timed": [
        "admin/test_commands_complete.py::test_a_node_that_is_down_does_not_delay_a_command*",
        "admin/test_connections.py::test_a_node_that_hangs_is_left_out_in_time",
        "admin/test_connections.py::test_a_dead_node_is_shown_as_not_running_*",
        "admin/test_down.py::*",
        "admin/test_logins.py::test_a_right_password_gets_in_whoever_else_fails*",
        "admin/test_one_down.py::test_*_with_one_node_dead*",
        "admin/test_one_down.py::test_a_dead_node_is_forgotten_and_its_like_refused",
        "admin/test_rabbitmqctl_spellings.py::test_the_common_options",
        "admin/test_routes.py::test_a_node_that_has_lost_the_others_answers_in_time*",
        "admin/test_warrenctl_looking.py::*",
        "test_deletion_race.py::*",
        "test_exclusive_failover.py::*",
        "test_failover.py::test_a30_*",
        "links/test_link_failures.py::*busy_consumer",
        "links/test_link_failures.py::*declared_again",
        "links/test_link_failures.py::*during_an_alarm",
        "links/test_link_failures.py::*lease_expires",
        "links/test_link_failures.py::*without_a_gap",
        "test_stuck_follower.py::*",
    ],
}

PARTS = ["shared", "one", "own", "admin", "waiting", "alone"]

#: Long tests that run on the second cluster in both modes, so that both clusters finish together.
SECOND_CLUSTER_FILES = {"test_equal_nodes.py", "test_hash_stability.py", "test_restart_orders.py"}


def suite_of(item: pytest.Item) -> str:
    """Returns the suite that a test belongs to."""
    if item.get_closest_marker("timed"):
        return "timed"
    name = f"{item.path.relative_to(Path(__file__).parent)}::{item.name}"
    for suite, patterns in SUITES.items():
        if any(fnmatch(name, pattern) for pattern in patterns):
            return suite
    return STANDARD


def part_of(item: pytest.Item) -> str:
    """Returns the process of the standard suite that runs a test."""
    for part in ("alone", "waiting"):
        if item.get_closest_marker(part):
            return part
    if "target" not in item.fixturenames:
        return "admin" if item.path.parent.name == "admin" else "own"
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    on_one_node = parameters.get("nodes") == "one"
    return "one" if on_one_node or item.path.name in SECOND_CLUSTER_FILES else "shared"
