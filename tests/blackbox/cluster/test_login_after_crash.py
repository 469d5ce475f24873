"""Logins to a node that starts without a quorum."""

from pathlib import Path

import pytest
from launcher import Cluster
from targets import ApiError, eventually


def test_first_node_to_start_after_a_crash_has_the_current_users(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.api(1).put("users", "admin", body={"password": "secret", "tags": "administrator"})
        cluster.api(1, "admin", "secret").request("DELETE", "users", "guest")
        cluster.kill(1, 2, 3)
        cluster.start_process(2)
        eventually(lambda: cluster.api(2, "admin", "secret").get("cluster"), 30, "the administrator logs in")
        with pytest.raises(ApiError) as refusal:
            cluster.api(2).get("cluster")
        assert refusal.value.status == 401
