"""`--version` tells two builds apart."""

import re
import subprocess

import pytest

from programs import WARREN, WARRENCTL


@pytest.mark.parametrize("program", [WARREN, WARRENCTL], ids=["warren", "warrenctl"])
def test_version_names_the_commit_and_the_feature_level(cluster, program):
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    version, level = cluster[1].get("overview").json["product_version"], cluster[1].get("cluster").json["level"]
    assert re.fullmatch(rf"{program.name} {version} \(commit ([0-9a-f]{{12}}|unknown), feature level {level}\)\n", printed)
