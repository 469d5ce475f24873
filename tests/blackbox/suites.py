"""Assigns every black-box test to one suite, and each test of the standard suite to one part.

The standard suite is deterministic and needs only Python clients and Chromium. Every other suite is
a step of `cargo xtask test full`. A test declares its suite with `@pytest.mark.suite("NAME")`, or
with `@pytest.mark.timed`, which takes precedence. `PATTERNS` assigns the tests of the oldest files,
which have no such markers. All other tests belong to the standard suite.

The parts of the standard suite run as concurrent pytest processes, because the tests mostly wait.
Only `alone` runs after the others: its tests would fail under their load.

The standard suite also has two subsets. `core` is for contributors: `CORE` selects a few minutes of tests
for one process, which need no browser and no privileges. `rest` is its complement.

pytest.ini loads this module as a plugin, which fails the run if a pattern matches no test.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from pathlib import Path

import pytest

DIRECTORY = Path(__file__).parent
STANDARD = "standard"
SUITES = [STANDARD, "scenarios", "clients", "frameworks", "tools", "rabbitmq", "browser", "providers", "packages", "kubernetes", "soak", "timed"]

#: Patterns for `file::test[parameters]`, relative to this directory. The first match wins.
PATTERNS: dict[str, list[str]] = {
    STANDARD: ["test_clients.py::test_client*pika*"],
    # Each of these has a shorter counterpart in the standard suite.
    "scenarios": [
        "admin/test_membership.py::test_a_node_is_drained_under_load_and_nothing_is_lost?four?",
        "admin/test_openapi.py::test_schemathesis",
        "admin/test_openapi.py::test_strange_queries",
        "test_bad_input.py::test_ten_thousand_connections_opened_and_dropped?one?",
        "test_connection.py::test_a22_a_large_upload*",
        "test_consistent_hash.py::test_a08_duplicate_bindings_and_restarts?spread?",
        "test_equal_nodes.py::test_equal_nodes?spread?",
        "test_hash_stability.py::test_restarts_move_no_key?spread?",
        "test_long_queues.py::test_a_queue_longer_than_memory*",
        "test_membership.py::test_a_node_is_replaced_and_the_others_die_in_turn",
        "test_membership.py::test_a_node_is_replaced_under_load?long queues?",
        "test_membership.py::test_two_nodes_join_*",
        "test_membership.py::test_who_is_not_needed_*",
        "test_read_your_writes.py::test_a28_other_nodes_see_it_at_once?one?",
        "test_read_your_writes.py::test_a28_what_another_client_repeats",
        "test_read_your_writes.py::test_a28_with_a_far_follower",
        "test_read_your_writes.py::test_a28_with_restarts*",
        "test_restart_orders.py::test_a32_all_start_orders*",
        "test_restart_orders.py::test_a32_one_stays_away*",
        "test_restart_orders.py::test_a32_stopped_one_after_the_other*",
    ],
    "clients": ["test_clients.py::*"],
    "frameworks": ["admin/test_flower.py::*"],
    "tools": ["admin/test_rabbitmqadmin.py::*", "admin/test_prometheus.py::*"],
    # These assert that something happens within a few seconds or less.
    "timed": [
        "admin/test_commands_complete.py::test_a_node_that_is_down_does_not_delay_a_command*",
        "admin/test_connections.py::test_a_node_that_hangs_is_left_out_in_time",
        "admin/test_connections.py::test_a_dead_node_is_shown_as_not_running_*",
        "admin/test_down.py::*",
        "admin/test_logins.py::test_a_right_password_gets_in_whoever_else_fails*",
        "admin/test_one_down.py::test_*_with_one_node_dead*",
        "admin/test_one_down.py::test_a_dead_node_is_forgotten_and_its_like_refused*",
        "admin/test_rabbitmqctl_spellings.py::test_the_common_options",
        "admin/test_routes.py::test_a_node_that_has_lost_the_others_answers_in_time*",
        "admin/test_warrenctl_looking.py::*",
        "test_deletion_race.py::*",
        "test_exclusive_failover.py::*",
        "test_failover.py::test_a30_*",
        "test_stuck_follower.py::*",
    ],
}

#: The subset `core` of the standard suite. "spread" selects the variant of a test that uses three nodes.
CORE = [
    # Every exchange type, and bindings.
    "test_bindings.py::*spread*",
    "test_consistent_hash.py::*spread*",
    "test_declare.py::*spread*",
    "test_headers.py::*spread*",
    "test_routing.py::*spread*",
    "test_topic.py::*spread*",
    "queues/test_queue_rules.py::test_only_queues_behind_a_delaying_exchange_*spread*",
    "routing/test_exchange_history.py::*spread*",
    "routing/test_single_destination.py::*spread*",
    # All nodes route alike.
    "test_equal_nodes.py::test_equal_nodes_without_restarts*",
    "test_read_your_writes.py::test_a28_with_a_lagging_follower*",
    "test_read_your_writes.py::test_http_changes_are_seen_at_once?spread?",
    "test_read_your_writes.py::*race*spread*",
    # Confirms, consumers and acknowledgements.
    "test_acks.py::*spread*",
    "test_confirms.py::*spread*",
    "test_consumers.py::*spread*",
    # Failover.
    "test_failover.py::test_a31_leader_goes_under_two_consumers?quorum-*",
    "test_failover.py::test_acked_messages_stay_away*",
    "test_failover.py::test_consumers_that_connect_again*",
    # warrenctl on three nodes.
    "admin/test_warrenctl.py::*",
    # Development nodes.
    "admin/test_dev_node.py::test_every_url_works_*",
    "admin/test_dev_node.py::test_example_fixture_*",
]
SUBSETS = ["core", "rest"]

PARTS = ["shared", "one", "own", "admin", "waiting", "alone"]

#: Long tests that run on the second cluster in both modes, so that both clusters finish together.
SECOND_CLUSTER_FILES = {"test_equal_nodes.py", "test_hash_stability.py", "test_restart_orders.py"}
#: Directories whose tests start their own nodes and run in the part `admin`, so that it and `own` finish together.
ADMIN_DIRECTORIES = {"admin", "auth", "links"}


def suite_of(item: pytest.Item) -> str:
    """Returns the suite that a test belongs to."""
    if item.get_closest_marker("timed"):
        return "timed"
    if marker := item.get_closest_marker("suite"):
        if marker.args[0] not in SUITES:
            raise pytest.UsageError(f"{item.nodeid}: unknown suite {marker.args[0]!r}; expected one of {SUITES}")
        return marker.args[0]
    name = name_of(item)
    return next((suite for suite, patterns in PATTERNS.items() if matches(name, patterns)), STANDARD)


def subset_of(item: pytest.Item) -> str:
    return "core" if suite_of(item) == STANDARD and matches(name_of(item), CORE) else "rest"


def part_of(item: pytest.Item) -> str:
    """Returns the process of the standard suite that runs a test."""
    for part in ("alone", "waiting"):
        if item.get_closest_marker(part):
            return part
    if "target" not in item.fixturenames:
        return "admin" if item.path.parent.name in ADMIN_DIRECTORIES else "own"
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    on_one_node = parameters.get("nodes") == "one"
    return "one" if on_one_node or item.path.name in SECOND_CLUSTER_FILES else "shared"


def name_of(item: pytest.Item) -> str:
    return f"{item.path.relative_to(DIRECTORY)}::{item.name}"


def matches(name: str, patterns: list[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def is_outside_core(path: Path) -> bool:
    """Returns whether a file or directory has no test of `CORE`, so that pytest need not import it."""
    return not any((DIRECTORY / pattern.partition("::")[0]).is_relative_to(path) for pattern in CORE)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Checks the patterns before any test is deselected."""
    # These options collect only some tests of a file.
    if config.getoption("lf", False) or any("::" in argument for argument in config.args):
        return
    items = [item for item in items if item.path.is_relative_to(DIRECTORY)]
    names = list(map(name_of, items))
    unmatched = unmatched_patterns([pattern for patterns in PATTERNS.values() for pattern in patterns], names)
    unmatched += unmatched_patterns(CORE, names, [name_of(item) for item in items if subset_of(item) == "core"])
    if unmatched:
        raise pytest.UsageError(f"patterns in suites.py match no test: {', '.join(unmatched)}")


def unmatched_patterns(patterns: list[str], names: list[str], eligible: list[str] | None = None) -> list[str]:
    """Returns the patterns whose file does not exist, or was collected and has no matching test.

    `names` has all collected tests. Only those in `eligible`, by default all, count as a match.
    """
    eligible = names if eligible is None else eligible
    collected = {name.partition("::")[0] for name in names}

    def is_unmatched(pattern: str) -> bool:
        file = pattern.partition("::")[0]
        return not any(fnmatchcase(name, pattern) for name in eligible) if file in collected else not (DIRECTORY / file).is_file()

    return list(filter(is_unmatched, patterns))
