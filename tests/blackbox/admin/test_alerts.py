"""The alert rules, evaluated by promtool on series with unusual job names."""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

import pytest
import yaml

from debian import program
from launcher import Node
from programs import warrenctl
from targets import REPOSITORY

pytestmark = pytest.mark.suite("tools")

ALERTS = REPOSITORY / "cluster-config/monitoring/alerts.yml"
DAY = 24 * 60 * 60


def member(instance: str, cluster: str, values: str) -> dict[str, str]:
    target = f'job="mq", instance="{instance}"'
    return {f"warren_links{{{target}}}": values, f'rabbitmq_identity_info{{{target}, rabbitmq_cluster_permanent_id="{cluster}"}}': values}


def check(directory: Path, series: dict[str, str], firing: set[tuple[str, str]], has_other_cluster: bool = True, label: str = "instance") -> None:
    """Asserts which alerts fire with which values of `label` after ten minutes of the given series."""
    if has_other_cluster:
        series = series | member("healthy", "other", "1x11")
    samples = [{"labels": f'{{alertname="{alert}", {label}="{value}"}}'.replace(f', {label}=""', ""), "value": 1} for alert, value in firing]
    query = f'count by (alertname, {label}) (ALERTS{{alertstate="firing"}})'
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "10m", "exp_samples": samples}],
    }
    path = directory / "test.yml"
    path.write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "tests": [test]}))
    command = [program("prometheus", "usr/bin/promtool"), "test", "rules", path]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_dead_node_alerts_in_job_shared_with_other_programs(tmp_path: Path) -> None:
    survivor = '{job="pods", instance="a"}'
    series = {
        'up{job="pods", instance="c"}': "1 0x10",
        'warren_links{job="pods", instance="c"}': "2 stale",
        'up{job="pods", instance="database"}': "1 0x10",
        f"warren_links{survivor}": "2 1x10",
        f"warren_ring_members{survivor}": "3x11",
        f"warren_ring_members_up{survivor}": "3 2x10",
        f"warren_raft_is_leader{survivor}": "1x11",
    }
    firing = {("WarrenNodeDown", "c"), ("WarrenLinksMissing", "a"), ("WarrenQuorumCritical", "a"), ("WarrenMembersDown", "a")}
    check(tmp_path, series, firing)


@pytest.mark.parametrize("has_other_cluster", [True, False])
def test_cluster_that_leaves_discovery_alerts(tmp_path: Path, has_other_cluster: bool) -> None:
    series = member("a", "gone", "1 1 stale") | member("b", "gone", "1 stale")
    check(tmp_path, series, {("WarrenClusterDown", "")}, has_other_cluster)


def test_outage_alerts_without_history(tmp_path: Path) -> None:
    check(tmp_path, {}, {("WarrenClusterDown", "")}, has_other_cluster=False)


def test_planned_changes_of_targets_raise_no_alert(tmp_path: Path) -> None:
    series = member("old-address", "moved", "1 stale") | member("new-address", "moved", "_ _ 1x9")
    series |= member("reinstalled", "first", "1 stale") | member("reinstalled", "second", "_ _ 1x9")
    series |= member("never-joined", "", "1 stale")
    series['rabbitmq_identity_info{job="mq", instance="rabbit", rabbitmq_cluster_permanent_id="migrated"}'] = "1 stale"
    check(tmp_path, series, set())


def test_leader_of_one_cluster_does_not_hide_outage_of_another(tmp_path: Path) -> None:
    series = {}
    for name, leads in [("a", 1), ("b", 0)]:
        target = f'job="mq", instance="{name}"'
        identity = f'rabbitmq_cluster="{name}", rabbitmq_endpoint="aggregated"'
        series[f"warren_raft_is_leader{{{target}}}"] = f"{leads}x11"
        series[f"rabbitmq_identity_info{{{target}, {identity}}}"] = "1x11"
    check(tmp_path, series, {("WarrenNoLeader", "")})


def test_clock_alert_fires_in_both_directions(tmp_path: Path) -> None:
    offsets = {"fine": 0, "ahead": 7200, "behind": -5}
    series = {f'warren_clock_offset_seconds{{job="mq", instance="{name}"}}': f"{offset}x11" for name, offset in offsets.items()}
    check(tmp_path, series, {("WarrenClockSkew", "ahead"), ("WarrenClockSkew", "behind")})


def test_certificate_alerts_before_and_after_expiry(tmp_path: Path) -> None:
    metric = "warren_certificate_expiry_timestamp_seconds"
    series = {
        f'{metric}{{job="mq", instance="{instance}", use="peer"}}': f"{not_after}x11"
        for instance, not_after in [("fine", 22 * DAY), ("soon", 20 * DAY), ("past", 60)]
    }
    firing = {("WarrenCertificateExpiresSoon", "soon"), ("WarrenCertificateExpired", "past")}
    check(tmp_path, series, firing)


def test_hung_disk_alerts(tmp_path: Path) -> None:
    series = {'warren_disk_hung{job="mq", instance="a"}': "0x11", 'warren_disk_hung{job="mq", instance="b"}': "0x9 1x2"}
    check(tmp_path, series, {("WarrenDiskHung", "b")})


def test_damaged_log_alerts_unless_it_is_repaired_promptly(tmp_path: Path) -> None:
    series = {
        'warren_log_entries_damaged{job="mq", instance="repaired"}': "0x5 1 0x5",
        'warren_log_entries_damaged{job="mq", instance="waiting"}': "1x11",
        'warren_log_entries_quarantined{job="mq", instance="alone"}': "1x11",
    }
    check(tmp_path, series, {("WarrenLogDamaged", "waiting"), ("WarrenLogEntriesQuarantined", "alone")})


def test_damaged_repaired_and_quarantined_messages_alert(tmp_path: Path) -> None:
    series = {
        'warren_message_sources_damaged{job="mq", instance="brief"}': "0x10 1",
        'warren_message_sources_damaged{job="mq", instance="stuck"}': "1x11",
        'warren_messages_repaired_total{job="mq", instance="fine"}': "0x11",
        'warren_messages_repaired_total{job="mq", instance="healed"}': "0x5 3x5",
        'warren_messages_quarantined{job="mq", instance="alone"}': "2x11",
    }
    check(tmp_path, series, {("WarrenMessagesDamaged", "stuck"), ("WarrenMessagesRepaired", "healed"), ("WarrenMessagesQuarantined", "alone")})


def test_differing_corrupt_and_quarantined_data_alert(tmp_path: Path) -> None:
    differing = 'warren_differing_states{{job="mq", instance="{}", state="routing_table", verdict="{}"}}'
    series = {
        differing.format("fine", "outvoted"): "0x11",
        differing.format("outvoted", "outvoted"): "1x11",
        differing.format("undecided", "no_majority"): "1x11",
        'warren_data_corrupt{job="mq", instance="outvoted"}': "1x11",
        'warren_data_quarantined{job="mq", instance="resynced"}': "1x11",
    }
    firing = {("WarrenDataDiffers", "outvoted"), ("WarrenDataDiffers", "undecided"), ("WarrenDataCorrupt", "outvoted"), ("WarrenDataQuarantined", "resynced")}
    check(tmp_path, series, firing)


def test_failed_links_alert_unless_they_recover_promptly(tmp_path: Path) -> None:
    series = {
        'rabbitmq_shovel_dynamic{job="mq", instance="fine", status="running"}': "1x11",
        'rabbitmq_shovel_dynamic{job="mq", instance="brief", status="terminated"}': "0x9 1 0",
        'rabbitmq_shovel_dynamic{job="mq", instance="a", status="terminated"}': "1x11",
        'rabbitmq_federation_links{job="mq", instance="b", status="error"}': "2x11",
    }
    check(tmp_path, series, {("WarrenShovelFailed", "a"), ("WarrenFederationLinkFailed", "b")})


@pytest.mark.parametrize(
    ("reports", "is_stale"),
    [
        pytest.param({"a": "0+60x11"}, False, id="current"),
        pytest.param({"a": "0 60 stale", "b": "_ _ 120+60x9"}, False, id="moved to another node"),
        pytest.param({"a": "0+60x8 0 600"}, False, id="follower restarted"),
        pytest.param({"a": "_x10 0"}, False, id="first report"),
        pytest.param({"a": "_ _ 10+60x9"}, False, id="rare scrapes"),
        pytest.param({}, False, id="never followed"),
        pytest.param({"a": "0+60x6 360x4"}, True, id="follower stopped"),
        pytest.param({"a": "0 60 stale"}, True, id="follower stopped and node restarted"),
        pytest.param({"a": "0x11"}, True, id="nothing stored"),
    ],
)
def test_stale_backup_alerts(tmp_path: Path, reports: dict[str, str], is_stale: bool) -> None:
    series = member("a", "followed", "1x11") | member("b", "followed", "1x11")
    # Another cluster's backup must not hide the problem.
    for instance, values in (reports | {"healthy": "0+60x11"}).items():
        series[f'warren_backup_stored_timestamp_seconds{{job="mq", instance="{instance}"}}'] = values
    check(tmp_path, series, {("WarrenBackupStale", "")} if is_stale else set())


def test_failed_scrape_of_second_endpoint_is_no_node_failure(tmp_path: Path) -> None:
    series = {}
    for instance, is_up, links in [("healthy-pod", "1x11", "2x11"), ("stopped-pod", "1 0x10", "2 stale")]:
        target = f'job="warren-nodes", instance="{instance}"'
        series[f'up{{{target}, endpoint="metrics"}}'] = is_up
        series[f'up{{{target}, endpoint="queues"}}'] = "0x11"
        series[f'warren_links{{{target}, endpoint="metrics"}}'] = links
    check(tmp_path, series, {("WarrenNodeDown", "stopped-pod")})


def test_alerts_about_a_cluster_keep_its_namespace(tmp_path: Path) -> None:
    series = {}
    # The second cluster spans two namespaces, and only one of them has the leader and the follower.
    for namespace, cluster, leads, stored in [("shop", "a", 0, "0x11"), ("east", "b", 1, "0+60x11"), ("west", "b", 0, "_")]:
        target = f'job="warren-nodes", instance="{namespace}/warren-0", namespace="{namespace}", endpoint="http"'
        series[f'rabbitmq_identity_info{{{target}, rabbitmq_cluster_permanent_id="{cluster}", rabbitmq_endpoint="aggregated"}}'] = "1x11"
        series[f"warren_raft_is_leader{{{target}}}"] = f"{leads}x11"
        series[f"warren_backup_stored_timestamp_seconds{{{target}}}"] = stored
    check(tmp_path, series, {("WarrenNoLeader", "shop"), ("WarrenBackupStale", "shop")}, label="namespace")


@pytest.mark.parametrize("per_object", ['job="queues"', 'job="mq", endpoint="queues"'])
def test_per_object_job_raises_no_second_alert(tmp_path: Path, per_object: str) -> None:
    series = {'warren_links{job="mq", instance="a"}': "2x11"}
    of_queues = {"oldest_message_age_seconds": 4000, "messages_parked": 1, "messages_dead_lettering": 1}
    of_node = {"alarms_memory_used_watermark": 1, "alarms_free_disk_space_watermark": 1, "process_open_fds": 9, "process_max_fds": 10,
               "disk_space_available_bytes": 1, "disk_space_available_limit_bytes": 2}
    for job, queue in [('job="mq"', ""), (per_object, ', queue="orders"')]:
        target = f'{job}, instance="a"'
        series |= {f"warren_queue_{name}{{{target}{queue}}}": f"{value}x11" for name, value in of_queues.items()}
        series |= {f"rabbitmq_{name}{{{target}}}": f"{value}x11" for name, value in of_node.items()}
    alerts = ["OldMessages", "ParkedMessages", "DeadLettersStuck", "MemoryAlarm", "DiskAlarm", "DiskSoonFull", "FileDescriptorsScarce"]
    check(tmp_path, series, {(f"Warren{alert}", "a") for alert in alerts})


def test_commands_in_descriptions_run(tmp_path: Path) -> None:
    commands = set(re.findall(r"`warrenctl ([^`]+)`", ALERTS.read_text()))
    assert len(commands) >= 8
    with Node(tmp_path / "node") as node:
        node.api().put("queues", "/", "QUEUE", body={"durable": True})
        node.api().put("exchanges", "/", "EXCHANGE", body={"type": "direct"})
        node.api().post("bindings", "/", "e", "EXCHANGE", "q", "QUEUE", body={"routing_key": "KEY"})
        for command in sorted(commands):
            result = warrenctl(node, *shlex.split(command), status=None, cwd=tmp_path)
            # A diagnosis exits with 69 if it finds a problem.
            assert result.returncode in (0, 69) and result.stdout + result.stderr, (command, result.stderr)
